package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// targetThreeNodes is the least rate of writes on three nodes, over that of release 0.7.
const targetThreeNodes = 1.1

// An ensemble is three servers of ZooKeeper's protocol that replicate each write.
type ensemble []*keeper

// measureThreeNodes writes offsets at three daemons, three ZooKeepers and three daemons of -baseline in turns.
func (b *bench) measureThreeNodes(ctx context.Context) error {
	real := &peer{}
	defer real.kill()
	zooKeepers, err := b.startEnsemble(ctx, real)
	if err != nil {
		return err
	}
	return b.withWires(ctx, b, "", func(this ensemble) error {
		if b.baseline == "" {
			return b.compareEnsembles(ctx, this, zooKeepers)
		}
		builds, err := b.builds()
		if err != nil {
			return err
		}
		return b.withWires(ctx, builds[0], "baseline: ", func(baseline ensemble) error {
			return b.compareEnsembles(ctx, this, zooKeepers, baseline)
		})
	})
}

// withWires runs f on a new cluster of a build, whose daemons have ZooKeeper ports.
func (b *bench) withWires(ctx context.Context, build *bench, label string, f func(ensemble) error) error {
	return build.withDaemons(ctx, withZooKeeper, func(ctx context.Context, c *cluster) error {
		if err := c.createTopics(ctx); err != nil {
			return err
		}
		var e ensemble
		for _, d := range c.daemons {
			e = append(e, &keeper{d.process, b, label, d.zookeeper, d.kafka})
		}
		return f(e)
	})
}

// startEnsemble adds three ZooKeepers to p, and returns when they all serve.
func (b *bench) startEnsemble(ctx context.Context, p *peer) (e ensemble, _ error) {
	all := []*ports{{}, {}, {}}
	if err := findPorts(all...); err != nil {
		return nil, err
	}
	settings := []string{"initLimit=10", "syncLimit=5"} // as in ZooKeeper's sample
	for i, own := range all {
		settings = append(settings, fmt.Sprintf("server.%d=%s:%d", i+1, loopback(own.peer), own.client))
	}
	for i, own := range all {
		dir := filepath.Join(b.dir, fmt.Sprint("zookeeper-ensemble-", i+1))
		if err := os.MkdirAll(filepath.Join(dir, "data"), 0o755); err != nil {
			return nil, err
		}
		if err := os.WriteFile(filepath.Join(dir, "data", "myid"), fmt.Appendln(nil, i+1), 0o644); err != nil {
			return nil, err
		}
		argv, err := zooKeeperCommand(dir, own.zookeeper, settings...)
		if err != nil {
			return nil, err
		}
		// None serves before a second one runs.
		if err := p.serve(ctx, b, "zookeeper-3.8", argv, func() bool { return true }); err != nil {
			return nil, err
		}
		e = append(e, &keeper{p.server, b, zooKeeperLabel, loopback(own.zookeeper), ""})
	}
	return e, together(len(e), func(i int) error {
		return until(ctx, 50*time.Millisecond, time.Minute, "the ensemble answers", func() (bool, error) {
			return opensSessions(e[i].address), e[i].Alive()
		})
	})
}

// compareEnsembles takes this build first, then ZooKeeper, and then perhaps the baseline.
func (b *bench) compareEnsembles(ctx context.Context, all ...ensemble) error {
	for _, kind := range []struct {
		name        string
		connections int
	}{{"three nodes, 16 connections", 16}, {"three nodes, 1 connection", 1}} {
		var firsts []*keeper
		of := map[*keeper]ensemble{}
		for _, e := range all {
			firsts, of[e[0]] = append(firsts, e[0]), e
		}
		err := b.warmKeepers(ctx, firsts, kind.name, func(k *keeper, prefix string) (float64, error) {
			r, err := of[k].write(prefix, kind.connections, warmSample)
			return r.rate(), err
		})
		if err != nil {
			return err
		}
		for run := range b.runs {
			rates := make([]float64, len(all))
			for turn := range all {
				i := (run + turn) % len(all) // so that no product always follows the same one
				if rates[i], err = all[i].measure(kind.name, fmt.Sprint("three-", kind.connections, "-", run), kind.connections); err != nil {
					return fmt.Errorf("%s%s: %w", all[i][0].label, kind.name, err)
				}
			}
			b.figure("zookeeper", kind.name+", of ZooKeeper's", "times").atLeast(1).add(rates[0] / rates[1])
			if len(all) > 2 {
				b.figure("zookeeper", kind.name+", of the baseline's", "times").atLeast(targetThreeNodes).add(rates[0] / rates[2])
			}
		}
	}
	return nil
}

// measure records one run of writes, and returns its rate.
func (e ensemble) measure(name, prefix string, connections int) (float64, error) {
	before, err := e.cpu()
	if err != nil {
		return 0, err
	}
	r, err := e.write(prefix, connections, e[0].b.commits)
	if err != nil {
		return 0, err
	}
	after, err := e.cpu()
	if err != nil {
		return 0, err
	}
	e[0].record(name, "requests/s", 0, r.rate())
	e[0].record("… "+name+", CPU for 100,000", "s", 0, (after-before).Seconds()/float64(r.commits)*100_000)
	return r.rate(), nil
}

func (e ensemble) cpu() (sum time.Duration, _ error) {
	for _, k := range e {
		used, err := k.cpu()
		if err != nil {
			return 0, err
		}
		sum += used
	}
	return sum, nil
}

// write spreads connections over the servers. A leader answers sooner than a follower, so a lone
// connection is at each server for a third of the time.
func (e ensemble) write(prefix string, connections int, long time.Duration) (sum loaded, _ error) {
	turns := 1
	if connections == 1 {
		turns = len(e)
	}
	for first := range turns {
		l := load{zookeeper: zkSetData, topic: commitTopic, connections: connections, groups: len(e), of: commitOf, prefix: fmt.Sprint(prefix, "-", first)}
		for i := range e {
			l.addresses = append(l.addresses, e[(first+i)%len(e)].address)
		}
		r, err := l.run(long/time.Duration(turns), 0)
		if err != nil {
			return sum, err
		}
		sum.commits += r.commits
		sum.took += r.took
	}
	return sum, nil
}
