package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

const (
	deployTopic      = "deployed"
	deployMembers    = 6
	deployPartitions = 60
	// successorLead is how long a successor that starts first runs beside its predecessor.
	successorLead = time.Second
	targetPause   = 0.05 // seconds
)

// rollOrders names the two orders of a restart, by whether the successor starts first.
var rollOrders = map[bool]string{false: "stop, then start", true: "start, then stop"}

func (b *bench) measureDeploys(ctx context.Context) error {
	worker, err := b.buildAgainst(ctx, "", shardworkerPackage)
	if err != nil {
		return err
	}
	p, err := freePorts()
	if err != nil {
		return err
	}
	d, err := b.startDaemon(ctx, filepath.Join(b.dir, "deploys"), p)
	if err != nil {
		return err
	}
	defer d.Kill()
	if err := d.createTopic(ctx, deployTopic, deployPartitions); err != nil {
		return err
	}
	// The failing group is nearly idle, so its minutes can pass beside the rolls.
	failing, err := d.startDeployment(ctx, "failing", func(id string) []string {
		return []string{worker, "-etcd", d.etcd, "-group", "failing", "-topic", deployTopic, "-id", id}
	})
	if err != nil {
		return err
	}
	defer failing.kill()
	failing.moves.reset()
	end := time.Now().Add(b.failing)
	for _, strategy := range []string{"range", "roundrobin", "sticky"} {
		if err := d.measureRolls(ctx, strategy); err != nil {
			return fmt.Errorf("%s: %w", strategy, err)
		}
	}
	if b.kafkas {
		if err := b.measureStaticRolls(ctx); err != nil {
			return err
		}
	}
	b.progress("deploys: one partition fails for %s …", b.failing)
	if err := sleep(ctx, time.Until(end)); err != nil {
		return err
	}
	failing.reportFailure()
	return d.measureLookup(ctx, worker)
}

func (d *daemon) measureLookup(ctx context.Context, worker string) error {
	out, err := d.b.capture(ctx, time.Minute, "lookup", worker, "-etcd", d.etcd, "-group", "failing", "-topic", deployTopic, "-lookup")
	if err != nil {
		return err
	}
	var nanoseconds, allocations float64
	if _, err := fmt.Sscan(out, &nanoseconds, &allocations); err != nil {
		return fmt.Errorf("read the output of shardworker: %w", err)
	}
	d.b.figure("deploys", "a lookup of an owner: time", "ns").add(nanoseconds)
	d.b.figure("deploys", "a lookup of an owner: allocations", "count").target(0).add(allocations)
	return nil
}

// measureRolls restarts the members of a group one by one: without a window, and with one in both orders.
func (d *daemon) measureRolls(ctx context.Context, strategy string) error {
	for _, window := range []string{"0", "30s"} {
		group := "roll-" + strategy + "-" + window
		d.b.progress("deploys: group %s …", group)
		f, err := d.startDeployment(ctx, group, func(id string) []string {
			return d.client("consume", deployTopic, "--group", group, "--id", id, "--strategy", strategy, "--restart-window", window)
		})
		if err != nil {
			return err
		}
		if window == "0" {
			err = f.roll(ctx, strategy+", no window", false)
		} else {
			err = errors.Join(f.roll(ctx, strategy+", window", false), f.roll(ctx, strategy+", window", true))
		}
		if f.kill(); err != nil {
			return err
		}
	}
	return nil
}

// deployment is a group of processes with fixed ids.
type deployment struct {
	d       *daemon
	command func(id string) []string
	members [deployMembers]*process
	watch   *process
	moves   *moves
}

func deployedID(i int) string { return fmt.Sprint("m", i) }

func (d *daemon) startDeployment(ctx context.Context, group string, command func(id string) []string) (_ *deployment, err error) {
	f := &deployment{d: d, command: command, moves: &moves{held: map[string]string{}, freed: map[string]time.Time{}}}
	defer func() {
		if err != nil {
			f.kill()
		}
	}()
	args := []string{"etcdctl", "--endpoints", d.etcd, "watch", "--rev", "1", "--prefix", "/consumers/" + group + "/owners/"}
	if f.watch, err = d.b.start(spec{name: "watch", lines: f.moves.line, args: args}); err != nil {
		return nil, err
	}
	for i := range f.members {
		if f.members[i], err = f.start(i); err != nil {
			return nil, err
		}
	}
	return f, f.settle(ctx, deployMembers)
}

