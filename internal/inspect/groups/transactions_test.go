package groups

import (
	"context"
	"testing"
	"time"

	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// hold gives a row the transaction of its flow.
func (g *flows) hold(r *Row, f *flow) {
	if f.heldFor == 0 {
		return
	}
	age := time.Duration((g.second-f.heldAt)%f.heldFor) * time.Second
	r.setWait(groupapi.Ends{}, &groupapi.OpenTransaction{ProducerID: 7, ID: "bank", TimeoutMs: 600_000, Since: g.now().Add(-age), Age: age})
	r.drained = !f.pending && !f.unowned
	if r.Transaction != nil {
		r.Transaction.Pending = f.pending
	}
}

func TestOpenTransactionReplacesAStall(t *testing.T) {
	for pending, has := range map[bool]string{false: "uncommitted records in", true: "pending offsets for"} {
		f := &flow{produce: 10, consume: 100, pending: pending}
		g := newFlows(1, f)
		g.expect(t, 20, "caught up")
		began := g.now()
		f.consume, f.heldAt, f.heldFor = 0, g.second, 600
		g.run(29, func() {
			if len(g.facts.Troubles) > 0 {
				t.Fatalf("second %d: %v", g.second, g.facts.Troubles)
			}
		})
		for range 200 {
			g.expect(t, 1, "standing still transaction")
		}
		want := `producer "bank" has ` + has + ` t:0; restart that producer, or wait for its timeout of 10m0s`
		if got := g.facts.Troubles[0]; got.Why != want || !got.Since.Equal(began) {
			t.Errorf("%+v, want %s since %v", got, want, began)
		}
		// The member gets its full time afterwards.
		f.heldFor = 0
		g.expect(t, 25, "standing still")
		g.expect(t, 10, "standing still stalled")
	}
}

func TestTransactionsThatKeepAbortingAreAStall(t *testing.T) {
	g := newFlows(1, &flow{produce: 10, pending: true, heldFor: 10})
	g.run(300)
	for range 30 {
		g.expect(t, 1, "standing still stalled")
	}
}

func TestTransactionHidesNoStallOfAnotherPartition(t *testing.T) {
	g := newFlows(1, &flow{produce: 10, heldFor: 600}, &flow{produce: 10})
	g.expect(t, 100, "standing still stalled transaction")
	if s := g.facts.Stalls; len(s) != 1 || s[0].Partition != 1 {
		t.Errorf("stalls %v, want only that of partition 1", s)
	}
}

func TestStoppedGroupWaitsOnlyForPendingOffsets(t *testing.T) {
	newFlows(1, &flow{unowned: true, heldFor: 600}).expect(t, 100, "caught up")
	newFlows(1, &flow{unowned: true, heldFor: 600, pending: true}).expect(t, 100, "caught up transaction")
}

// commitsAfter has an offset that has been pending for 100 s in each partition, and a commit so many
// seconds after it.
type commitsAfter struct {
	Topic
	seconds []int32
}

func (c commitsAfter) FetchPending(context.Context, ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, map[string]groupapi.Pending, error) {
	found, pending := map[registry.TopicPartition]groupapi.Offset{}, groupapi.Pending{}
	for _, s := range c.seconds {
		p := registry.TopicPartition{Number: s}
		found[p], pending[p] = groupapi.Offset{At: new(time.Unix(int64(s), 0))}, &groupapi.OpenTransaction{Since: time.Unix(0, 0), Age: 100 * time.Second}
	}
	return map[string]map[registry.TopicPartition]groupapi.Offset{"g": found}, map[string]groupapi.Pending{"g": pending}, nil
}

func TestOwnerThatCommitsDoesNotWait(t *testing.T) {
	_, pending, _ := fetchPending(t.Context(), commitsAfter{seconds: []int32{-1, 60, 90}})
	if got := pending["g"]; len(got) != 2 || got[registry.TopicPartition{Number: 90}] != nil {
		t.Errorf("%v, want all but the partition with a commit 10 s ago", got)
	}
}
