package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	// outage is how long daemons are stopped. No member's session outlasts it.
	outage = 15 * time.Second
	// lateLosses is how long losses are counted after a fault. A former leader may revoke leases 7 s after it wakes.
	lateLosses = 11 * time.Second
	// lastRequests is how long a start's requests are still counted after all members work.
	lastRequests = time.Second
	// gentleRate is how many members start in a second if their start is not measured.
	gentleRate = 40

	// These figures are also given as multiples of the floor.
	untilAllWork  = "until all work"
	requestsOfOne = "a member's requests"

	// These are also given as shares of the baseline's.
	cpuOfARush  = "the daemons' CPU"
	cpuWhenIdle = "all daemons' CPU"

	refusedConnections = "refused Kafka connections"
)

// A population is a number of members, each in a group of its own.
type population interface {
	count() fleetCounts
	// excuseSessions keeps the sessions that exist now from being counted as lost later.
	excuseSessions()
	Alive() error
	Kill()
}

// A trial takes one fleet on a new cluster through the scenarios of a plan.
type trial struct {
	fleetPlan
	build fleetBuild
	kind  string

	site          *site
	fleet, others population // others are the bystanders
	emptyMiB      float64    // the daemons' memory before the fleet's start
	scenario      string     // the one that runs
	results       []fleetResult
}

type fleetResult struct {
	scenario, name, unit string
	value                float64
}

// note also prints the result at once, because a whole run takes minutes.
func (t *trial) note(name, unit string, value float64) {
	t.results = append(t.results, fleetResult{t.scenario, name, unit, value})
	t.build.progress("  %s: %s %s", name, number(value), unit)
}

func (t *trial) run(ctx context.Context) error {
	return t.withBystanders(ctx, func() (err error) {
		if !t.has("start") {
			if t.fleet, err = t.launch(ctx, "g", t.members, gentleRate); err != nil {
				return err
			}
			if err := sleep(ctx, time.Duration(t.members)*time.Second/gentleRate+2*lastRequests); err != nil {
				return err
			}
		}
		for _, s := range []struct {
			name string
			run  func(context.Context) error
		}{
			{"start", t.measureStart},
			{"idle", t.measureIdle},
			{"return", t.measureReturn},
			{"cut", func(ctx context.Context) error { return t.measureFault(ctx, false, t.cutOffNode) }},
			{"follower", func(ctx context.Context) error { return t.measureFault(ctx, false, t.freezeNode) }},
			{"leader", func(ctx context.Context) error { return t.measureFault(ctx, true, t.freezeNode) }},
			{"election", func(ctx context.Context) error { return t.measureFault(ctx, true, t.killNode) }},
		} {
			if !t.has(s.name) {
				continue
			}
			t.scenario = s.name
			// No daemon is throttled here, so a fleet that has collapsed can still serve the next scenario.
			missing, err := t.awaitWork(ctx)
			if err != nil {
				return err
			}
			t.build.progress("%s, %s …", t.name(t.kind+t.build.label), s.name)
			if missing > 0 {
				t.note("not run, since members do not work", "members", float64(missing))
				return nil
			}
			if err := s.run(ctx); err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
		}
		return nil
	})
}

// withBystanders runs f on a new cluster on which the bystanders work.
func (t *trial) withBystanders(ctx context.Context, f func() error) error {
	t.site = &site{b: t.build.bench, zooKeeper: t.kind == "old", cuttable: t.has("cut")}
	return t.site.run(ctx, t.cluster, func() (err error) {
		if t.others, err = t.launch(ctx, "bystander", t.bystanders, gentleRate); err != nil {
			return err
		}
		defer func() {
			t.others.Kill()
			if t.fleet != nil {
				t.fleet.Kill()
			}
		}()
		missing, err := t.awaitWork(ctx)
		if err != nil || missing > 0 {
			return errors.Join(err, fmt.Errorf("%d bystanders do not work; -keep keeps their log", missing))
		}
		if _, t.emptyMiB, err = t.site.usage(); err != nil {
			return err
		}
		return f()
	})
}

// launch starts n members, so many in a second, or all at once if rate is 0.
func (t *trial) launch(ctx context.Context, prefix string, n, rate int) (population, error) {
	var etcd, zooKeeper []string
	for _, d := range t.site.daemons {
		etcd = append(etcd, d.etcd)
		zooKeeper = append(zooKeeper, d.zookeeper)
	}
	if t.kind == "old" {
		return startOldFleet(ctx, zooKeeper, prefix, n, rate), nil
	}
	flags := append([]string{"-kind", t.kind, "-prefix", prefix, "-rate", strconv.Itoa(rate)}, t.site.login...)
	f, err := t.build.startFleet(t.build.crowd, strings.Join(etcd, ","), n, 1, flags...)
	if err != nil {
		return nil, err
	}
	return f, nil
}

