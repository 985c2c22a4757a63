package groups

import (
	"context"
	"testing"
	"time"

	"github.com/muster-io/muster/offsets/groupapi"
)

// FetchPending passes on the pending offsets of a client that knows any.
func (b withoutKafka) FetchPending(ctx context.Context, groups ...string) (map[string]map[groupapi.Partition]groupapi.Offset, map[string]groupapi.Pending, error) {
	return fetchPending(ctx, b.localBrokers, groups...)
}

// TroughsRise reports whether the rule for single partitions holds, and not only that for the group's sum.
func (f *Facts) TroughsRise() bool { return f.troughsRise }

func TestTheAgeOfARecordIsACloseLowerBound(t *testing.T) {
	var a arrivals
	age := func(now, end, lag int64) (seconds int64, atLeast bool) {
		a.step(time.Unix(now, 0), end-lag, end)
		since, atLeast := a.oldest()
		if since.IsZero() {
			return 0, atLeast
		}
		return now - since.Unix(), atLeast
	}
	// A record arrives each second, so the lag is the true age. The group reads half, and then catches up.
	for now := int64(0); now <= 9000; now += 15 {
		lag := min(now/2, 9000-now)
		if got, atLeast := age(now, now, lag); got > lag || got < lag*8/10-15 || atLeast {
			t.Fatalf("at %d s the age is %d s (at least: %t), want nearly %d", now, got, atLeast, lag)
		}
		if n := cap(a.sightings); n > maxSightings || lag == 0 && n > 0 {
			t.Fatalf("room for %d sightings at a lag of %d", n, lag)
		}
	}
	age(10_000, 9001, 1)
	a.lose()
	if got, atLeast := age(10_200, 9001, 1); got != 200 || atLeast {
		t.Errorf("%d s (at least: %t) after a time in which the lag was unknown, want 200", got, atLeast)
	}
	a.lose()
	if got, atLeast := age(10_300, 9100, 50); got != 0 || !atLeast {
		t.Errorf("%d s (at least: %t) for a record that arrived unseen", got, atLeast)
	}
	if _, atLeast := age(10_303, 9200, 100); atLeast {
		t.Error("a record that was seen to arrive has waited only at least so long")
	}
	if _, atLeast := age(10_306, 9200, 101); !atLeast {
		t.Error("the age of a record is exact after a reset to it")
	}
	if got, atLeast := age(10_400, 5, 5); got != 0 || !atLeast {
		t.Errorf("%d s (at least: %t) in a topic that was created again", got, atLeast)
	}
}

func TestTheHistoryOfLagIsBounded(t *testing.T) {
	f := &flow{produce: 2, consume: 1}
	g := newFlows(3, f)
	g.run(7200)
	history := g.progress.history
	if span := g.now().Sub(history[0].Time); len(history) > maxLagPoints || span < historySpan || span > historySpan*11/10 || *history[len(history)-1].Lag != 7200 {
		t.Fatalf("%d points over %s: %v", len(history), span, history)
	}
	f.down = true
	g.run(60)
	if last := g.progress.history[len(g.progress.history)-1]; last.Lag != nil || *history[len(history)-1].Lag != 7200 {
		t.Errorf("an unknown lag is in the history as %v, or has changed an earlier history", last)
	}
}

func TestQuietLagDoesNotChangeTheFacts(t *testing.T) {
	g := newFlows(3, &flow{end: 100, unowned: true})
	before := *g.run(300).OldestUnread
	if after := *g.run(3600).OldestUnread; after != before || !after.AtLeast || len(g.progress.history) != 1 {
		t.Errorf("%+v, and then %+v; history %v", before, after, g.progress.history)
	}
}

func TestATransactionInTheLogEndsARise(t *testing.T) {
	f := &flow{produce: 10, consume: 1000}
	g := newFlows(3, f)
	g.run(60)
	for range 10 { // each transaction is longer than the last, and leaves a larger lag
		f.consume, f.heldAt, f.heldFor = 0, g.second, 3600
		g.run(g.second/4, func() {
			if g.facts.TroughsRise() {
				t.Fatalf("second %d: %+v", g.second, g.facts.Slowest)
			}
		})
		f.consume, f.heldFor = 100, 0
		g.run(3)
	}
}

// A reserved partition keeps its troughs, but does not count, so there is none to compare it with.
func TestTheOnlySlowPartitionMayBeReserved(t *testing.T) {
	f := &flow{produce: 100, consume: 40}
	g := newFlows(1, f)
	g.run(300)
	f.standing = StandingReserved
	if s := g.run(1).Slowest; s == nil || s.Cause != SlowGroup {
		t.Errorf("the slowest is %+v", s)
	}
}
