package holds

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

// world has two daemons that coordinate one group in turns, their clients, and Kafka.
type world struct {
	t     *testing.T
	seed  uint64
	rand  *rand.Rand
	now   time.Time
	kafka modelGroup
	trace []string
	calm  bool // nothing fails, and no client comes

	daemons [2]*daemon
	lead    int
	late    []action // requests whose connections have ended

	registered bool      // the group has a member here
	since      time.Time // when that last changed
	reading    bool      // that member has got its offsets under the hold that still lasts
	pending    []*sentRequest
	commits    int64 // counts the commits, each of which has its number as its offset
	// settled has, by partition, the last commit that a client knows to be over.
	settled map[registry.TopicPartition]int64
	highest map[registry.TopicPartition]int64 // of the commits that Kafka has had
	counts  map[string]int
	// merged has the commits that were sent in a batch with the one that they expect. If the outcome is
	// unknown, both count as stored, even if only the later one is sent again.
	merged []int64
}

type daemon struct {
	machine
	leads   bool // as far as it knows
	stalled time.Time
	delayed bool // it has stood still since it began the action
	flight  flight
	beside  []*flight // the actions that run beside the others
	began   time.Time // of the survey under way
	found   presence
}

// A flight is an action under way.
type flight struct {
	action   action
	result   *result // nil until Kafka has got the action
	deadline time.Time
}

type sentRequest struct {
	*Request
	exclusive bool // nobody else could read its partition, at some time since it was sent
	current   bool // its daemon was the true coordinator
}

func (w *world) logf(format string, args ...any) {
	w.trace = append(w.trace, w.now.Format("04:05.00 ")+fmt.Sprintf(format, args...))
}

func (w *world) failf(format string, args ...any) {
	w.t.Fatalf("seed %d: %s\n%s", w.seed, fmt.Sprintf(format, args...), strings.Join(w.trace[max(0, len(w.trace)-40):], "\n"))
}

// often reports true about once in n calls, unless the world is calm.
func (w *world) often(n int) bool { return !w.calm && w.rand.IntN(n) == 0 }

func newWorld(t *testing.T, seed uint64, counts map[string]int) *world {
	w := &world{t: t, seed: seed, rand: rand.New(rand.NewPCG(seed, 0)), now: time.Unix(0, 0), counts: counts,
		kafka: modelGroup{session: sessionTimeout, sizes: topicSizes{"t": 2, "u": 1}, offsets: map[registry.TopicPartition]int64{}}, settled: map[registry.TopicPartition]int64{}, highest: map[registry.TopicPartition]int64{}}
	for i := range w.daemons {
		w.daemons[i] = &daemon{machine: w.newMachine(), leads: i == 0}
	}
	return w
}

func (w *world) newMachine() machine {
	return machine{partitions: func(topic string) int32 { return w.kafka.sizes[topic] }, timeout: 5 * time.Second, wanted: topicSizes{}}
}

func (w *world) step(pace time.Duration) {
	w.now = w.now.Add(time.Duration(1 + w.rand.Int64N(int64(pace))))
	w.disturb()
	w.kafka.advance(w.now)
	w.reading = w.reading && w.kafka.member != ""
	// A successor that has looked during a rebalance learns the topics only after its join.
	w.reading = w.reading && !(w.kafka.stranger == newerStranger && len(w.kafka.subscribed) == 0)
	if w.reading && w.kafka.stranger != newerStranger && len(w.kafka.reads) > 0 {
		w.failf("a classic client of Kafka reads beside a member")
	}
	for i, d := range w.daemons {
		if w.now.Before(d.stalled) {
			d.delayed = true
			continue
		}
		if d.leads != (i == w.lead) && (w.calm || w.often(10)) {
			d.leads, d.began = !d.leads, time.Time{}
			d.abandon()
		}
		if d.leads && w.often(4) {
			w.send(i)
		}
		w.survey(i)
		w.drive(i)
		w.collect()
	}
}

