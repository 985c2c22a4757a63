package consumer

import (
	"testing"

	"github.com/muster-io/muster/offsets"
)

func TestOffsetPassesMarkersOnlyBehindFinishedRecords(t *testing.T) {
	o := &delivery{ordered: offsets.None}
	want := func(next int64, dirty bool) {
		t.Helper()
		if o.next.Load() != next || o.dirty() != dirty {
			t.Fatalf("next is %d and dirty %v, want %d and %v", o.next.Load(), o.dirty(), next, dirty)
		}
	}
	o.passBatch(0, 2)
	want(2, true)
	held := new(ticket)
	o.begin(held, 2, 1, 10, 0)
	o.passBatch(0, 5)
	want(2, true)
	held.end(true)
	want(5, true)

	// The application's own commit stays until it finishes another record.
	o.ordered, o.committed.Offset = 5, 1
	o.passBatch(0, 7)
	want(7, false)
	held = new(ticket)
	o.begin(held, 7, 1, 10, 0)
	held.end(true)
	want(8, true)

	o.floor = 1
	o.moveTo(3)
	o.passBatch(0, 9)
	want(3, true)
}
