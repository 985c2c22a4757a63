package etcdclient

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/soak"
)

func newQuietWorld(seed uint64) *world {
	w := newWorld(seed, "http://a")
	w.f.quiet, w.f.rotation = true, w.rnd.IntN(100)
	return w
}

// renewLate lets a renewal go unanswered until the driver reports it.
func (w *world) renewLate(t *testing.T) {
	w.run(t, w.now+w.f.lateAfter())
	w.late = true
}

func TestQuietFailoverAsksSeldom(t *testing.T) {
	w := newQuietWorld(1)
	w.run(t, time.Hour)
	if n := len(w.questions); n == 0 || n > int(time.Hour/quietDelay) {
		t.Errorf("%d questions in an idle hour", n)
	}
}

// A session of 6 s has 3.4 s left when it sends a renewal.
func TestLateRenewalLeadsToAnotherMemberInTime(t *testing.T) {
	for _, seed := range soak.Seeds(t, 300) {
		for before, limit := range map[time.Duration]time.Duration{time.Millisecond: askEvery + silence, 1400 * time.Millisecond: 2700 * time.Millisecond} {
			w := newQuietWorld(seed)
			w.takes = func() time.Duration { return before }
			w.run(t, 35*time.Second+time.Duration(w.rnd.IntN(10000))*time.Millisecond)
			w.takes = nil
			lost, sent := w.member(w.f.current), w.now
			lost.state = silent
			w.renewLate(t)
			w.run(t, sent+limit)
			if w.f.current == lost.endpoint {
				t.Fatalf("seed %d, answers took %s: still uses the silent member after %s", seed, before, limit)
			}
		}
	}
}

func TestDoubtAsksTheOthersOneAfterAnother(t *testing.T) {
	firsts := map[string]bool{}
	for seed := range uint64(30) {
		w := newQuietWorld(seed)
		w.run(t, time.Second)
		for _, m := range w.members {
			m.state = silent
		}
		w.renewLate(t)
		w.run(t, w.now+silence+silence/2)
		if len(w.questions) != 2 {
			t.Fatalf("seed %d: at first it asks %v", seed, w.questions)
		}
		firsts[w.questions[1]] = true
		for w.now < 15*time.Second {
			w.renewLate(t)
		}
		slices.Sort(w.questions)
		if !slices.Equal(w.questions, w.f.targets) {
			t.Fatalf("seed %d: in an outage it asks %v", seed, w.questions)
		}
	}
	if len(firsts) < 2 {
		t.Errorf("all Stores begin with %v", firsts)
	}
}

func TestSpareConnectionsOutlastADoubt(t *testing.T) {
	w := newQuietWorld(1)
	w.broken = "http://a"
	w.run(t, 2*time.Second)
	if w.f.doubt || w.f.step(w.now, failoverInput{}).dropSpares {
		t.Errorf("doubt %v, or the connections are dropped at once", w.f.doubt)
	}
	if !w.f.step(w.now+keepSpares, failoverInput{}).dropSpares {
		t.Error("the connections are never dropped")
	}
}

func TestLoneMemberIsNotAskedBecauseItIsSlow(t *testing.T) {
	f := newFailover(0, []string{"a"}, &answer{endpoint: "a"})
	f.quiet = true
	for now := time.Second; now < quietDelay; now += time.Second {
		if act := f.step(now, failoverInput{late: true}); len(act.ask) > 0 {
			t.Fatalf("asked after %s", now)
		}
	}
}

func TestRoundTripIsNotTheDelayOfABusyMember(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		kernel  time.Duration
		answers []time.Duration
		want    time.Duration
	}{
		"busy":             {ms, []time.Duration{900 * ms, 900 * ms}, ms},
		"a little busy":    {ms, []time.Duration{250 * ms, 380 * ms, 300 * ms}, ms},
		"busy for a while": {ms, []time.Duration{300 * ms, 300 * ms, 2 * ms, 350 * ms}, 2 * ms},
		"behind a tunnel":  {ms, []time.Duration{260 * ms, 250 * ms}, 250 * ms},
		"by satellite":     {600 * ms, []time.Duration{610 * ms}, 600 * ms},
	} {
		var d distance
		d.kernel.Store(int64(c.kernel))
		for _, took := range c.answers {
			d.noteAnswer(took)
		}
		if got := d.roundTrip(); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestQuietDoubtAsksNoMoreThanAMajority(t *testing.T) {
	for _, size := range []int{3, 5} {
		first := &answer{endpoint: "1", member: 1}
		for id := 1; id <= size; id++ {
			first.members = append(first.members, member{uint64(id), []string{strconv.Itoa(id)}})
		}
		f := newFailover(0, []string{"1"}, first)
		f.quiet = true
		var asked []string
		for now := time.Second; now < questionLimit; now += prompt {
			for _, e := range f.step(now, failoverInput{late: true}).ask {
				asked = append(asked, e)
				f.step(now, failoverInput{reached: e})
			}
		}
		if len(asked) != size/2+1 {
			t.Errorf("of %d silent members it asks %v", size, asked)
		}
		if act := f.step(questionLimit, failoverInput{answer: &answer{endpoint: asked[1], err: noAnswer}}); len(act.ask) != 1 {
			t.Errorf("of %d members it asks %v after a failure", size, act.ask)
		}
	}
}

func TestAnsweredRenewalsExcuseALateQuestionForAWhile(t *testing.T) {
	for _, renewsOn := range []bool{true, false} {
		w := newQuietWorld(1)
		w.run(t, time.Second)
		w.member("http://a").state = silent
		w.renewLate(t)
		w.run(t, w.now+prompt)
		w.f.step(w.now, failoverInput{renewed: prompt})
		w.run(t, w.now+2*time.Second)
		if len(w.questions) != 1 || w.f.doubt {
			t.Fatalf("although the renewal was answered, it has asked %v; doubt %v", w.questions, w.f.doubt)
		}
		if renewsOn { // as a member does whose disk hangs
			w.f.step(w.now, failoverInput{renewed: time.Millisecond})
			w.run(t, w.now+vouchLimit)
		} else {
			w.renewLate(t)
			w.run(t, w.now+silence+prompt)
		}
		if w.turns != 1 {
			t.Errorf("renewals go on: %v; turned %d times", renewsOn, w.turns)
		}
	}
}
