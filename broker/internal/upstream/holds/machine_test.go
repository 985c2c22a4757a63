package holds

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/registry"
)

// calmWorld returns a world in which only the test acts, and the daemon that leads.
func calmWorld(t *testing.T) (*world, *daemon) {
	w := newWorld(t, 1, map[string]int{})
	return w, w.daemons[0]
}

// ask submits a request about one partition, and returns its error.
func (w *world) ask(kind Kind, sender Sender, p registry.TopicPartition) error {
	r := &Request{Kind: kind, Sender: sender, Offsets: []Offset{{TopicPartition: p}}, AsOf: w.now, done: make(chan struct{})}
	w.daemons[w.lead].submit(r, w.now)
	w.settle(6 * time.Second)
	return r.Wait(w.t.Context())
}

// wantHeld lets time pass, and checks whether Kafka then has the instance.
func (w *world) wantHeld(after time.Duration, want bool, when string) {
	w.t.Helper()
	w.settle(after)
	if held := w.kafka.member != ""; held != want {
		w.failf("%s: held is %v", when, held)
	}
}

var t0 = registry.TopicPartition{Topic: "t", Number: 0}

func TestReleaseAfterTheLastMember(t *testing.T) {
	w, _ := calmWorld(t)
	w.registered = true
	w.ask(Commit, Outsider, t0) // as the consumer of 0.8 commits
	w.wantHeld(time.Hour, true, "under an idle member")
	w.ask(Commit, Outsider, t0)
	w.registered = false
	w.wantHeld(memberGrace-5*time.Second, true, "while members restart")
	w.wantHeld(15*time.Second, false, "without members")
}

func TestGroupThatOnlyCommitsIsKeptFromAWaitingClient(t *testing.T) {
	w, _ := calmWorld(t)
	w.ask(Commit, Outsider, t0)
	w.settle(time.Minute)
	w.ask(Commit, Outsider, t0)
	w.kafka.strangerJoins(newerStranger)
	w.wantHeld(commitGrace-15*time.Second, true, "between two commits")
	w.wantHeld(30*time.Second, false, "after the last commit")
}

func TestSingleCommitBlocksNobodyForMinutes(t *testing.T) {
	w, _ := calmWorld(t)
	w.ask(Commit, Outsider, t0)
	w.kafka.strangerJoins(newerStranger)
	w.wantHeld(memberGrace+5*time.Second, false, "after a reset")
}

func TestShortSessionIsKeptAliveAndLapsesInTime(t *testing.T) {
	w, d := calmWorld(t)
	w.registered = true
	w.kafka.session = 3 * time.Second
	w.ask(Acquire, Member, t0)
	w.wantHeld(time.Minute, true, "under a member")
	if w.kafka.joins != 1 {
		t.Fatalf("the holder has had %d sessions", w.kafka.joins)
	}
	for d.busy {
		w.step(time.Millisecond)
	}
	for a := d.next(w.now); d.held(); a = d.next(w.now) {
		if d.busy {
			w.now = w.now.Add(a.limit)
			d.finish(a, result{err: errUnanswered}, w.now)
		}
		w.now = w.now.Add(tickInterval)
	}
	if !w.now.Before(w.kafka.expires) {
		t.Errorf("the hold lapses %v after the end of the session", w.now.Sub(w.kafka.expires))
	}
}

func TestCommitsThatAreTooLargeTogetherAreSentAlone(t *testing.T) {
	w, d := calmWorld(t)
	w.ask(Commit, Outsider, t0)
	for d.busy {
		w.step(time.Millisecond)
	}
	var commits []*Request
	for n := range int32(2) {
		commits = append(commits, &Request{Kind: Commit, Offsets: []Offset{{TopicPartition: registry.TopicPartition{Topic: "t", Number: n}}}, done: make(chan struct{})})
		d.submit(commits[n], w.now)
	}
	for a := d.next(w.now); d.busy; a = d.next(w.now) {
		var res result
		if len(a.offsets) > 1 {
			res.errs = map[registry.TopicPartition]error{t0: kerr.InvalidCommitOffsetSize, {Topic: "t", Number: 1}: kerr.InvalidCommitOffsetSize}
		}
		d.finish(a, res, w.now)
	}
	for _, r := range commits {
		if !r.ended || r.err != nil || r.Offsets[0].Err != nil {
			t.Errorf("commit: %+v", r)
		}
	}
}

func TestClientCountsAsWaitingWhileItRetries(t *testing.T) {
	w, d := calmWorld(t)
	w.kafka.strangerJoins(classicStranger)
	d.submit(&Request{Sender: Member, Client: "kcat", done: make(chan struct{})}, w.now)
	for _, want := range []int{1, 0} {
		w.settle(retryWithin)
		if len(d.waiting) != want {
			t.Errorf("waiting: %v, want %d", d.waiting, want)
		}
	}
}

