package group_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sort"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/offsets"
)

// The group, topic and timeouts of a schedule.
const (
	name           = "g"
	topic          = "t"
	partitions     = 6
	longestTimeout = 15 * time.Second // of sessions and rebalances
	longestDelay   = 5 * time.Second  // of a message, a write or a call to the registry
)

var start = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

// A world drives a machine and an offsets table as the daemon does, with a simulated
// clock, log and registry. Everything in it follows from the seed.
type world struct {
	t      *testing.T
	seed   uint64
	rand   *rand.Rand
	now    time.Time
	events []event // by time
	faults int     // the chance of each fault, in percent
	counts map[string]int

	cfg     group.Config
	machine *group.Machine
	table   *offsets.Table
	memory  atomic.Int64
	timers  int // how often the timer was set
	ids     int
	open    []*group.Call // unanswered, oldest first

	log     []offsets.Record
	durable int // how many records survive a crash

	key        bool      // the registry has the group's key
	keyLost    bool      // a restore has removed the key
	registered bool      // the group has members in the registry
	busyUntil  time.Time // of the registry, which handles a group's calls in order

	entries     entries // since the latest load
	judge       judge
	env         group.Env     // the part for consumer groups
	unconfirmed group.WriteID // the latest write, until it has succeeded

	clients []*client    // of a classic group
	conns   *connections // nil unless their heartbeats are held
	history
}

// A judge checks the invariants of a schedule. A world is the judge of a classic group.
type judge interface {
	checkStep()
	checkLoaded()
	checkOutput(out group.Output, ofTick bool)
}

type event struct {
	at time.Time
	do func()
}

// openCall is the Handle of a call.
type openCall struct {
	since    time.Time
	answered func(*group.Call)
}

func (w *world) failf(format string, args ...any) {
	w.t.Helper()
	d := w.describe()
	state := fmt.Sprintf("%s in generation %d, leader %q, target %d: %s", d.State, d.Generation, d.Leader, d.AssignmentEpoch, d.Reason)
	for i, mb := range d.Members {
		if state += fmt.Sprintf("\n%s: %q", mb.MemberID, mb.MemberAssignment); d.Kind == groupkind.Consumer {
			state += fmt.Sprintf(" %+v", d.MemberDetails[i])
		}
	}
	w.t.Fatalf("SEED=%d, at %v: %s\n%s", w.seed, w.now.Sub(start), fmt.Sprintf(format, args...), state)
}

// note counts something that happened, and logs it with -steps.
func (w *world) note(what string, details ...any) {
	if w.counts[what]++; *logSteps {
		w.t.Logf("%v %s %+v", w.now.Sub(start), what, details)
	}
}

func (w *world) describe() group.Description {
	d, _ := w.machine.Describe(name)
	return d
}

func (w *world) fault() bool { return w.rand.IntN(100) < w.faults }

func (w *world) upTo(d time.Duration) time.Duration {
	return time.Duration(w.rand.Int64N(d.Milliseconds()+1)) * time.Millisecond
}

func (w *world) delay() time.Duration {
	if w.fault() {
		return w.upTo(longestDelay)
	}
	return w.upTo(50 * time.Millisecond)
}

func (w *world) after(d time.Duration, do func()) {
	at := w.now.Add(d)
	i := sort.Search(len(w.events), func(i int) bool { return w.events[i].at.After(at) })
	w.events = slices.Insert(w.events, i, event{at, do})
}

// unlessReloaded is like after, but drops the event if the machine is replaced first.
func (w *world) unlessReloaded(d time.Duration, do func()) {
	m := w.machine
	w.after(d, func() {
		if w.machine == m {
			do()
		}
	})
}

// advance runs the events of the next d, and checks the invariants after each.
func (w *world) advance(d time.Duration) {
	end := w.now.Add(d)
	for n := 0; len(w.events) > 0 && !w.events[0].at.After(end); n++ {
		if n == 100_000 {
			w.failf("the events do not end")
		}
		e := w.events[0]
		w.events, w.now = w.events[1:], e.at
		e.do()
		w.judge.checkStep()
	}
	w.now = end
}

func (w *world) newCall(answered func(*group.Call)) *group.Call {
	call := &group.Call{Handle: openCall{w.now, answered}}
	w.open = append(w.open, call)
	return call
}

func (w *world) carryOut(out group.Output) { w.carryOutOf(out, false) }

func (w *world) carryOutOf(out group.Output, tick bool) {
	if out.SetTimer {
		w.setTimer(out.Group, out.Timer)
	}
	w.entries.add(out)
	w.followConnections(out)
	for _, e := range out.History {
		w.note("entry", e.Generation, e.Reason, e.Transfers)
	}
	w.judge.checkOutput(out, tick)
	if out.Write != nil {
		w.writeGroup(out.Write)
	}
	if out.Claim {
		w.claim()
	}
	if out.Release {
		w.release()
	}
	for _, call := range out.Answered {
		i := slices.Index(w.open, call)
		if i < 0 {
			w.failf("a call is answered twice: %+v", call.Response)
		}
		w.open = slices.Delete(w.open, i, i+1)
		w.note("answer", call.Response, call.Err)
		call.Handle.(openCall).answered(call)
	}
}

func (w *world) setTimer(_ string, at time.Time) {
	if w.timers++; at.IsZero() {
		return
	}
	timer := w.timers
	w.unlessReloaded(at.Sub(w.now), func() {
		if w.timers == timer {
			w.carryOutOf(w.machine.Tick(name, w.now), true)
		}
	})
}

