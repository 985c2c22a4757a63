package groups

import (
	"testing"
	"time"

	"github.com/muster-io/muster/offsets/groupapi"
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
		want := `producer "bank" has ` + has + ` t/0; restart that producer, or wait for its timeout of 10m0s`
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
