package registration

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

// driver checks a machine's actions against what a real driver could carry out.
type driver struct {
	*Machine
	t       *testing.T
	clock   time.Duration
	request *Request // pending
	trace   []string

	leases    registry.LeaseID // how many were granted
	live      bool             // there is a session
	unrevoked bool             // nobody has tried to revoke the last lease
	owns      bool             // rebalance.Member may hold partitions
	leaving   bool             // rebalance.Member has been told to leave
	suspended bool
	withdrew  bool // since the last Enter
	hasQueue  bool // or else a Queue is refused at once
	hasTurn   bool
	view      Seen
}

func newDriver(t *testing.T, cfg Config) *driver {
	cfg.SessionTimeout, cfg.ComplaintPause = registry.DefaultTTL, time.Minute
	d := &driver{Machine: New(cfg), t: t}
	d.step(Tick{})
	return d
}

func (d *driver) check(ok bool, rule string) {
	d.t.Helper()
	if !ok {
		d.t.Fatalf("seed %d: %s\n%s", d.cfg.Seed, rule, strings.Join(d.trace, "\n"))
	}
}

func (d *driver) step(e Event) {
	d.trace = append(d.trace, fmt.Sprintf("%s, %s: %T", d.clock, d.State(), e))
	for a := range d.Step(d.clock, e) {
		d.trace = append(d.trace, fmt.Sprintf("\t%T", a))
		switch a := a.(type) {
		case Request:
			d.accept(a)
		case Cancel:
			d.check(d.request != nil, "only a pending request is canceled")
		case Enter:
			d.check(d.live && (!d.leaving || d.Stopping()), "a member enters with a session, and with a machine that has not left")
			d.owns, d.withdrew = true, false
		case ReleaseAll:
			d.leaving = true
		case EndSession:
			_, displaced := errors.AsType[*registry.HeldError](a.Reason)
			d.check(d.live, "a session ends once")
			d.check(!displaced || !d.withdrew, "a drain loses no partition to a successor")
			d.live, d.owns = false, false
			d.withdrew = false
		case EndTurn:
			d.check(d.hasTurn, "a turn ends once")
			d.hasTurn = false
		case ReplaceMember:
			d.leaving = false
		case SuspendView:
			d.suspended = true
		}
	}
	d.check(!d.hasTurn || d.request != nil, "a member that waits for anything but etcd has ended its turn")
	d.check(!d.hasTurn || !d.owns, "a turn ends with the registration")
	if d.request != nil && d.request.Call == Queue && !d.hasQueue {
		d.answer(0, Answer{Err: errors.ErrUnsupported})
	}
}

func (d *driver) accept(r Request) {
	d.check(d.request == nil, "one request is pending at most")
	d.request = &r
	switch r.Call {
	case Probe, Queue, OpenView:
		d.check(!d.live && !d.Stopping(), "only a newcomer probes")
		d.check(r.Call != Queue || !d.hasTurn, "a member ends its turn before it queues for the next")
	case ReloadView:
		d.suspended = false
	case OpenSession:
		d.check(!d.unrevoked && !d.suspended, "a session follows the revocation and the reload")
	case RevokeFormer, Close:
		d.check(!d.live, "a session ends before its lease")
		d.unrevoked = false
	case Reserve, Unregister:
		d.check(d.live && !d.owns, "a member departs after its releases")
		d.check(r.Call == Unregister || d.cfg.RestartWindow > 0, "a reservation needs a window")
		d.unrevoked = r.Call == Reserve
	default:
		d.check(d.live, "the request needs a session")
		d.withdrew = d.withdrew || r.Call == Withdraw
	}
}

// answer answers the pending request after a time, and fills in what a success needs.
func (d *driver) answer(took time.Duration, a Answer) {
	r := d.request
	d.request = nil
	d.clock += took
	a.Wall = time.Unix(1e9, 0).Add(d.clock)
	switch {
	case a.Err != nil:
	case r.Call == Queue:
		d.hasTurn = d.State() == Queueing // else the member has stopped, and its end closes the turn
	case r.Call == OpenSession:
		d.leases++
		d.live, d.unrevoked = true, true
		a.Lease = d.leases
	case r.Call == Register:
		if a.Registration.Revision == 0 {
			d.view.Revision++
			d.view.Key = keyOf(Record(plain, *r), d.leases, d.view.Revision)
		}
		a.Registration.Revision = d.view.Revision
	}
	d.step(a)
}

// wake lets the time pass until the machine's next request, and reports whether there is one.
func (d *driver) wake() bool {
	if at, ok := d.Wake(); ok {
		d.clock = max(d.clock, at)
		d.step(Tick{})
	}
	return d.request != nil
}

func (d *driver) release() {
	if d.leaving && d.owns {
		d.owns = false
		d.step(Released{})
	}
}

// settle lets everything succeed until the machine rests.
func (d *driver) settle() {
	for range 30 {
		d.release()
		d.step(d.view)
		if !d.wake() {
			return
		}
		d.answer(time.Millisecond, Answer{})
	}
	d.check(false, "the machine comes to rest")
}