// awaitWork waits up to -bound until each member owns all its partitions, and returns how many do not.
func (t *trial) awaitWork(ctx context.Context) (missing int, err error) {
	for end := time.Now().Add(t.build.fleets.bound); ; {
		missing = t.bystanders - t.others.count().Owned/fleetPartitions
		err = errors.Join(context.Cause(ctx), t.others.Alive())
		if t.fleet != nil {
			missing += t.members - t.fleet.count().Owned/fleetPartitions
			err = errors.Join(err, t.fleet.Alive())
		}
		if missing == 0 || err != nil || time.Now().After(end) {
			return missing, err
		}
		_ = sleep(ctx, 10*time.Millisecond) // the next turn reports the end of ctx
	}
}

// A census has all counters of a trial at one moment.
type census struct {
	siteMetrics
	at            time.Time
	fleet, others fleetCounts
}

func (t *trial) takeCensus(ctx context.Context) (c census, err error) {
	c.at = time.Now()
	c.others = t.others.count()
	if t.fleet != nil {
		c.fleet = t.fleet.count()
	}
	c.siteMetrics, err = t.site.readMetrics(ctx)
	return c, err
}

// probeStart returns the seconds that a start takes, and the processor's seconds of an average daemon.
func (t *trial) probeStart(ctx context.Context) (took, used float64, err error) {
	err = t.withBystanders(ctx, func() (err error) {
		defer t.site.throttle(ctx, t.cores)()
		before, _, err1 := t.site.usage()
		began := time.Now()
		if t.fleet, err = t.launch(ctx, "g", t.members, 0); err != nil {
			return err
		}
		_, err2 := t.awaitWork(ctx)
		after, _, err3 := t.site.usage()
		took = time.Since(began).Seconds()
		used = (after - before).Seconds() / float64(len(t.site.daemons))
		return errors.Join(err1, err2, err3)
	})
	return took, used, err
}

func (t *trial) measureStart(ctx context.Context) error {
	before, err := t.takeCensus(ctx)
	if err != nil {
		return err
	}
	return t.measureRush(ctx, before, func() (err error) {
		t.fleet, err = t.launch(ctx, "g", t.members, 0)
		return err
	})
}

func (t *trial) measureReturn(ctx context.Context) error {
	before, err := t.takeCensus(ctx)
	if err != nil {
		return err
	}
	if err := errors.Join(t.site.signal(syscall.SIGSTOP), sleep(ctx, outage)); err != nil {
		return err
	}
	if n := t.fleet.count().Owned; n > 0 {
		return fmt.Errorf("the members still own %d partitions after an outage of %s", n, outage)
	}
	// The outage itself costs everybody one session.
	t.fleet.excuseSessions()
	t.others.excuseSessions()
	before.fleet.Lost = t.fleet.count().Lost
	before.others.Lost = t.others.count().Lost
	for i := range before.lost {
		before.lost[i]++
	}
	return t.measureRush(ctx, before, func() error { return t.site.signal(syscall.SIGCONT) })
}

// measureRush throttles the daemons, lets the members loose with begin, and notes what follows.
func (t *trial) measureRush(ctx context.Context, before census, begin func() error) error {
	cpuBefore, _, err := t.site.usage()
	endThrottle := t.site.throttle(ctx, t.cores)
	defer endThrottle()
	peak := func() (int, error) { return 0, nil }
	if t.kind == "consumer" {
		peak = t.site.followConnections(ctx)
		defer peak()
	}
	began := time.Now()
	if err := errors.Join(err, begin()); err != nil {
		return err
	}
	missing, err1 := t.awaitWork(ctx)
	cpuAfter, _, err2 := t.site.usage()
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	if missing > 0 {
		t.note(fmt.Sprint("do not work after ", t.build.fleets.bound), "members", float64(missing))
	} else {
		t.note(untilAllWork, "s", time.Since(began).Seconds())
	}
	t.note(cpuOfARush, "s", (cpuAfter - cpuBefore).Seconds())
	err = sleep(ctx, lastRequests)
	requests := t.fleet.count().Requests
	if t.bystanders > 0 && missing == 0 { // a renewal that the crowd has held up costs its session only later
		err = sleep(ctx, lease-lastRequests)
	}
	// Reading the metrics would take a throttled daemon's time from its members.
	endThrottle()
	after, err1 := t.takeCensus(ctx)
	most, err2 := peak()
	if err := errors.Join(err, err1, err2); err != nil {
		return err
	}
	after.fleet.Requests = requests
	t.noteRequests(before, after, "requests", 1, "LeaseKeepAlive", "Kafka Fetch")
	if t.kind == "consumer" {
		t.note("a member's new Kafka connections", "connections", float64(after.accepted-before.accepted)/float64(t.members))
		t.note("most Kafka connections at a daemon", "connections", float64(most))
		t.note(refusedConnections, "connections", float64(after.refused-before.refused))
	}
	t.noteLosses(before, after)
	return nil
}

