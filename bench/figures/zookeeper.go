package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/testkit/rig"
)

const (
	watchers      = 1000
	targetWatches = 50 // ms
	idleSessions  = 10_000
	targetIdle    = 150 // MB
	// idleFor covers several rounds of pings and of garbage collection.
	idleFor = 30 * time.Second
	// openers is how many sessions are opened or closed at a time.
	openers = 32
	// targetOneNode is the aim for writes from 16 connections, over those of a warm ZooKeeper.
	targetOneNode  = 0.6
	zooKeeperLabel = "ZooKeeper 3.8: "
)

// keeper is a server of ZooKeeper's protocol.
type keeper struct {
	*process
	b       *bench
	label   string // precedes the names of its figures; empty for Muster
	address string
	kafka   string // Muster's own port; empty for ZooKeeper
}

// record adds a run to a figure. A target other than 0 applies to Muster.
func (k *keeper) record(name, unit string, target, value float64) {
	f := k.b.figure("zookeeper", k.label+name, unit)
	if f.add(value); target > 0 && k.label == "" {
		f.target(target)
	}
}

// warmKeepers gives a load to ZooKeeper until it is warm, and once to each daemon. turn gets a
// name that no other turn at that server has, and returns the rate.
func (b *bench) warmKeepers(ctx context.Context, servers []*keeper, load string, turn func(k *keeper, name string) (float64, error)) error {
	for _, k := range servers {
		next := func(int) (float64, error) { return turn(k, fmt.Sprint("warm", processNumber.Add(1))) }
		if k.kafka == "" {
			if err := b.warmUp(ctx, k.label+load, next); err != nil {
				return err
			}
		} else if _, err := next(0); err != nil {
			return fmt.Errorf("warm up %s%s: %w", k.label, load, err)
		}
	}
	return nil
}

// warmRequests is warmKeepers for setData or getData.
func (b *bench) warmRequests(ctx context.Context, servers []*keeper, name string, op int32, connections int) error {
	return b.warmKeepers(ctx, servers, name, func(k *keeper, prefix string) (float64, error) {
		l := load{address: k.address, zookeeper: op, topic: commitTopic, connections: connections, of: commitOf, prefix: prefix}
		r, err := l.run(warmSample, 0)
		return r.rate(), err
	})
}

// measureZooKeeper measures the ZooKeeper port and ZooKeeper 3.8 in turns. Each part gets new
// servers, so that the memory of the idle sessions is theirs alone.
func (b *bench) measureZooKeeper(ctx context.Context) error {
	return b.runParts(ctx, "zookeeper", zooKeeperParts)
}

var zooKeeperParts = []part{
	{"requests", func(b *bench, ctx context.Context) error {
		return b.withKeepers(ctx, "zookeeper-load", b.measureRequests, b.measureWatches)
	}},
	{"writes", func(b *bench, ctx context.Context) error {
		return b.withKeepers(ctx, "zookeeper-writes", b.compareWrites)
	}},
	{"ensemble", (*bench).measureThreeNodes},
	{"owners", func(b *bench, ctx context.Context) error {
		return b.withKeepers(ctx, "zookeeper-owners", b.measureOldTakeover)
	}},
	{"sessions", func(b *bench, ctx context.Context) error {
		return b.withKeepers(ctx, "zookeeper-idle", b.measureIdleSessions)
	}},
}

func (b *bench) withKeepers(ctx context.Context, dir string, measures ...func(context.Context, []*keeper) error) error {
	d, address, err := b.startWire(ctx, dir)
	if err != nil {
		return err
	}
	defer d.Kill()
	p, err := freePorts()
	if err != nil {
		return err
	}
	real := &peer{address: loopback(p.zookeeper)}
	defer real.kill()
	argv, err := zooKeeperCommand(filepath.Join(b.dir, dir+"-3.8"), p.zookeeper)
	if err != nil {
		return err
	}
	if err := real.serve(ctx, b, "zookeeper-3.8", argv, func() bool { return opensSessions(real.address) }); err != nil {
		return err
	}
	servers := []*keeper{{d.process, b, "", address, d.kafka}, {real.server, b, zooKeeperLabel, real.address, ""}}
	for _, measure := range measures {
		if err := measure(ctx, servers); err != nil {
			return err
		}
	}
	return d.stop(ctx)
}