// disturb changes the surroundings of the machines.
func (w *world) disturb() {
	k := &w.kafka
	switch {
	case w.often(200) && !w.daemons[1-w.lead].leads:
		w.lead = 1 - w.lead
		w.logf("daemon %d leads", w.lead)
	case w.often(600):
		w.daemons[w.rand.IntN(2)].stalled = w.now.Add(time.Duration(w.rand.Int64N(int64(90 * time.Second))))
	case w.often(100):
		w.registered, w.reading, w.since = !w.registered, false, w.now
		w.logf("registered: %v", w.registered)
	case w.often(150):
		k.strangerJoins(stranger(1 + w.rand.IntN(3)))
		w.logf("stranger: %v", k.stranger)
	case w.often(80):
		k.strangerLeaves()
		w.logf("no stranger")
	case k.stranger == classicStranger && w.often(40):
		k.beginRebalance()
		k.silentUntil = w.now.Add([]time.Duration{0, heartbeatInterval, sessionTimeout}[w.rand.IntN(3)])
		w.logf("a classic client comes or goes")
	case k.stranger == classicStranger && k.member != "" && k.strangerLeads && w.often(5):
		k.beginRebalance()
		k.strangerLeads = false
		w.logf("the leader leaves, and a cooperative client reads on")
	case w.often(1000):
		k.sizes["t"]++
	case w.often(20) && k.stranger != noStranger && k.member == "":
		k.offsets[registry.TopicPartition{Topic: "t", Number: 0}] = -2 - w.rand.Int64N(1000)
	case len(w.late) > 0 && w.often(20):
		w.logf("late:")
		w.perform(w.late[0])
		w.late = w.late[1:]
	}
	if k.stranger == newerStranger {
		// Kafka gives no new generation while such a client waits, so nothing refuses a late commit.
		w.late = nil
	}
}

// send submits a client's request.
func (w *world) send(i int) {
	topic := []string{"t", "t", "u"}[w.rand.IntN(3)]
	o := Offset{TopicPartition: registry.TopicPartition{Topic: topic, Number: w.rand.Int32N(w.kafka.sizes[topic])}}
	r := &Request{Kind: []Kind{Acquire, Acquire, Commit, Commit, Commit, Commit, DeleteOffsets, DeleteGroup, Release}[w.rand.IntN(9)], AsOf: w.now, done: make(chan struct{})}
	switch {
	case r.Kind > Commit && (w.registered || i != w.lead || !w.often(4)): // the coordinator refuses
		return
	case r.Kind > Commit, r.Kind == Commit && w.often(4):
		r.Sender = Tool
	case w.registered:
		r.Sender = Member
	case !w.often(30):
		return
	}
	sent := &sentRequest{Request: r, current: i == w.lead}
	if r.Kind == Commit {
		w.commits++
		o.Offset, o.Expects, o.Expected = w.commits, r.Sender == Tool, max(-1, w.commits-1-w.rand.Int64N(3))
	}
	r.Offsets, w.pending = []Offset{o}, append(w.pending, sent)
	w.logf("daemon %d gets kind %d from %d: %v %d", i, r.Kind, r.Sender, o.TopicPartition, o.Offset)
	w.daemons[i].submit(r, w.now)
}

// survey begins or ends a search for members, which takes some time.
func (w *world) survey(i int) {
	switch d := w.daemons[i]; {
	case w.rand.IntN(3) != 0:
	case d.began.IsZero():
		d.began, d.found = w.now, noMembers
		if w.registered {
			d.found = kafkaMembers
		}
	default:
		if d.leads {
			d.survey(d.found, d.began, w.now)
		}
		if d.unused(w.now) {
			d.machine = w.newMachine()
		}
		d.began = time.Time{}
	}
}