func (f *deployment) start(i int) (*process, error) {
	return f.d.b.start(spec{name: "member-" + deployedID(i), args: f.command(deployedID(i))})
}

func (f *deployment) kill() {
	for _, p := range append(f.members[:], f.watch) {
		if p != nil {
			p.Kill()
		}
	}
}

// settle waits until that many members share all partitions evenly, and nothing has moved for a while.
func (f *deployment) settle(ctx context.Context, members int) error {
	return until(ctx, 10*time.Millisecond, settleLimit, "share the partitions", func() (bool, error) {
		return f.moves.settled(members), f.watch.Alive()
	})
}

func (f *deployment) roll(ctx context.Context, name string, successorFirst bool) error {
	reserves := !strings.HasSuffix(name, "no window")
	name += ", " + rollOrders[successorFirst]
	claims, others := 0, 0
	for i := range f.members {
		f.moves.reset()
		if err := f.restart(ctx, i, reserves, successorFirst); err != nil {
			return err
		}
		by, longest := f.moves.count()
		for id, n := range by {
			if claims += n; id != deployedID(i) {
				others += n
			}
		}
		if reserves {
			pause := f.d.b.figure("deploys", name+": longest pause of a member's partitions", "s")
			if pause.addTime(longest); successorFirst {
				pause.target(targetPause)
			}
		}
	}
	all, foreign := f.d.b.figure("deploys", name+": claims", "count"), f.d.b.figure("deploys", name+": … by another member", "count")
	if reserves {
		all.target(deployPartitions)
		foreign.target(0)
	}
	all.add(float64(claims))
	foreign.add(float64(others))
	return nil
}

func (f *deployment) restart(ctx context.Context, i int, reserves, successorFirst bool) (err error) {
	old := f.members[i]
	defer old.Kill()
	if successorFirst {
		if f.members[i], err = f.start(i); err != nil {
			return err
		}
		if err := sleep(ctx, successorLead); err != nil {
			return err
		}
	}
	if err := old.stop(ctx); err != nil {
		return err
	}
	if !reserves {
		if err := f.settle(ctx, deployMembers-1); err != nil {
			return err
		}
	}
	if !successorFirst {
		if f.members[i], err = f.start(i); err != nil {
			return err
		}
	}
	return until(ctx, 10*time.Millisecond, settleLimit, "give the successor its partitions", func() (bool, error) {
		by, _ := f.moves.count()
		return by[deployedID(i)] > 0 && f.moves.settled(deployMembers), f.members[i].Alive()
	})
}

func (f *deployment) reportFailure() {
	exits, claims := 0, 0
	for _, p := range f.members {
		if p.Alive() != nil {
			exits++
		}
	}
	by, _ := f.moves.count()
	for _, n := range by {
		claims += n
	}
	name := fmt.Sprintf("one partition fails for %s: ", f.d.b.failing)
	f.d.b.figure("deploys", name+"exits", "count").target(0).add(float64(exits))
	f.d.b.figure("deploys", name+"claims", "count").target(0).add(float64(claims))
}

// moves counts the claims that a watch of the owner keys reports, and times the gaps before them.
type moves struct {
	mu      sync.Mutex
	lines   []string             // of the event that is being read
	held    map[string]string    // the member of each owner key
	freed   map[string]time.Time // when each key was last deleted
	last    time.Time            // of any event
	claims  map[string]int       // by member, since the reset
	longest time.Duration        // between a deletion and the next claim, since the reset
}

// line takes the watch's output, as owners.line does.
func (m *moves) line(text string, at time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.lines = append(m.lines, text); len(m.lines) < 3 {
		return
	}
	kind, key, member := m.lines[0], m.lines[1], consumerOf(m.lines[2])
	m.lines, m.last = m.lines[:0], at
	if kind == "DELETE" {
		delete(m.held, key)
		m.freed[key] = at
		return
	}
	m.held[key] = member
	if m.claims != nil {
		m.claims[member]++
		m.longest = max(m.longest, at.Sub(m.freed[key]))
	}
}

func (m *moves) reset() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.claims, m.longest = map[string]int{}, 0
}

func (m *moves) count() (claims map[string]int, longest time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.claims), m.longest
}

func (m *moves) settled(members int) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	shares := map[string]int{}
	for _, member := range m.held {
		shares[member]++
	}
	maps.DeleteFunc(shares, func(_ string, n int) bool { return n != deployPartitions/members })
	return len(shares) == members && time.Since(m.last) >= calm
}
