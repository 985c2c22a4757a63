package etcdclient

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/soak"
)

// A balanced is a cluster behind one address. Nothing answers at the addresses that its members advertise.
type balanced struct {
	f      *failover
	now    time.Duration
	states []simState        // by id, from 1
	pick   func() uint64     // the member of a new connection
	behind map[string]uint64 // the member of each open connection
	coming []timedInput
	dials  int
}

type timedInput struct {
	at time.Duration
	in failoverInput
}

const (
	balancer = "http://balancer"
	hop      = 5 * time.Millisecond
)

// newBalanced begins at member 1.
func newBalanced(voters int, pick func() uint64) *balanced {
	b := &balanced{states: make([]simState, voters+1), pick: pick, behind: map[string]uint64{balancer: 1}}
	b.f = newFailover(0, []string{balancer}, b.say(balancer, 1))
	b.f.quiet = true
	return b
}

func (b *balanced) say(target string, id uint64) *answer {
	a := &answer{endpoint: target, cluster: 1, member: id, term: 1}
	for id := 1; id < len(b.states); id++ {
		a.members = append(a.members, member{uint64(id), []string{"http://inner-" + string(rune('0'+id))}})
	}
	return a
}

func (b *balanced) ask(target string) {
	if _, redial := addressOf(target); redial && b.behind[target] == 0 {
		b.behind[target] = b.pick()
		b.dials++
	}
	id := b.behind[target]
	if id != 0 && b.states[id] != silent && target != balancer {
		b.coming = append(b.coming, timedInput{b.now + hop, failoverInput{greeted: greeting{target, id}}})
	}
	end := timedInput{b.now + questionLimit, failoverInput{answer: &answer{endpoint: target, err: noAnswer}}}
	if id != 0 && b.states[id] == serving {
		end = timedInput{b.now + 2*hop, failoverInput{answer: b.say(target, id)}}
	} else if id != 0 && b.states[id] == slow {
		end = timedInput{b.now + 15*time.Second, failoverInput{answer: b.say(target, id)}}
	}
	b.coming = append(b.coming, end)
}

// run lets time pass after an input. It drives the machine as conns does.
func (b *balanced) run(t *testing.T, in failoverInput, d time.Duration) {
	t.Helper()
	for until := b.now + d; ; {
		act := b.f.step(b.now, in)
		if act.use != "" {
			b.behind[balancer] = b.behind[act.use]
			delete(b.behind, act.use)
			pending := func(c timedInput) bool { return c.in.answer != nil && c.in.answer.endpoint == balancer }
			if slices.ContainsFunc(b.coming, pending) {
				b.coming = slices.DeleteFunc(b.coming, pending)
				b.ask(balancer)
			}
		}
		delete(b.behind, act.drop)
		for _, target := range act.ask {
			b.ask(target)
		}
		if act.wake <= 0 {
			t.Fatalf("at %s: wakes after %s", b.now, act.wake)
		}
		slices.SortStableFunc(b.coming, func(x, y timedInput) int { return int(x.at - y.at) })
		next := timedInput{at: b.now + act.wake}
		arrives := len(b.coming) > 0 && b.coming[0].at <= next.at
		if arrives {
			next = b.coming[0]
		}
		if next.at > until {
			b.now = until
			return
		}
		if arrives {
			b.coming = b.coming[1:]
		}
		b.now, in = next.at, next.in
	}
}

// inOrder picks the given members, and then the last for ever.
func inOrder(ids ...uint64) func() uint64 {
	return func() uint64 {
		id := ids[0]
		if len(ids) > 1 {
			ids = ids[1:]
		}
		return id
	}
}

// A session of 6 s has 3.4 s left when it sends a renewal.
func TestRedialsFindASoundMemberInTime(t *testing.T) {
	for name, c := range map[string]struct {
		voters int
		lost   map[uint64]simState
		picks  []uint64
	}{
		"cut off":                  {3, map[uint64]simState{1: unable}, []uint64{1, 1, 1, 1, 1, 1, 1, 2}},
		"frozen":                   {3, map[uint64]simState{1: silent}, []uint64{1, 1, 1, 1, 1, 3}},
		"cut off with a neighbour": {5, map[uint64]simState{1: unable, 2: unable}, []uint64{2, 1, 2, 2, 4}},
	} {
		b := newBalanced(c.voters, inOrder(c.picks...))
		b.run(t, failoverInput{}, time.Second)
		for id, state := range c.lost {
			b.states[id] = state
		}
		b.run(t, failoverInput{late: true}, 3400*time.Millisecond-b.f.lateAfter())
		if b.states[b.behind[balancer]] != serving || b.f.doubt || b.f.current != balancer {
			t.Errorf("%s: uses member %d at %s; doubt %v", name, b.behind[balancer], b.f.current, b.f.doubt)
		}
	}
}

func TestRedialsEndAtAMajorityOrSlowDown(t *testing.T) {
	for name, c := range map[string]struct {
		picks       []uint64
		sessionless bool
		d           time.Duration
		most        int
	}{
		"an election":                     {[]uint64{1, 2, 3}, false, 15 * time.Second, 2},
		"a lone survivor":                 {[]uint64{1}, false, 10 * time.Minute, quickRedials + 65},
		"a lone survivor, and no session": {[]uint64{1}, true, 20 * time.Second, 5},
	} {
		b := newBalanced(3, inOrder(c.picks...))
		b.f.sessionless = c.sessionless
		b.states = []simState{unable, unable, unable, unable}
		b.run(t, failoverInput{late: true}, c.d)
		if b.dials == 0 || b.dials > c.most || len(b.behind) > quickRedials+6 {
			t.Errorf("%s: %d redials, of which %d are open", name, b.dials, len(b.behind)-1)
		}
	}
}

