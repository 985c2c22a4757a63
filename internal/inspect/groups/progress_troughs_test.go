package groups

import (
	"context"
	"testing"

	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// FetchPending passes on the pending offsets of a client that knows any.
func (b withoutKafka) FetchPending(ctx context.Context, groups ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, map[string]groupapi.Pending, error) {
	return fetchPending(ctx, b.localBrokers, groups...)
}

// TroughsRise reports whether the rule for single partitions holds, and not only that for the group's sum.
func (f *Facts) TroughsRise() bool { return f.troughsRise }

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