func (t *trial) measureIdle(ctx context.Context) error {
	quiet := t.build.fleets.quiet
	if t.kind == "floor" || t.kind == "old" { // their only timer is that of the renewals
		quiet = min(quiet, 10*time.Second)
	}
	before, err1 := t.takeCensus(ctx)
	cpuBefore, _, err2 := t.site.usage()
	err3 := sleep(ctx, quiet)
	cpuAfter, mib, err4 := t.site.usage()
	after, err5 := t.takeCensus(ctx)
	if err := errors.Join(err1, err2, err3, err4, err5); err != nil {
		return err
	}
	t.noteRequests(before, after, "1/s", after.at.Sub(before.at).Seconds())
	cores, nodes := (cpuAfter-cpuBefore).Seconds()/quiet.Seconds(), float64(len(t.site.daemons))
	t.note(cpuWhenIdle, "cores", cores)
	t.note("all daemons' CPU for 1,000 members", "cores", 1000*cores/float64(t.members+t.bystanders))
	t.note("a daemon's memory", "MiB", mib/nodes)
	t.note("a daemon's memory for each member", "KiB", 1024*(mib-t.emptyMiB)/nodes/float64(t.members))
	t.noteLosses(before, after)
	return nil
}

func (t *trial) freezeNode(ctx context.Context, node int) error {
	d := t.site.nodes()[node]
	return errors.Join(d.Signal(syscall.SIGSTOP), sleep(ctx, outage), d.Signal(syscall.SIGCONT))
}

// killNode starts the node again after a session timeout.
func (t *trial) killNode(ctx context.Context, node int) error {
	nodes := t.site.nodes()
	if nodes[node].again == nil {
		return errors.New("it needs -clusters plain or external")
	}
	nodes[node].Kill()
	if err := sleep(ctx, lease); err != nil {
		return err
	}
	d, err := nodes[node].again()
	if err != nil {
		return err
	}
	nodes[node] = d
	return d.awaitReady(ctx)
}

func (t *trial) cutOffNode(ctx context.Context, node int) error {
	if t.cluster != "plain" {
		return errors.New("it needs -clusters plain")
	}
	defer t.site.links.cutOff(node)()
	if err := sleep(ctx, outage); err != nil {
		return err
	}
	text, err := t.site.getPage(ctx, t.site.metrics[node])
	if err == nil && !strings.Contains(text, "\netcd_server_has_leader 0\n") {
		return errors.New("the node that was cut off still has a leader")
	}
	return err
}

// measureFault counts the sessions that a fault of etcd's leader, or of a follower, costs.
func (t *trial) measureFault(ctx context.Context, ofLeader bool, fault func(ctx context.Context, node int) error) error {
	if len(t.site.daemons) == 1 {
		return errors.New("it needs three nodes: give -clusters plain, secure or external")
	}
	var before census
	err := until(ctx, time.Second, startLimit, "find the leader of etcd", func() (_ bool, err error) {
		before, err = t.takeCensus(ctx)
		return before.leader >= 0, err
	})
	if err != nil {
		return err
	}
	victim := before.leader
	if !ofLeader {
		victim = (victim + 1) % len(t.site.daemons)
	}
	if t.scenario != "cut" && t.site.etcds == nil { // a stopped daemon cannot keep its own session
		before.lost[victim]++
	}
	if err := fault(ctx, victim); err != nil {
		return err
	}
	meanwhile := t.fleet.count()
	err = sleep(ctx, lateLosses)
	after, err1 := t.takeCensus(ctx)
	if err := errors.Join(err, err1); err != nil {
		return err
	}
	t.noteRequests(before, after, "1/s", after.at.Sub(before.at).Seconds())
	t.note("lost by the fleet before the node is back", "sessions", float64(meanwhile.Lost-before.fleet.Lost))
	t.noteLosses(before, after)
	return nil
}

// noteRequests notes a member's requests, divided by per. The sum leaves out the methods in steady.
func (t *trial) noteRequests(before, after census, unit string, per float64, steady ...string) {
	if t.kind == "old" { // they ask neither etcd nor the Kafka port
		return
	}
	each := map[string]float64{}
	for method, n := range after.fleet.Requests {
		each[method] = float64(n-before.fleet.Requests[method]) / float64(t.members)
	}
	if t.kind == "consumer" {
		askers := t.members + t.bystanders // the daemons count both
		if t.scenario == "start" {
			askers = t.members
		}
		for method, n := range after.kafka {
			each[method] = float64(n-before.kafka[method]) / float64(askers)
		}
	}
	var sum float64
	for _, method := range slices.Sorted(maps.Keys(each)) {
		name := "… " + method
		if slices.Contains(steady, method) {
			name += ", not in the sum"
		} else {
			sum += each[method]
		}
		if t.build.fleets.methods && each[method] > 0 {
			t.note(name, unit, each[method]/per)
		}
	}
	t.note(requestsOfOne, unit, sum/per)
}

func (t *trial) noteLosses(before, after census) {
	t.note("lost by the fleet", "sessions", float64(after.fleet.Lost-before.fleet.Lost))
	if t.bystanders > 0 {
		t.note("lost by bystanders", "sessions", float64(after.others.Lost-before.others.Lost))
	}
	var lost int
	for i := range after.lost {
		lost += max(after.lost[i]-before.lost[i], 0)
	}
	t.note("lost by daemons", "sessions", float64(lost))
}