// zooKeeperCommand returns the command line of a server of ZooKeeper 3.8, with more lines for its zoo.cfg.
func zooKeeperCommand(dir string, port int, settings ...string) ([]string, error) {
	root, err := rig.Repository()
	return append([]string{"env", "JAVA_OPTS=" + strings.Join(javaOptions, " "), filepath.Join(root, "conformance", "peers", "zookeeper-3.8", "run"),
		"serve", dir, "--port", fmt.Sprint(port)}, settings...), err
}

func opensSessions(address string) bool {
	z, err := dialZooKeeper(address)
	if err == nil {
		z.close()
	}
	return err == nil
}

// startWire is startCommits with a ZooKeeper port, whose address it returns.
func (b *bench) startWire(ctx context.Context, dir string) (*daemon, string, error) {
	p, err := freePorts()
	if err != nil {
		return nil, "", err
	}
	d, err := b.startCommits(ctx, dir, withZooKeeper(p)...)
	return d, loopback(p.zookeeper), err
}

// measureRequests writes and reads offsets as their owners.
func (b *bench) measureRequests(ctx context.Context, servers []*keeper) error {
	for i, kind := range []struct {
		name        string
		op          int32
		connections int
	}{
		{"setData, 16 connections", zkSetData, 16}, {"setData, 1 connection", zkSetData, 1},
		{"getData, 16 connections", zkGetData, 16}, {"getData, 1 connection", zkGetData, 1},
	} {
		if err := b.warmRequests(ctx, servers, kind.name, kind.op, kind.connections); err != nil {
			return err
		}
		for run := range b.runs {
			var rates []float64
			for _, s := range servers {
				l := load{address: s.address, zookeeper: kind.op, topic: commitTopic, connections: kind.connections, of: commitOf,
					prefix: fmt.Sprintf("load-%d-%d", i, run)}
				r, cpu, err := b.commit(ctx, &l, s.process)
				if err != nil {
					return fmt.Errorf("%s%s: %w", s.label, kind.name, err)
				}
				rates = append(rates, r.rate())
				s.record(kind.name, "requests/s", 0, r.rate())
				s.record("… "+kind.name+", p99", "ms", 0, ms(r.p99))
				s.record("… "+kind.name+", CPU for 100,000", "s", 0, cpu.Seconds()/float64(r.commits)*100_000)
			}
			b.figure("zookeeper", kind.name+", of ZooKeeper's", "times").atLeast(1).add(rates[0] / rates[1])
			if i == 0 { // the cheapest write to etcd bounds setData
				l := load{address: servers[0].kafka, topic: commitTopic, connections: kind.connections, groups: kind.connections, partitions: 1, of: commitOf, prefix: "plain"}
				r, _, err := b.commit(ctx, &l, servers[0].process)
				if err != nil {
					return fmt.Errorf("registry commits: %w", err)
				}
				b.figure("zookeeper", "… registry commits, of ZooKeeper's setData", "times").add(r.rate() / rates[1])
			}
		}
	}
	return nil
}

// compareWrites runs setData with 16 connections at this build, ZooKeeper and -baseline in turns.
func (b *bench) compareWrites(ctx context.Context, servers []*keeper) error {
	builds, err := b.builds()
	if b.baseline == "" || err != nil {
		b.progress("writes needs -baseline FILE")
		return err
	}
	d, address, err := builds[0].startWire(ctx, "zookeeper-baseline")
	if err != nil {
		return err
	}
	defer d.Kill()
	servers = append(servers, &keeper{d.process, b, "baseline: ", address, d.kafka})
	if err := b.warmRequests(ctx, servers, "writes", zkSetData, 16); err != nil {
		return err
	}
	for run := range b.runs {
		var rates []float64
		for _, s := range servers {
			l := load{address: s.address, zookeeper: zkSetData, topic: commitTopic, connections: 16, of: commitOf, prefix: fmt.Sprint("writes", run)}
			r, cpu, err := b.commit(ctx, &l, s.process)
			if err != nil {
				return fmt.Errorf("%ssetData: %w", s.label, err)
			}
			rates = append(rates, r.rate())
			s.record("writes", "requests/s", 0, r.rate())
			s.record("… writes, CPU for 100,000", "s", 0, cpu.Seconds()/float64(r.commits)*100_000)
		}
		b.figure("zookeeper", "writes, of ZooKeeper's", "times").atLeast(targetOneNode).add(rates[0] / rates[1])
		b.figure("zookeeper", "writes, of the baseline's", "times").atLeast(targetOfBaseline).add(rates[0] / rates[2])
		b.figure("zookeeper", "baseline: writes, of ZooKeeper's", "times").add(rates[2] / rates[1])
	}
	return nil
}

