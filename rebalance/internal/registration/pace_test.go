package registration

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestWhoWaitsAfterAReadOfOneSecond(t *testing.T) {
	for name, c := range map[string]struct {
		window time.Duration
		answer Answer
		want   State
	}{
		"a newcomer":                  {want: AwaitingTurn},
		"a newcomer with a window":    {window: time.Minute, want: AwaitingTurn},
		"a distant member":            {answer: Answer{RoundTrip: time.Second - promptDelay/2}, want: OpeningView},
		"a successor":                 {answer: Answer{Key: foreignKey("1")}, want: OpeningView},
		"a successor that is early":   {window: time.Minute, answer: Answer{Key: foreignKey("")}, want: OpeningView},
		"a member whose id is in use": {answer: Answer{Key: foreignKey("")}, want: AwaitingTurn},
	} {
		d := newDriver(t, Config{RestartWindow: c.window})
		d.answer(time.Second, c.answer)
		if d.State() != c.want {
			t.Errorf("%s is %s, want %s", name, d.State(), c.want)
		}
	}
}

func TestReturnTimesTheReadAfterTheOutage(t *testing.T) {
	d := newDriver(t, Config{RestartWindow: time.Minute})
	d.settle()
	d.step(SessionEnded{})
	own := Answer{Key: d.view.Key}
	d.answer(15*time.Second, own)
	d.check(d.request != nil && d.request.Call == Probe, "the second read follows at once")
	d.answer(time.Second, own)
	d.check(d.request == nil && d.suspended, "a member is not its own successor, and waits")
	d.wake()
	d.answer(time.Millisecond, own)
	d.check(d.State() == RevokingFormer, "the first write follows a prompt read")
}

func TestEtcdThatStaysSlowAdmitsInTheEnd(t *testing.T) {
	d := newDriver(t, Config{})
	for d.State() == AwaitingTurn && d.wake() {
		d.answer(2*time.Second, Answer{})
		d.check(d.clock < time.Hour, "the wait ends")
	}
	d.check(d.clock > time.Minute, "no fixed limit lets the crowd in")
}

func TestStopEndsTheWaitAtOnce(t *testing.T) {
	d := newDriver(t, Config{})
	d.answer(time.Second, Answer{})
	d.step(Stop{})
	d.check(d.Done() && d.Err() == nil, "the member has left")
}

func TestGroupsSpreadAndTheirMembersMeet(t *testing.T) {
	const groups, members = 200, 30
	var quarters [4]int
	moments, start := 0, time.Unix(1e9, 0)
	for g := range groups {
		cfg, chosen := Config{Group: fmt.Sprint("g", g)}, map[time.Duration]bool{}
		quarters[4*(cfg.untilTurn(start, time.Hour, 0)-1)/maxTurnWait]++
		for i := range time.Duration(members) {
			delay := 500*time.Millisecond + i*17*time.Millisecond
			chosen[delay+cfg.untilTurn(start.Add(delay), delay, 0)] = true
		}
		moments += len(chosen)
	}
	if moments > 3*groups || min(quarters[0], quarters[1], quarters[2], quarters[3]) < groups/6 {
		t.Errorf("%d groups read again at %d moments; by quarters of the longest wait, they are %v", groups, moments, quarters)
	}
}

func TestOnlyAnEtcdThatStaysVerySlowIsAskedMoreSeldom(t *testing.T) {
	for _, c := range []struct{ delay, waited, reach time.Duration }{
		{5 * time.Second, 15 * time.Second, maxTurnWait},
		{5 * time.Second, time.Minute, 30 * time.Second},
		{20 * time.Second, time.Hour, maxCrowdedWait},
		{time.Second, time.Hour, maxTurnWait},
	} {
		var longest time.Duration
		for g := range 100 {
			longest = max(longest, Config{Group: fmt.Sprint("g", g)}.untilTurn(time.Unix(1e9, 0), c.delay, c.waited))
		}
		if longest > c.reach || longest < c.reach*9/10 {
			t.Errorf("after %s, a read of %s is repeated within %s, want %s", c.waited, c.delay, longest, c.reach)
		}
	}
}

func TestConsumerNeedsAPrompterEtcdThanAWorker(t *testing.T) {
	for consumer, want := range map[bool]State{false: OpeningView, true: AwaitingTurn} {
		d := newDriver(t, Config{Consumer: consumer})
		d.answer(150*time.Millisecond, Answer{})
		if d.State() != want {
			t.Errorf("consumer %t: the member is %s, want %s", consumer, d.State(), want)
		}
	}
}

func TestLastConsumersOfACrowdReadAgainSoon(t *testing.T) {
	for _, c := range []struct{ delay, waited, reach time.Duration }{
		{250 * time.Millisecond, 30 * time.Second, 4 * time.Second},
		{5 * time.Second, 30 * time.Second, 20 * time.Second},
	} {
		for g := range 100 {
			cfg := Config{Group: fmt.Sprint("g", g), Consumer: true}
			if wait := cfg.untilTurn(time.Unix(1e9, 0), c.delay, c.waited); wait > c.reach {
				t.Fatalf("after %s, a read of %s is repeated after %s, want at most %s", c.waited, c.delay, wait, c.reach)
			}
		}
	}
}

func TestSlowReadLeadsThroughTheQueue(t *testing.T) {
	d := newDriver(t, Config{})
	d.hasQueue = true
	d.answer(time.Second, Answer{})
	d.check(d.request.Call == Queue, "the member asks for a turn at once")
	logs := strings.Count(strings.Join(d.trace, ""), "registration.Log")
	d.wake()
	d.check(d.clock == time.Second+time.Minute && strings.Count(strings.Join(d.trace, ""), "registration.Log") == logs+1, "a long wait is logged")
	var calls []Call
	for d.answer(time.Second, Answer{}); d.hasTurn; d.answer(time.Second, Answer{NoCutover: true}) {
		calls = append(calls, d.request.Call)
	}
	d.check(slices.Equal(calls, []Call{OpenView, OpenSession, Register}) && d.State() == Registered, "the turn has no further probe, however slow etcd is")
}

func TestSuccessorDoesNotQueue(t *testing.T) {
	d := newDriver(t, Config{})
	d.hasQueue = true
	d.answer(time.Second, Answer{Key: foreignKey("1")})
	d.check(d.request.Call == OpenView, "the successor goes on")
}