var plain = registry.ConsumerRecord{Version: 1, Subscription: map[string]int32{"t": 1}, Pattern: registry.PatternStatic, Timestamp: "1"}

func keyOf(rec registry.ConsumerRecord, lease registry.LeaseID, revision int64) registry.KV {
	value, _ := registry.Encode(rec) // the record is valid
	return registry.KV{Key: "id", Value: value, Lease: lease, ModRevision: revision}
}

// foreignKey returns the registration of another process, which is a reservation unless reserved is empty.
func foreignKey(reserved string) registry.KV {
	rec := plain
	rec.Reserved = reserved
	return keyOf(rec, -1, 1)
}

func (d *driver) randomAnswer(r *rand.Rand) Answer {
	switch n := r.IntN(100); {
	case n < 2:
		return Answer{Err: []error{registry.ErrPermission, registry.ErrGroupProtocol}[n]}
	case n < 12:
		return Answer{Err: registry.ErrSlow}
	case d.request.Call != Register || n > 60:
		return Answer{InZooKeeper: n < 20, NoCutover: n > 80}
	}
	return []Answer{
		{Err: &registry.HeldError{KV: foreignKey(""), Left: time.Second}},
		{Err: &registry.HeldError{KV: foreignKey("1")}},
		{Err: registry.ErrGroupProtocol},
		{Err: registry.ErrLeaseNotFound},
		{Registration: registry.Registration{Revision: d.view.Revision}}, // the key exists already
	}[r.IntN(5)]
}

func (d *driver) disturb(r *rand.Rand) {
	switch n := r.IntN(100); {
	case n < 2 && d.Stopping():
		d.step(GiveUp{errors.New("too late")})
	case n < 2:
		d.step(Stop{})
	case n < 4 && d.MayMakeWay():
		d.step(InTheWay{})
	case n < 5 && d.live:
		d.step(SessionEnded{})
	case n < 10 && d.owns && !d.leaving:
		d.step(Vanished{})
	case n < 25:
		d.view.Drain = []*placement.Drain{nil, {}}[r.IntN(2)]
		d.step(d.view)
	case n < 40:
		d.release()
	case d.wake():
		d.answer(time.Duration(r.IntN(300))*time.Millisecond, d.randomAnswer(r))
	}
}

// After any events, a member becomes registered as the drains say, and its stop leaves no lease.
func TestRandomEvents(t *testing.T) {
	first, reached := soak.Seed(t), map[State]bool{}
	for i := range uint64(max(2000, soak.Rounds(2000, 200_000))) { // fewer runs miss states
		r := rand.New(rand.NewPCG(first+i, 1))
		d := newDriver(t, Config{Group: "g", RestartWindow: time.Duration(r.IntN(2)) * time.Minute, Seed: first + i})
		d.hasQueue = i%2 == 0
		for n := r.IntN(150); n > 0 && !d.Done(); n-- {
			d.disturb(r)
			reached[d.State()] = true
		}
		d.settle()
		if !d.Stopping() {
			rec, _ := registry.ParseConsumer(d.view.Key)
			d.check(d.State() == Registered && (rec.Drained != nil) == (d.view.Drain != nil), "the member is registered as the drains say")
			d.step(Stop{})
			d.settle()
			d.check(d.Err() == nil && !d.unrevoked, "a clean stop revokes the lease")
		}
		d.check(d.Done() && !d.owns, "a stop ends")
	}
	for s := range Left + 1 {
		if !reached[s] {
			t.Errorf("no run has reached the state %q", s)
		}
	}
}

// In every state, a closed store ends the member without a pause.
func TestClosedStoreEndsTheMemberAtOnce(t *testing.T) {
	first := soak.Seed(t)
	for i := range uint64(2000) {
		r := rand.New(rand.NewPCG(first+i, 2))
		d := newDriver(t, Config{Group: "g", RestartWindow: time.Duration(r.IntN(2)) * time.Minute, Seed: first + i})
		d.hasQueue = i%2 == 0
		for n := r.IntN(150); n > 0 && !d.Done(); n-- {
			d.disturb(r)
		}
		if d.State() == Left {
			continue
		}
		if d.request == nil || r.IntN(2) == 0 { // or else only the answer tells
			d.step(StoreClosed{})
		}
		unregisters := d.State() == Unregistering // that request ends the session itself
		earlier := d.departs() && d.Err() != nil
		for n := 0; d.request != nil; n++ {
			d.check(n < 2, "only the revocation follows the pending request")
			d.answer(0, Answer{Err: registry.ErrStoreClosed})
		}
		d.check(d.Done() && !d.owns && (!d.live || unregisters), "the member has ended")
		d.check(earlier || errors.Is(d.Err(), registry.ErrStoreClosed), "the error names the store")
	}
}

func TestStoreThatClosesAfterTheDepartureIsNoError(t *testing.T) {
	d := newDriver(t, Config{Group: "g"})
	d.settle()
	d.step(Stop{})
	d.release()
	d.step(StoreClosed{})
	d.answer(0, Answer{})
	d.check(d.Done() && d.Err() == nil, "a member that has left in time ends without an error")
}