func TestPartitionsOfAWaitingClientAreRefused(t *testing.T) {
	w, d := calmWorld(t)
	w.registered = true
	w.ask(Acquire, Member, t0)
	w.kafka.strangerJoins(newerStranger)
	w.kafka.sizes["t"]++
	if err := w.ask(Acquire, Member, registry.TopicPartition{Topic: "t", Number: 2}); err != ErrTaken || d.trouble(w.now) != errDenied {
		t.Errorf("the new partition: got %v, and the trouble %v", err, d.trouble(w.now))
	}
	w.lead = 1
	w.settle(time.Minute)
	if err := w.ask(Commit, Member, t0); err != nil || !w.kafka.exclusive(t0) {
		t.Errorf("an old partition after a take-over: got %v, and the instance has %v", err, w.kafka.owned)
	}
}

// A join that rested on the old look would take the successor's place without its topics.
func TestLookIsRepeatedAfterAStall(t *testing.T) {
	w, former := calmWorld(t)
	w.registered = true
	former.survey(kafkaMembers, w.now, w.now)
	a := former.next(w.now)
	seen := w.kafka.perform(a, w.now)
	w.lead, former.stalled = 1, w.now.Add(time.Hour)
	w.ask(Acquire, Member, t0)
	w.kafka.strangerJoins(newerStranger)
	w.settle(actionTimeout)
	former.finish(a, seen, w.now)
	if a := former.next(w.now); a.step != look || !a.confirm {
		t.Errorf("after the stall the action is %+v, want a look with a confirmation", a)
	}
}

func TestHoldLapsesBeforeKafkaEndsTheSession(t *testing.T) {
	w, d := calmWorld(t)
	w.registered = true
	w.ask(Acquire, Member, t0)
	for w.now.Before(w.kafka.expires.Add(-time.Second)) {
		w.now = w.now.Add(time.Second)
		if a := d.next(w.now); d.busy {
			d.finish(a, result{err: errUnanswered}, w.now)
		}
	}
	if d.held() || !d.taken {
		t.Errorf("held: %v, taken: %v", d.held(), d.taken)
	}
}

func TestTroubleEndsWithTheAttempts(t *testing.T) {
	w, d := calmWorld(t)
	d.survey(someMembers, w.now, w.now)
	for second := range 90 {
		w.now = w.now.Add(time.Second)
		if a := d.next(w.now); d.busy {
			d.finish(a, result{err: errUnanswered}, w.now)
		}
		if want := second >= 3 && second < 59; (d.trouble(w.now) != nil) != want {
			t.Fatalf("after %d s the trouble is %v", second, d.trouble(w.now))
		}
	}
}

func TestRefusalIsKeptBetweenTheAttemptsOfAClient(t *testing.T) {
	w, d := calmWorld(t)
	d.submit(&Request{Sender: Member, Client: "kcat", done: make(chan struct{})}, w.now)
	d.finish(d.next(w.now), result{}, w.now)
	d.finish(d.next(w.now), result{err: kerr.GroupAuthorizationFailed}, w.now)
	w.settle(retryWithin)
	if err := d.trouble(w.now); err != kerr.GroupAuthorizationFailed {
		t.Errorf("the trouble is %v", err)
	}
}

// A consumer that is no member has no name, and Kafka may let the daemon look at a group that it must not join.
func TestRefusalIsKeptBetweenTheCommitsOfAnOutsider(t *testing.T) {
	w, d := calmWorld(t)
	for tick := range 300 {
		if tick < 200 && tick%20 == 0 {
			d.submit(&Request{Kind: Commit, Offsets: []Offset{{TopicPartition: t0}}, done: make(chan struct{})}, w.now)
		}
		for a := d.next(w.now); d.busy; a = d.next(w.now) {
			var res result
			if a.step == join {
				res.err = kerr.GroupAuthorizationFailed
			}
			d.finish(a, res, w.now)
		}
		if err := d.trouble(w.now); tick < 200 && err != kerr.GroupAuthorizationFailed {
			t.Fatalf("after %d ticks the trouble is %v", tick, err)
		}
		w.now = w.now.Add(tickInterval)
	}
	w.settle(memberGrace)
	if err := d.trouble(w.now); err != nil {
		t.Errorf("after the last commit the trouble is still %v", err)
	}
}

