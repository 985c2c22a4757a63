package main

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/testkit/rig"
)

// daemon is a muster server on loopback.
type daemon struct {
	*process
	b         *bench
	kafka     string        // host:port
	zookeeper string        // host:port, if its flags open that port
	etcd      string        // URL
	toward    time.Duration // from start to ready
	ready     chan time.Time
	again     func() (*daemon, error) // launches it with the same directory and flags
}

// ports are those of one daemon. They stay the same over its restarts: the etcd
// in the data directory remembers its own.
type ports struct{ kafka, client, peer, zookeeper int }

func freePorts() (p ports, err error) {
	err = findPorts(&p)
	return p, err
}

// findPorts fills in the ports of several daemons.
func findPorts(all ...*ports) error {
	for _, p := range all {
		for _, to := range []*int{&p.kafka, &p.client, &p.peer, &p.zookeeper} {
			// All are held until the last is found, so that they differ.
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				return fmt.Errorf("find a free port: %w", err)
			}
			defer ln.Close()
			*to = ln.Addr().(*net.TCPAddr).Port
		}
	}
	return nil
}

func loopback(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

// startDaemon returns when the daemon is ready.
func (b *bench) startDaemon(ctx context.Context, dir string, p ports, more ...string) (*daemon, error) {
	d, err := b.launchDaemon(dir, p, more...)
	if err != nil {
		return nil, err
	}
	if err := d.awaitReady(ctx); err != nil {
		d.Kill()
		return nil, err
	}
	return d, nil
}

// launchDaemon returns at once: a daemon of a cluster is not ready before the others run.
func (b *bench) launchDaemon(dir string, p ports, more ...string) (*daemon, error) {
	d := &daemon{b: b, kafka: loopback(p.kafka), zookeeper: loopback(p.zookeeper), etcd: "http://" + loopback(p.client)}
	d.again = func() (*daemon, error) { return b.launchDaemon(dir, p, more...) }
	return d, d.launch(append([]string{"--data-dir", dir, "--listen", d.kafka,
		"--etcd-listen-client", d.etcd, "--etcd-listen-peer", "http://" + loopback(p.peer)}, more...))
}

// launch starts the daemon's process with these flags.
func (d *daemon) launch(flags []string) error {
	return d.launchCommand("server", rig.LastFlagsWin(append([]string{d.b.binary, "server"}, flags...)))
}

func (d *daemon) launchCommand(name string, command []string) (err error) {
	d.ready = make(chan time.Time, 1)
	d.process, err = d.b.start(spec{
		name: name,
		args: command,
		lines: func(line string, at time.Time) {
			if strings.HasPrefix(line, "ready") {
				select {
				case d.ready <- at:
				default: // only the first counts
				}
			}
		},
	})
	return err
}

func (d *daemon) awaitReady(ctx context.Context) error {
	limit := time.NewTimer(startLimit)
	defer limit.Stop()
	select {
	case at := <-d.ready:
		d.toward = at.Sub(d.Started)
		return nil
	case <-d.Done:
		return d.Alive()
	case <-limit.C:
		return d.Explain(fmt.Errorf("no ready line within %s", startLimit))
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// client is the command line of a client command of this daemon.
func (d *daemon) client(args ...string) []string {
	return append(append([]string{d.b.binary}, args...), "--etcd-endpoints", d.etcd)
}

func (d *daemon) createTopic(ctx context.Context, name string, partitions int) error {
	return d.b.call(ctx, "topics-create", d.client("topics", "create", name, "--partitions", strconv.Itoa(partitions))...)
}