// drive moves a daemon's actions one stage on.
func (w *world) drive(i int) {
	d := w.daemons[i]
	d.beside = slices.DeleteFunc(d.beside, func(f *flight) bool { return w.fly(i, f) })
	if d.busy && !w.fly(i, &d.flight) {
		return
	}
	d.delayed = false
	for a := d.next(w.now); a.step != wait; a = d.next(w.now) {
		if f := (flight{action: a, deadline: w.now.Add(a.limit)}); a.step == rejoin || a.step == copyLast {
			d.beside = append(d.beside, &f)
		} else {
			d.flight = f
		}
		for _, o := range a.offsets {
			if o.Expects && slices.ContainsFunc(d.sent, func(r *Request) bool { return r.Offsets[0].Offset == o.Expected }) {
				w.merged = append(w.merged, o.Offset)
			}
		}
	}
}

// fly lets Kafka answer an action, or else finishes it and reports true.
func (w *world) fly(i int, f *flight) bool {
	d, res := w.daemons[i], result{err: errors.New("no response")}
	switch {
	case f.result != nil && f.result.err != errBlocked:
		d.finish(f.action, *f.result, w.now)
		return true
	case f.result != nil:
		w.counts["blocked join"]++
		if w.now.Before(f.deadline) {
			res = w.kafka.resume(f.action, *f.result)
		}
	default:
		// A first join that a former coordinator has delayed may name too few topics.
		w.reading = w.reading && !(d.delayed && f.action.step == join && f.action.member == "")
		res = w.transmit(f.action, res)
	}
	if res.err == nil && f.action.confirm && i != w.lead {
		res.err = errMoved
	}
	if res.outvoted {
		w.counts["outvoted"]++
	}
	if f.result == nil || res.err != errBlocked {
		w.logf("daemon %d: %v: %v", i, f.action, res.err)
	}
	f.result = &res
	return false
}

// transmit sends an action over a network that may fail. It returns silence if no response comes.
func (w *world) transmit(a action, silence result) result {
	switch {
	case w.often(60):
		return result{err: upstream.ErrNotSent}
	case w.often(60):
		return result{err: kerr.NotCoordinator}
	case w.often(60):
		w.perform(a)
	case w.often(60):
		if a.member != "" { // Kafka knows nothing by which to refuse the others
			w.late = append(w.late, a)
		}
	default:
		return w.perform(a)
	}
	return silence
}

// perform lets Kafka answer an action, and checks what it does.
func (w *world) perform(a action) result {
	k := &w.kafka
	before := map[registry.TopicPartition]int64{}
	for _, o := range a.offsets {
		before[o.TopicPartition] = -1
		if offset, ok := k.offsets[o.TopicPartition]; ok {
			before[o.TopicPartition] = offset
		}
	}
	res := k.perform(a, w.now)
	if res.err != nil {
		return res
	}
	if a.step == leave && w.reading {
		w.failf("%s has left under a member that reads", a.member)
	}
	for _, o := range a.offsets {
		// A tool's commit outside a hold has no fence.
		if a.step != commit || a.member == "" {
			continue
		}
		if o.Offset < w.settled[o.TopicPartition] && o.Offset != before[o.TopicPartition] {
			w.failf("commit %d of %v is stored after %d was over", o.Offset, o.TopicPartition, w.settled[o.TopicPartition])
		}
		if was := before[o.TopicPartition]; o.Expects && was != o.Expected && was != o.Offset && !w.waitsWith(o.Expected) && !slices.Contains(w.merged, o.Offset) {
			w.failf("commit %d has replaced %d, not %d", o.Offset, was, o.Expected)
		}
	}
	for _, o := range a.offsets {
		w.highest[o.TopicPartition] = max(w.highest[o.TopicPartition], o.Offset)
	}
	return res
}

// waitsWith reports whether a commit may be part of a batch, in which a later one has replaced it.
func (w *world) waitsWith(offset int64) bool {
	return slices.ContainsFunc(w.daemons[:], func(d *daemon) bool {
		return slices.ContainsFunc(d.sent, func(r *Request) bool { return r.Offsets[0].Offset == offset })
	}) || len(w.late) > 0
}