// The holder dies, and the last member leaves before another daemon has taken over.
func TestSuccessorReleasesADesertedHold(t *testing.T) {
	w, former := awaitedWorld(t)
	w.settle(2 * heartbeatInterval)
	var known sightings
	known.inherited(Survey{Began: w.now, Sightings: map[string]Sighting{"g": {7, w.now}, "old": {7, w.now.Add(-time.Hour)}, "far": {8, w.now}}})
	w.lead, former.stalled = 1, w.now.Add(time.Hour)
	w.registered, w.reading = false, false
	w.settle(time.Second)
	leading := Survey{Began: w.now, Shards: map[int32]bool{7: true}}
	found := known.inherited(leading)
	leading.Sightings = found
	if again := known.inherited(leading); len(found) != 1 || len(again) != 0 {
		t.Fatalf("the successor inherits %v, and then %v", found, again)
	}
	w.daemons[1].inherit(found["g"].At, w.now)
	w.wantHeld(10*time.Second, false, "while a client waits")
}

func TestShardThatReturnsBetweenTwoSurveysIsInherited(t *testing.T) {
	var known sightings
	start := time.Now()
	survey := func(after time.Duration, seen map[string]Sighting) int {
		return len(known.inherited(Survey{Began: start.Add(after), Shards: map[int32]bool{7: true, 8: true}, Sightings: seen}))
	}
	known.abandon(7, start.Add(time.Millisecond)) // while the first survey is under way
	survey(0, nil)
	seen := map[string]Sighting{"returned": {7, start}, "stayed": {8, start}}
	if first, second := survey(time.Second, seen), survey(2*time.Second, seen); first != 1 || second != 0 {
		t.Errorf("inherited %d groups and then %d, want 1 and 0", first, second)
	}
}

// failTakeOver has a new coordinator fail at one step of a take-over. It returns how long that daemon lets its members read.
func failTakeOver(t *testing.T, failing step, err error, takes time.Duration) time.Duration {
	w, _ := calmWorld(t)
	w.registered = true
	w.ask(Acquire, Member, t0)
	d, began := w.daemons[1], w.now
	d.survey(kafkaMembers, w.now, w.now)
	for ; !d.mustStopMembers() && w.now.Sub(began) < time.Hour; w.now = w.now.Add(tickInterval) {
		switch a := d.next(w.now); a.step {
		case wait:
		case failing:
			w.now = w.now.Add(takes)
			d.finish(a, result{err: err}, w.now)
		default:
			d.finish(a, w.kafka.perform(a, w.now), w.now)
		}
	}
	stoppedAfter := w.now.Sub(began)
	for !d.held() {
		if w.now = w.now.Add(tickInterval); d.mustStopMembers() != (d.member == "") {
			t.Fatalf("the member in Kafka is %q, and the members here must stop: %v", d.member, d.mustStopMembers())
		}
		if a := d.next(w.now); d.busy {
			d.finish(a, w.kafka.perform(a, w.now), w.now)
		}
	}
	return stoppedAfter
}

func TestRefusedTakeOverStopsTheMembersAtOnce(t *testing.T) {
	for _, failing := range []step{look, join} {
		for _, err := range []error{kerr.TopicAuthorizationFailed, kerr.GroupAuthorizationFailed, kerr.GroupMaxSizeReached, errNoSession} {
			if after := failTakeOver(t, failing, err, 0); after > time.Second {
				t.Errorf("step %d fails with %v, and the members stop after %v", failing, err, after)
			}
		}
	}
}

func TestTakeOverThatKeepsFailingStopsTheMembersBeforeTheHoldLapses(t *testing.T) {
	for _, failing := range []step{look, join} {
		for err, takes := range map[error]time.Duration{kerr.CoordinatorNotAvailable: 0, errUnanswered: actionTimeout, kerr.GroupIDNotFound: 0} {
			if after := failTakeOver(t, failing, err, takes); after < 5*time.Second || after > 15*time.Second {
				t.Errorf("step %d fails with %v, and the members stop after %v", failing, err, after)
			}
		}
	}
}

func TestRefusalStopsNoMembersThatUseOnlyTheRegistry(t *testing.T) {
	w, d := calmWorld(t)
	d.survey(someMembers, w.now, w.now)
	d.finish(d.next(w.now), result{err: kerr.GroupAuthorizationFailed}, w.now)
	if d.mustStopMembers() {
		t.Error("the members must stop")
	}
}

func TestTakeOverOfAHiddenGroupClaimsTheTopicsOfTheMembers(t *testing.T) {
	w, _ := calmWorld(t)
	w.registered = true
	w.ask(Acquire, Member, t0)
	w.kafka.strangerJoins(newerStranger)
	w.kafka.hidesView, w.lead = true, 1
	w.settle(2 * sessionTimeout)
	if err := w.ask(Acquire, Member, t0); err != nil || !w.kafka.exclusive(t0) || w.daemons[1].mustStopMembers() {
		t.Errorf("got %v, and the instance has %v", err, w.kafka.owned)
	}
	if err := w.ask(Acquire, Member, registry.TopicPartition{Topic: "u", Number: 0}); err != ErrTaken {
		t.Errorf("a topic of the waiting client: got %v", err)
	}
}
