package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

const (
	silentCount   = 10_000
	silentDialers = 4
	targetLogin   = 1000 // ms
)

// silentRun is a daemon with a SASL_SSL listener, and connections to that which send nothing.
type silentRun struct {
	*daemon
	listener tlsListener
	password string
	silent   [silentCount]net.Conn
}

func (b *bench) measureSilent(ctx context.Context) error {
	cert, err := b.newCertificate()
	for run := 0; run < b.runs && err == nil; run++ {
		err = b.loginAmongSilent(ctx, cert, filepath.Join(b.dir, fmt.Sprint("silent-", run)))
	}
	return err
}

func (b *bench) loginAmongSilent(ctx context.Context, cert *certificate, dir string) (err error) {
	var p, spare ports
	if err := findPorts(&p, &spare); err != nil {
		return err
	}
	r := &silentRun{listener: tlsListener{certificate: cert, address: loopback(spare.kafka)}, password: rand.Text()}
	r.daemon, err = b.startDaemon(ctx, dir, p, append(r.listener.flags("SASL_SSL"), "--acls", "enforce")...)
	if err != nil {
		return err
	}
	defer r.Kill()
	defer func() {
		for i := range r.silent {
			r.hangUp(i)
		}
	}()
	file, err := b.writeLines("password", r.password)
	if err != nil {
		return err
	}
	if err := b.call(ctx, "users", r.client("users", "create", measuredUser, "--password-file", file)...); err != nil {
		return err
	}
	rest := func() error {
		time.Sleep(time.Second / 2)
		return nil
	}
	for _, phase := range []struct {
		name string
		work func() error
	}{
		{"no silent connections", rest},
		{"10,000 arriving", func() error { return r.dialSilent(ctx) }},
		{"10,000 held", rest},
		{"10,000 being replaced", func() error { return r.dialSilent(ctx) }},
	} {
		if err := r.loginDuring(ctx, phase.name, phase.work); err != nil {
			return fmt.Errorf("%s: %w", phase.name, err)
		}
	}
	return nil
}

// dialSilent opens all silent connections as fast as it can, each in place of an older one.
func (r *silentRun) dialSilent(ctx context.Context) error {
	return together(silentDialers, func(first int) (err error) {
		for i := first; i < silentCount && err == nil; i += silentDialers {
			r.hangUp(i)
			r.silent[i], err = (&net.Dialer{Timeout: startLimit, KeepAlive: -1}).DialContext(ctx, "tcp", r.listener.address)
		}
		return err
	})
}

// hangUp resets a connection, because ports in TIME_WAIT would slow down later dials.
func (r *silentRun) hangUp(i int) {
	if conn, ok := r.silent[i].(*net.TCPConn); ok {
		_, _ = conn.SetLinger(0), conn.Close() // the daemon may have closed it
	}
}

// loginDuring logs in again and again while work runs. The time of a login includes its failed attempts.
func (r *silentRun) loginDuring(ctx context.Context, phase string, work func() error) (err error) {
	done := make(chan error, 1)
	go func() { done <- work() }()
	var took runs
	attempts := 0
	for more := true; more && err == nil; more = len(done) == 0 {
		began := time.Now()
		var last error
		err = until(ctx, time.Millisecond, startLimit, "log in", func() (bool, error) {
			attempts++
			last = r.login(ctx)
			return last == nil, r.Alive()
		})
		if err != nil {
			err = fmt.Errorf("%w (%w)", err, last)
		}
		took.add(ms(time.Since(began)))
	}
	workErr := <-done
	peak, memoryErr := r.memory("VmHWM")
	files, filesErr := os.ReadDir(fmt.Sprintf("/proc/%d/fd", r.Pid()))
	if err := cmp.Or(err, workErr, memoryErr, filesErr); err != nil {
		return err
	}
	r.b.figure("security", phase+": median login", "ms").add(took.Median)
	r.b.figure("security", phase+": slowest login", "ms").target(targetLogin).add(took.Max)
	r.b.figure("security", phase+": failed attempts", "").add(float64(attempts - len(took.Runs)))
	r.b.figure("security", phase+": the daemon's open files", "").add(float64(len(files)))
	r.b.figure("security", phase+": its VmHWM", "MiB").add(peak)
	return nil
}

// login takes a new client through TLS and SCRAM to its first answer.
func (r *silentRun) login(ctx context.Context) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(r.listener.address), kgo.DialTLSConfig(r.listener.client), kgo.DisableClientMetrics(),
		kgo.SASL(scram.Auth{User: measuredUser, Pass: r.password}.AsSha512Mechanism()))
	if err != nil {
		return err
	}
	defer cl.Close()
	return cl.Ping(ctx)
}