// collect checks the requests that have ended.
func (w *world) collect() {
	w.pending = slices.DeleteFunc(w.pending, func(r *sentRequest) bool {
		o := r.Offsets[0]
		r.exclusive = r.exclusive || w.kafka.exclusive(o.TopicPartition)
		if !r.ended || r.err != nil || o.Err != nil {
			if r.err == ErrTaken {
				w.counts["taken"]++
			}
			return r.ended
		}
		w.counts[fmt.Sprint("kind ", r.Kind)]++
		w.logf("done: kind %d, %v %d", r.Kind, o.TopicPartition, o.Offset)
		if w.kafka.stranger != noStranger && r.needsHold() {
			w.counts[fmt.Sprint("served beside stranger ", w.kafka.stranger)]++
		}
		switch r.Kind {
		case Acquire:
			if !r.exclusive {
				w.failf("a consumer may read %v beside a client of Kafka", o.TopicPartition)
			}
			w.reading = w.reading || r.Sender == Member && w.registered && r.AsOf.After(w.since)
		case Commit:
			if w.highest[o.TopicPartition] < o.Offset {
				w.failf("commit %d is acknowledged, but Kafka never had it", o.Offset)
			}
			if r.Sender != Tool && r.current {
				w.settled[o.TopicPartition] = max(w.settled[o.TopicPartition], o.Offset)
			}
		}
		return true
	})
}

// settle lets a calm world run for some time.
func (w *world) settle(d time.Duration) {
	w.calm = true
	for end := w.now.Add(d); w.now.Before(end); {
		w.step(400 * time.Millisecond)
	}
}

func TestRandomRuns(t *testing.T) {
	t.Parallel()
	counts := map[string]int{}
	const enoughRuns = 60 // for every kind of event
	seeds := soak.Seeds(t, soak.Rounds(enoughRuns, 5000), 227581635409028)
	for _, seed := range seeds {
		w := newWorld(t, seed, counts)
		for range 2000 {
			w.step([]time.Duration{20 * time.Millisecond, 300 * time.Millisecond}[seed%2])
		}
		w.kafka.strangerLeaves()
		w.registered, w.reading = true, false
		w.settle(2 * time.Minute)
		if d := w.daemons[w.lead]; !d.held() || d.member != w.kafka.member || len(w.pending) > 0 {
			w.failf("the group of an idle member is not held, or %d requests have not ended", len(w.pending))
		}
		w.daemons[w.lead].submit(&Request{Sender: Member, Offsets: []Offset{{TopicPartition: registry.TopicPartition{Topic: "t", Number: 0}}}, done: make(chan struct{})}, w.now)
		w.settle(time.Minute)
		w.kafka.strangerJoins(newerStranger)
		w.settle(time.Minute)
		if !w.kafka.exclusive(registry.TopicPartition{Topic: "t", Number: w.kafka.sizes["t"] - 1}) {
			w.failf("a client of Kafka reads beside a member")
		}
		w.kafka.strangerLeaves()
		w.settle(5 * time.Second)
		if w.kafka.owned["t"] != w.kafka.sizes["t"] {
			w.failf("after a client has left, the holder has only %v", w.kafka.owned)
		}
		w.kafka.strangerJoins(stranger(1 + seed/2%2))
		w.settle(10 * time.Second)
		if w.kafka.stranger == classicStranger && (w.kafka.rebalancing || w.kafka.syncing || len(w.kafka.reads) > 0) {
			w.failf("a classic client has no empty assignment")
		}
		w.registered, w.reading = false, false
		w.settle(15 * time.Second)
		if w.kafka.member != "" {
			w.failf("a client waits for a group without members")
		}
	}
	for _, event := range []string{"kind 0", "kind 1", "kind 2", "kind 3", "kind 4", "taken", "served beside stranger 1", "served beside stranger 2",
		"blocked join", "outvoted"} {
		if counts[event] == 0 && len(seeds) >= enoughRuns {
			t.Errorf("no run has had %q", event)
		}
	}
}
