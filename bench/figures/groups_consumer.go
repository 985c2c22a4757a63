package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"time"

	"github.com/muster-io/muster/internal/testkit/rig"
)

const (
	groupSize         = 100
	heartbeatInterval = 5 * time.Second // the default of both servers
	// The windows are multiples of the interval, so that it does not matter when they start.
	countWindow = 2 * heartbeatInterval
	restWindow  = 4 * heartbeatInterval
)

var noHolds = variant{"no holds: ", []string{"--group-consumer-heartbeat-hold-ms", "0"}}

var consumerVariants = []variant{
	noHolds,
	{"no holds, no short interval: ", []string{"--group-consumer-heartbeat-hold-ms", "0", "--group-consumer-rebalance-heartbeat-interval-ms", "0"}},
}

// Targets in seconds, by the label of the server.
var (
	joinTargets = map[string]float64{"": 0.3}
	coldTargets = map[string]float64{"": 3}
)

func (b *bench) measureConsumerGroups(ctx context.Context) error {
	return b.withCoordinators(ctx, "consumer-groups", consumerVariants, func(ctx context.Context, servers []*coordinator) error {
		if err := b.prepareReaders(ctx, servers); err != nil {
			return err
		}
		if err := b.measureStandingGroups(ctx, servers); err != nil {
			return err
		}
		if err := recordCPU(ctx, servers, "CPU without members"); err != nil {
			return err
		}
		b.progress("consumer groups: cold starts …")
		return inTurns(b.runs, servers, func(run int, s *coordinator) error { return s.measureColdReaders(ctx, run) })
	})
}

// prepareReaders creates the topic, and warms the coordinators up with commits. The readers' own requests
// come at the pace of heartbeats, which is too slow for that.
func (b *bench) prepareReaders(ctx context.Context, servers []*coordinator) error {
	return inTurns(1, servers, func(_ int, s *coordinator) error {
		// Neither server syncs the records, which are not what is measured.
		if err := (&store{name: s.Name, address: s.address}).create(ctx, readTopic, readPartitions, flushNever); err != nil {
			return err
		}
		return b.warmServer(ctx, s.process, s.label+"commits", func(int) (float64, error) {
			r, err := s.commitLoad("warm", 16).run(b.commits, 0)
			return r.rate(), err
		})
	})
}

// startReaders starts all members of a new group at once and waits until it has settled.
// The group must be closed unless there is an error.
func (c *coordinator) startReaders(ctx context.Context, group string) (_ *readers, began time.Time, err error) {
	g, err := newReaders(c.address, group, readTopic, readPartitions)
	if err != nil {
		return nil, began, err
	}
	err = g.produce(ctx, numbers(0, readPartitions)) // connects the driver, and waits for a new topic
	began = time.Now()
	for err == nil && len(g.members) < groupSize {
		_, err = g.join(ctx)
	}
	if err == nil {
		err = g.settle(ctx)
	}
	if err != nil {
		g.close()
	}
	return g, began, err
}

func (c *coordinator) measureColdReaders(ctx context.Context, run int) error {
	g, began, err := c.startReaders(ctx, fmt.Sprint("cold-", run))
	if err != nil {
		return err
	}
	defer g.close()
	_, last := g.reads(nil)
	c.record("100 members, cold, until the final owners read", "s", coldTargets[c.label], last.Sub(began).Seconds())
	return nil
}

// measureStandingGroups keeps one group on each server, so that it rests during the turns
// of the others.
func (b *bench) measureStandingGroups(ctx context.Context, servers []*coordinator) error {
	groups := map[*coordinator]*readers{}
	defer func() {
		for _, g := range groups {
			g.close()
		}
	}()
	err := inTurns(1, servers, func(_ int, s *coordinator) error {
		g, _, err := s.startReaders(ctx, "standing")
		if err == nil {
			groups[s] = g
		}
		return err
	})
	if err != nil {
		return err
	}
	b.progress("consumer groups: joins …")
	if err := sleep(ctx, countWindow); err != nil {
		return err
	}
	if err := inTurns(b.runs, servers, func(_ int, s *coordinator) error { return s.measureNewReader(ctx, groups[s]) }); err != nil {
		return err
	}
	b.progress("consumer groups: at rest …")
	// The last leave and the commits after it are over by then.
	if err := sleep(ctx, countWindow); err != nil {
		return err
	}
	for _, g := range groups {
		g.heartbeats.Store(0)
	}
	if err := recordCPU(ctx, servers, "CPU with a stable group of 100"); err != nil {
		return err
	}
	for _, s := range servers {
		s.record("heartbeats of a stable group of 100", "1/s", 0, float64(groups[s].heartbeats.Load())/restWindow.Seconds())
	}
	return nil
}

// recordCPU records what the servers use during restWindow. Their load is so low that they
// need not take turns.
func recordCPU(ctx context.Context, servers []*coordinator, name string) error {
	used := make([]time.Duration, len(servers))
	err := together(len(servers), func(i int) error {
		before, err1 := servers[i].cpu()
		err2 := sleep(ctx, restWindow)
		after, err3 := servers[i].cpu()
		used[i] = after - before
		return cmp.Or(err1, err2, err3)
	})
	if err != nil {
		return err
	}
	for i, s := range servers {
		s.record(name, "% of a core", 0, 100*used[i].Seconds()/restWindow.Seconds())
	}
	return nil
}

// measureNewReader has one member join at a random point of the others' heartbeat interval.
// The member leaves again.
func (c *coordinator) measureNewReader(ctx context.Context, g *readers) error {
	if err := g.settle(ctx); err != nil { // after the previous leave
		return err
	}
	if err := sleep(ctx, rand.N(heartbeatInterval)); err != nil {
		return err
	}
	began, before := time.Now(), g.heartbeats.Load()
	counted := make(chan int64, 1)
	defer time.AfterFunc(countWindow, func() { counted <- g.heartbeats.Load() - before }).Stop()
	r, err := g.join(ctx)
	if err != nil {
		return err
	}
	defer g.leave(r)
	if err := g.settle(ctx); err != nil {
		return err
	}
	first, last := g.reads(r)
	c.record("one member joins 100, until it reads", "s", joinTargets[c.label], first.Sub(began).Seconds())
	c.record("… until it reads all its partitions", "s", joinTargets[c.label], last.Sub(began).Seconds())
	select {
	case n := <-counted:
		c.record("… heartbeats in the 10 s from the join", "requests", 0, float64(n))
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// measureAssignors runs the Go benchmark of the assignors, which no request isolates.
func (b *bench) measureAssignors(ctx context.Context) error {
	root, err := rig.Repository()
	if err != nil {
		return err
	}
	out, err := b.capture(ctx, 5*time.Minute, "assignors", "go", "test", "-C", root, "./internal/kafka/assignor",
		"-run", "^$", "-bench", "^BenchmarkChange$", "-benchtime", "50x", "-count", strconv.Itoa(b.runs))
	if err != nil {
		return err
	}
	rows := regexp.MustCompile(`(?m)^BenchmarkChange/(\S+?)(?:-\d+)?\s+\d+\s+(\d+) ns/op`).FindAllStringSubmatch(out, -1)
	if len(rows) == 0 {
		return fmt.Errorf("the benchmark printed no results:\n%s", out)
	}
	for _, row := range rows {
		ns, err := strconv.ParseFloat(row[2], 64)
		if err != nil {
			return err
		}
		b.figure("groups", "assignment for 10,000 members, "+row[1], "ms").target(10).add(ns / 1e6)
	}
	return nil
}
