package holds

import (
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/registry"
)

// awaitedWorld returns a calm world in which a member reads, and a classic client has just joined at Kafka.
func awaitedWorld(t *testing.T) (*world, *daemon) {
	w, d := calmWorld(t)
	w.registered = true
	w.settle(time.Second)
	w.wantServed(Acquire, t0, "without a client of Kafka")
	w.kafka.strangerJoins(classicStranger)
	return w, d
}

func (w *world) wantServed(kind Kind, p registry.TopicPartition, when string) {
	w.t.Helper()
	if err := w.ask(kind, Member, p); err != nil || !w.kafka.exclusive(p) {
		w.failf("%s: got %v, and the instance has %v", when, err, w.kafka.owned)
	}
}

func TestHoldGrowsWhileAClassicClientWaits(t *testing.T) {
	w, _ := awaitedWorld(t)
	w.settle(2 * heartbeatInterval)
	w.kafka.sizes["t"]++
	w.wantServed(Acquire, registry.TopicPartition{Topic: "t", Number: 2}, "a new partition")
	w.wantServed(Acquire, registry.TopicPartition{Topic: "u", Number: 0}, "a new topic")
}

func TestCommitsGoOnWhileKafkaWaitsForADeadClient(t *testing.T) {
	w, d := awaitedWorld(t)
	w.kafka.silentUntil = w.now.Add(5 * time.Minute)
	for w.now.Before(w.kafka.silentUntil.Add(10 * time.Second)) {
		w.wantServed(Commit, t0, "during the rebalance")
	}
	if w.kafka.joins != 1 || w.kafka.rebalancing || w.kafka.syncing || d.trouble(w.now) != nil {
		w.failf("after the rebalance Kafka has %+v, and the trouble is %v", w.kafka, d.trouble(w.now))
	}
}

func TestReleaseDoesNotWaitForARebalance(t *testing.T) {
	w, _ := awaitedWorld(t)
	w.kafka.silentUntil = w.now.Add(time.Hour)
	w.settle(2 * heartbeatInterval)
	w.registered, w.reading = false, false
	w.wantHeld(8*time.Second, false, "without members")
}

// DescribeGroups has no subscription during a rebalance.
func TestSuccessorHoldsAGroupThatRebalances(t *testing.T) {
	w, former := awaitedWorld(t)
	w.lead, former.stalled = 1, w.now.Add(time.Hour)
	w.settle(5 * time.Second)
	w.wantServed(Commit, t0, "after the take-over")
}

func TestHolderLeavesAGroupThatItDoesNotLead(t *testing.T) {
	w, d := calmWorld(t)
	d.survey(kafkaMembers, w.now, w.now)
	look := d.next(w.now)
	d.finish(look, w.kafka.perform(look, w.now), w.now)
	w.kafka.strangerJoins(classicStranger)
	join := d.next(w.now)
	d.finish(join, w.kafka.perform(join, w.now), w.now)
	if a := d.next(w.now); a.step != leave || d.held() || !d.taken {
		t.Errorf("the next action is %+v; held: %v, taken: %v", a, d.held(), d.taken)
	}
}

func TestAssignorsAreOfferedAgainToANewCoordinator(t *testing.T) {
	w, d := calmWorld(t)
	w.registered = true
	w.ask(Acquire, Member, t0)
	for _, name := range []string{"custom", "custom", "range", "stream", ""} {
		d.offer(name)
	}
	want := append(standardAssignors(), "custom")
	for _, when := range []string{"after a survey", "after a move"} {
		w.settle(4 * heartbeatInterval)
		if !slices.Equal(w.kafka.offered, want) {
			t.Fatalf("%s the holder offers %v", when, w.kafka.offered)
		}
		for !d.busy {
			w.step(100 * time.Millisecond)
		}
		w.kafka.offered, d.flight.result = nil, &result{err: kerr.NotCoordinator}
	}
}

// Clients of both protocols wait. The newer one leaves, and Kafka makes the classic one the leader.
func TestHolderLeadsAgainAfterAConversion(t *testing.T) {
	w, _ := awaitedWorld(t)
	w.settle(2 * heartbeatInterval)
	w.kafka.stranger = newerStranger
	w.settle(2 * heartbeatInterval)
	w.kafka.strangerLeaves()
	w.kafka.strangerJoins(classicStranger)
	w.kafka.strangerLeads, w.kafka.downgraded = true, true
	w.settle(2 * heartbeatInterval)
	w.wantServed(Acquire, t0, "in the classic group")
}