// withSessions opens n sessions, and calls open for each. Each then runs keep in a goroutine
// of its own, while f runs.
func withSessions(ctx context.Context, address string, n int, open func(zkSession) error, keep func(context.Context, zkSession) error, f func() error) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	keeping, stop := context.WithCancel(ctx)
	var opening, running sync.WaitGroup
	slots := make(chan struct{}, openers)
	for i := 0; i < n && ctx.Err() == nil; i++ {
		slots <- struct{}{}
		opening.Add(1)
		running.Go(func() {
			z, err := dialZooKeeper(address)
			if err == nil {
				defer z.closeInTurn(slots)
				err = open(z)
			}
			if <-slots; err != nil {
				fail(err)
			}
			if opening.Done(); err == nil {
				if err := keep(keeping, z); err != nil {
					fail(err)
				}
			}
		})
	}
	if opening.Wait(); ctx.Err() == nil {
		if err := f(); err != nil {
			fail(err)
		}
	}
	stop()
	running.Wait()
	return context.Cause(ctx)
}

// closeInTurn keeps the session alive while it waits for a slot.
func (z zkSession) closeInTurn(slots chan struct{}) {
	for {
		select {
		case slots <- struct{}{}:
			z.close()
			<-slots
			return
		case <-time.After(lease / 3):
			_, _ = z.do(zkPing) // it is closed in any case
		}
	}
}

// measureWatches takes the time from sending a setData until the last of many sessions has
// read its event.
func (b *bench) measureWatches(ctx context.Context, servers []*keeper) error {
	err := b.warmKeepers(ctx, servers, "watches", func(k *keeper, name string) (float64, error) {
		took, err := k.notifyAll(ctx, "/"+name)
		return watchers / took.Seconds(), err
	})
	if err != nil {
		return err
	}
	for run := range 2 * b.runs {
		for _, s := range servers {
			took, err := s.notifyAll(ctx, fmt.Sprintf("/watched-%d", run))
			if err != nil {
				return fmt.Errorf("%swatches: %w", s.label, err)
			}
			s.record("a change reaches 1,000 watches", "ms", targetWatches, ms(took))
		}
	}
	return nil
}

func (k *keeper) notifyAll(ctx context.Context, path string) (took time.Duration, err error) {
	writer, err := dialZooKeeper(k.address)
	if err != nil {
		return 0, err
	}
	defer writer.close()
	if err := writer.create(path, "", zkPersistent); err != nil {
		return 0, err
	}
	arrived := make(chan struct{}, watchers)
	watch := func(z zkSession) error { _, err := z.get(path, true); return err }
	await := func(ctx context.Context, z zkSession) error {
		event, err := z.receive()
		if arrived <- struct{}{}; err == nil && int32(binary.BigEndian.Uint32(event)) != -1 {
			err = errors.New("a reply in place of the event")
		}
		if err == nil {
			<-ctx.Done() // closing the session would delay the events of others
		}
		return err
	}
	err = withSessions(ctx, k.address, watchers, watch, await, func() error {
		began := time.Now()
		if _, err := writer.do(zkSetData, path, "changed", -1); err != nil {
			return err
		}
		for range watchers {
			<-arrived
		}
		took = time.Since(began)
		return nil
	})
	return took, err
}

// measureIdleSessions keeps sessions open as idle consumers do. A lost session fails the run.
func (b *bench) measureIdleSessions(ctx context.Context, servers []*keeper) error {
	for _, s := range servers {
		err := withSessions(ctx, s.address, idleSessions, func(zkSession) error { return nil }, keepAlive, func() error {
			before, err := s.cpu()
			if err != nil {
				return err
			}
			for range b.runs {
				if err := sleep(ctx, idleFor/time.Duration(b.runs)); err != nil {
					return err
				}
				mib, err := s.memory("VmRSS")
				if err != nil {
					return err
				}
				s.record("10,000 idle sessions, VmRSS", "MB", targetIdle, mib*(1<<20)/1e6)
			}
			after, err := s.cpu()
			s.record("… CPU for their pings", "% of a core", 0, 100*(after-before).Seconds()/idleFor.Seconds())
			return err
		})
		if err != nil {
			return fmt.Errorf("%sidle sessions: %w", s.label, err)
		}
	}
	return nil
}