func TestOneSoundMemberBehindAnAddressIsEnough(t *testing.T) {
	for _, seed := range soak.Seeds(t, 300) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		next := uint64(0)
		b := newBalanced(3, func() uint64 { next++; return 1 + next%3 })
		for range 20 {
			for id := range b.states {
				b.states[id] = simState(rnd.IntN(3))
			}
			b.f.sessionless = rnd.IntN(2) == 0
			b.run(t, failoverInput{late: true}, time.Duration(rnd.IntN(8000))*time.Millisecond)
		}
		// A member serves only with a quorum.
		b.states = []simState{serving, serving, serving, serving}
		b.states[1+rnd.IntN(3)] = simState(rnd.IntN(3))
		for range 60 {
			b.run(t, failoverInput{late: true}, time.Second)
		}
		if id := b.behind[balancer]; b.states[id] != serving || b.f.doubt {
			t.Fatalf("seed %d: uses member %d in state %d; doubt %v", seed, id, b.states[id], b.f.doubt)
		}
	}
}

func TestWhichAddressesMayBeShared(t *testing.T) {
	own, other := member{1, []string{"a"}}, member{2, []string{"b"}}
	for name, c := range map[string]struct {
		a    answer
		want bool
	}{
		"the member's own":       {answer{endpoint: "a", members: []member{own, other}}, false},
		"one that nobody names":  {answer{endpoint: "lb", members: []member{own, other}}, true},
		"one that all advertise": {answer{endpoint: "a", members: []member{own, {2, []string{"a"}}}}, true},
		"of a lone member":       {answer{endpoint: "lb", members: []member{own}}, false},
		"beside a learner":       {answer{endpoint: "lb", members: []member{own}, learners: 1}, true},
		"of unknown members":     {answer{endpoint: "a", unlisted: true}, true},
	} {
		if c.a.member = 1; mayBeShared(&c.a) != c.want {
			t.Errorf("%s: want %v", name, c.want)
		}
	}
}

func TestStoreWithoutASessionStaysWithASlowMember(t *testing.T) {
	b := newBalanced(3, inOrder(2))
	b.f.sessionless = true
	b.states = []simState{slow, slow, slow, slow}
	for range 100 {
		b.f.lastSign = b.now // a call or an examination has been answered
		b.run(t, failoverInput{late: true}, 8*time.Second)
		if b.f.doubt || b.dials > 0 {
			t.Fatalf("after %s: doubt %v, %d redials", b.now, b.f.doubt, b.dials)
		}
	}
}

func TestStoreWithoutASessionLeavesAMemberThatCannotServe(t *testing.T) {
	for name, c := range map[string]struct {
		sign   failoverInput
		within time.Duration
	}{
		"silent":     {failoverInput{}, sessionlessSilence},
		"leaderless": {failoverInput{leaderless: true}, time.Second},
		"a learner":  {failoverInput{broken: balancer}, time.Second},
	} {
		b := newBalanced(3, inOrder(2))
		b.f.sessionless, b.states[1] = true, silent
		b.run(t, failoverInput{late: true}, 2*time.Second)
		if b.run(t, c.sign, c.within); b.behind[balancer] != 2 {
			t.Errorf("%s: still uses it after %s", name, b.now)
		}
	}
}

// Slow answers, as in an earlier election, make a Store more patient. The watchdog of muster run leaves
// it 3.1 s.
func TestRedialsAreInTimeAfterSlowAnswers(t *testing.T) {
	for state, picks := range map[simState][]uint64{unable: {1, 1, 1, 1, 1, 1, 1, 2}, silent: {1, 1, 1, 1, 1, 3}} {
		b := newBalanced(3, inOrder(picks...))
		b.run(t, failoverInput{renewed: 3 * time.Second}, time.Second)
		b.states[1] = state
		b.run(t, failoverInput{late: true}, 3100*time.Millisecond-b.f.lateAfter())
		if b.behind[balancer] == 1 {
			t.Errorf("state %d: still uses the lost member after %d redials", state, b.dials)
		}
	}
}

// A member that serves no renewals answers a question on a connection that has none.
func TestRedialsPreferAnotherMemberToTheDoubtedOne(t *testing.T) {
	b := newBalanced(3, inOrder(1, 2))
	b.run(t, failoverInput{}, time.Second)
	b.states[1] = silent
	b.run(t, failoverInput{late: true}, silence-time.Millisecond)
	b.states[1] = serving
	if b.run(t, failoverInput{}, time.Second); b.behind[balancer] != 2 {
		t.Errorf("uses member %d", b.behind[balancer])
	}
}

// The member's own host has taken the connection, so it is only slow to greet.
func TestRedialsAreFewWhileAnAdvertisedAddressIsReached(t *testing.T) {
	b := newBalanced(3, inOrder(1))
	b.states[1] = silent
	b.run(t, failoverInput{late: true}, askEvery+silence+hop)
	if b.run(t, failoverInput{reached: "http://inner-2"}, 2*time.Second); b.dials > 2 {
		t.Errorf("%d redials", b.dials)
	}
}