// write appends records, and later reports the outcome. A write that times out persists.
func (w *world) write(records []offsets.Record, done func(error)) {
	if w.fault() {
		w.note("write fails")
		w.unlessReloaded(0, func() { done(kerr.NotCoordinator) })
		return
	}
	for _, r := range records {
		w.table.Apply(int64(len(w.log)), r.Key, r.Value)
		w.log = append(w.log, r)
	}
	end, delay := len(w.log), w.delay()
	w.unlessReloaded(delay, func() {
		w.durable = max(w.durable, end)
		w.table.Committed(int64(w.durable))
	})
	var err error
	if w.fault() {
		w.note("write times out")
		delay, err = w.upTo(delay), kerr.RequestTimedOut
	}
	w.unlessReloaded(delay, func() { done(err) })
}

func (w *world) writeGroup(r *group.Write) {
	w.note("write", r.ID)
	w.unconfirmed = r.ID
	var records []offsets.Record
	for _, record := range r.Records {
		records = append(records, offsets.Record(record))
	}
	w.write(records, func(err error) {
		w.note("written", r.ID, err)
		if err == nil && w.unconfirmed == r.ID {
			w.unconfirmed = 0
		}
		w.carryOut(w.machine.Written(name, r.ID, err, w.now))
	})
}

// callRegistry runs change, even if the machine is replaced first. A call that fails may
// still take effect.
func (w *world) callRegistry(change func() error, done func(error)) {
	delay := max(w.delay(), w.busyUntil.Sub(w.now))
	w.busyUntil = w.now.Add(delay)
	var err error
	w.after(delay, func() {
		fails := w.fault()
		if !fails || w.rand.IntN(2) == 0 {
			err = change()
		}
		if fails {
			w.note("registry fails")
			err = errors.New("the registry does not answer")
		}
	})
	w.unlessReloaded(delay, func() { done(err) })
}

func (w *world) claim() {
	w.callRegistry(func() error {
		if w.registered {
			w.note("claim refused")
			return kerr.InconsistentGroupProtocol
		}
		w.note("claim")
		w.key, w.keyLost = true, false
		return nil
	}, func(err error) {
		w.carryOut(w.machine.Claimed(name, err, w.now))
		if err == kerr.InconsistentGroupProtocol && len(w.describe().Members) > 0 {
			w.failf("members stay beside those of the registry")
		}
	})
}

func (w *world) release() {
	w.callRegistry(func() error {
		w.note("release")
		w.key = false
		return nil
	}, func(err error) { w.carryOut(w.machine.Released(name, err, w.now)) })
}

// audit reads the key after the running calls, and tells the machine some time later.
func (w *world) audit() {
	w.after(max(w.busyUntil.Sub(w.now), 0), func() {
		key := w.key
		w.unlessReloaded(w.delay(), func() { w.carryOut(w.machine.Audit(name, key, w.now)) })
	})
}

// reload replaces the machine and the table with ones that have replayed the first n records.
func (w *world) reload(n int) {
	if w.machine != nil {
		w.machine.Close()
		w.checkNoMemory()
	}
	w.log, w.durable, w.table = w.log[:n], n, offsets.NewTable(offsets.DefaultMaxMetadata)
	env := w.env
	env.NewID, env.HasOffsets, env.Memory = func() string { w.ids++; return fmt.Sprint(w.ids) }, w.table.Has, &w.memory
	w.machine = group.New(w.cfg, env)
	for i, r := range w.log {
		err := w.table.Load(int64(i), r.Key, r.Value)
		if err == nil && group.IsKey(r.Key) {
			err = w.machine.Load(r.Key, r.Value)
		}
		if err != nil {
			w.failf("load record %d: %v", i, err)
		}
	}
	w.table.Committed(int64(n))
	w.machine.Loaded(w.now, w.setTimer)
	w.unconfirmed, w.entries = 0, nil
	w.judge.checkLoaded()
	for _, call := range w.open {
		call.Handle.(openCall).answered(&group.Call{Err: kerr.NotCoordinator})
	}
	w.open = nil
	w.audit()
}

// commit commits an offset that is larger than all before it.
func (w *world) commit(generation int32, id string, instance *string) error {
	if _, err := w.machine.CheckCommit(name, generation, id, instance, w.now); err != nil {
		w.note("commit: "+err.(*kerr.Error).Message, id, generation)
		return err
	}
	if _, exists := w.machine.Summary(name); !exists && generation >= 0 {
		return kerr.IllegalGeneration
	}
	w.checkCommit(generation, id)
	w.lastOffset++
	offset := w.lastOffset
	records, _ := w.table.Commit(&offsets.CommitRequest{Group: name, Partitions: []offsets.CommitPartition{{Topic: topic, Offset: offset}}}, w.now)
	w.write(w.adopt(records), func(err error) {
		if err == nil {
			w.note("commit", id, generation)
			w.ackedOffset = max(w.ackedOffset, offset)
		}
	})
	return nil
}

// adopt lets the machine decide about the table's group records.
func (w *world) adopt(records []offsets.Record) (kept []offsets.Record) {
	for _, r := range records {
		keep := true
		if group.IsKey(r.Key) {
			r.Value, keep = w.machine.Adopt(r.Key, r.Value)
		}
		if keep {
			kept = append(kept, r)
		}
	}
	return kept
}

// deleteGroup deletes an empty group's offsets and then the group. Members can join in between.
func (w *world) deleteGroup() {
	if w.describe().State != "Empty" {
		return
	}
	w.deletedOffset = w.lastOffset
	records, _ := w.table.DeleteGroup(name)
	w.write(w.adopt(records), func(err error) {
		if err == nil {
			w.carryOut(w.machine.Delete(w.newCall(func(*group.Call) {}), name, w.now))
		}
	})
}
