package demo

import (
	"slices"
	"testing"
	"time"
)

func TestLedger(t *testing.T) {
	var l ledger
	now := time.Unix(1000, 0)
	add := func(member string, e event, offsets ...int64) {
		if e != eventHandled {
			offsets = []int64{0}
		}
		for _, offset := range offsets {
			now = now.Add(7 * time.Millisecond)
			l.add(report{Group: "g", Member: member, Time: now, Event: e, Offset: offset})
		}
	}
	l.mark("g", 1)
	add(nodeA, eventBegan)
	add(nodeA, eventHandled, 40, 41, 42)
	if got := l.outcome("g").tally(); got != (tally{moved: 1}) {
		t.Errorf("the first owner, starting within the log: %+v", got)
	}

	l.mark("g", 1)
	add(nodeA, eventStopped)
	add(nodeB, eventBegan)
	add(nodeA, eventStopped)
	add(nodeB, eventHandled, 41, 42)
	if l.outcome("g")[0].flowing {
		t.Error("records flow while the owner may still repeat some")
	}
	add(nodeB, eventHandled, 45)
	o := l.outcome("g")
	if p := o[0]; !p.flowing || p.first != 41 || !slices.Equal(p.repeated, []int64{41, 42}) || !slices.Equal(p.skipped, []int64{43, 44}) {
		t.Errorf("%+v", p)
	}
	if got, want := o.table(), "partition  owner             paused\n0          node-a -> node-b  7 ms"; got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}

	l.mark("g", 1)
	if got := l.outcome("g").tally(); got != (tally{}) {
		t.Errorf("after a mark: %+v", got)
	}
}
