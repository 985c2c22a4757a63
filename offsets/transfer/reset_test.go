package transfer_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

func (w *world) plan(r transfer.Reset) *transfer.Plan {
	w.t.Helper()
	r.Group = "g"
	plan, bad, err := w.PlanReset(w.t.Context(), r, w.logs)
	if err != nil || len(bad) > 0 {
		w.t.Fatal(err, bad)
	}
	return plan
}

// told is what a plan does: partition, offset before and after, how, outcome.
func told(plan *transfer.Plan) string {
	var list []string
	for _, r := range plan.Rows {
		how := string(r.How)
		if r.Outcome != nil {
			how = string(*r.Outcome)
		}
		after := show(r.Registry.After)
		if !r.Registry.Write {
			after = "left"
		}
		list = append(list, fmt.Sprintf("%s/%d %s>%s %s", r.Topic, r.Partition, show(r.Registry.Before), after, how))
	}
	return strings.Join(list, ", ")
}

func (w *world) execute(plan *transfer.Plan, wait time.Duration) error {
	return w.Execute(w.t.Context(), plan, transfer.Execution{By: "me@here", Now: time.UnixMilli(1796009631365), Wait: wait})
}

func TestAims(t *testing.T) {
	w := newWorld(t)
	w.commit("g", partition(1, 0), "10")
	w.commit("g", partition(2, 1), "0")
	w.logs = logs{"orders/0": {5, 100, 40}, "orders/1": {0, 20, -1}, "orders/2": {0, 7, 7}}
	at := time.UnixMilli(1)
	fromFile, chosen := transfer.FromLines("g", lines(t, "/consumers/g/offsets/orders/0:50\n/consumers/other/offsets/orders/1:9\n"))
	for name, c := range map[string]struct {
		r    transfer.Reset
		want string
	}{
		"earliest": {transfer.Reset{Aim: transfer.ToEarliest}, "orders/0 10>5 write, orders/1 0>0 write, orders/2 ->0 write"},
		"latest":   {transfer.Reset{Aim: transfer.ToLatest}, "orders/0 10>100 write, orders/1 0>20 write, orders/2 ->7 write"},
		"offset":   {transfer.Reset{Aim: transfer.ToOffset(20)}, "orders/0 10>20 write, orders/1 0>20 write, orders/2 ->left refused"},
		"clamped":  {transfer.Reset{Aim: transfer.ToOffset(3), Clamp: true}, "orders/0 10>5 write, orders/1 0>3 write, orders/2 ->3 write"},
		"time":     {transfer.Reset{Aim: transfer.ToTime, Time: &at}, "orders/0 10>40 write, orders/1 0>20 write, orders/2 ->7 write"},
		"shift":    {transfer.Reset{Aim: transfer.ShiftBy(-5)}, "orders/0 10>5 write, orders/1 0>left refused, orders/2 ->left refused"},
		"far":      {transfer.Reset{Aim: transfer.ShiftBy(1<<63 - 1), Clamp: true}, "orders/0 10>100 write, orders/1 0>20 write, orders/2 ->left refused"},
		"file":     {transfer.Reset{Aim: fromFile, Only: chosen}, "orders/0 10>50 write"},
		"some":     {transfer.Reset{Aim: transfer.ToLatest, Only: []transfer.Selection{{Topic: "orders", Numbers: []int32{2, 0, 2}}}}, "orders/0 10>100 write, orders/2 ->7 write"},
	} {
		before := w.st.Revision()
		plan := w.plan(c.r)
		if got := told(plan); got != c.want {
			t.Errorf("%s: %s\nwant %s", name, got, c.want)
		}
		if plan.Refused() > 0 {
			if err := w.execute(plan, time.Minute); !errors.Is(err, transfer.ErrRefused) {
				t.Errorf("%s: done with a refused row: %v", name, err)
			}
		}
		if w.st.Revision() != before {
			t.Errorf("%s: something was written", name)
		}
	}
	delete(w.logs, "orders/1")
	if got := told(w.plan(transfer.Reset{Aim: transfer.ToLatest})); !strings.Contains(got, "orders/1 0>left refused") {
		t.Errorf("a log that nobody tells of: %s", got)
	}
	for _, sel := range []transfer.Selection{{Topic: "nosuch"}, {Topic: "orders", Numbers: []int32{3}}} {
		if _, _, err := w.PlanReset(t.Context(), transfer.Reset{Group: "g", Aim: transfer.ToLatest, Only: []transfer.Selection{sel}}, w.logs); !errors.Is(err, transfer.ErrRefused) {
			t.Errorf("%v: %v", sel, err)
		}
	}
}

// What was there is kept, comes back, "none" included, and the undo can be undone.
func TestUndo(t *testing.T) {
	w := newWorld(t)
	w.commit("g", partition(1, 0), "10")
	w.commit("g", registry.Partition{Topic: "gone", Home: 3}, "4")
	w.logs = logs{"orders/0": {5, 100}, "orders/1": {0, 20}, "orders/2": {0, 7}}
	if _, _, err := w.PlanUndo(t.Context(), "g", w.logs, transfer.UseAsGiven); !errors.Is(err, transfer.ErrNotFound) || !strings.HasSuffix(err.Error(), "group g: no reset is recorded") {
		t.Errorf("there was no reset: %v", err)
	}
	plan := w.plan(transfer.Reset{Aim: transfer.ToLatest})
	if err := w.execute(plan, time.Minute); err != nil || w.orders("g") != "100 20 7" {
		t.Fatalf("%v: %s, %s", err, w.orders("g"), told(plan))
	}
	if want := "gone/0 4>left left, orders/0 10>100 written, orders/1 ->20 written, orders/2 ->7 written"; told(plan) != want {
		t.Errorf("%s\nwant %s", told(plan), want)
	}
	for _, want := range []string{"10 none none", "100 20 7", "10 none none"} {
		plan, last, err := w.PlanUndo(t.Context(), "g", w.logs, transfer.UseAsGiven)
		if err != nil || last.By != "me@here" {
			t.Fatal(err, last)
		}
		if err := w.execute(plan, time.Minute); err != nil || w.orders("g") != want {
			t.Errorf("%v: %s, want %s", err, w.orders("g"), want)
		}
	}
}

// Somebody who is in no group commits between plan and deed.
func TestResetSeesLaterCommits(t *testing.T) {
	w := newWorld(t)
	w.commit("g", partition(1, 0), "10")
	w.logs = logs{"orders/0": {5, 100}, "orders/1": {0, 20}, "orders/2": {0, 7}}
	plan := w.plan(transfer.Reset{Aim: transfer.ToLatest})
	w.commit("g", partition(1, 0), "11")
	if err := w.execute(plan, time.Minute); !errors.Is(err, transfer.ErrUnfinished) || w.orders("g") != "11 20 7" {
		t.Errorf("%v: %s, %s", err, w.orders("g"), told(plan))
	}
}

// The last commit of an owner who has given its partition up since is replaced.
func TestResetReplacesTheLastCommitOfAnOwner(t *testing.T) {
	w := newWorld(t)
	w.commit("g", partition(1, 0), "10")
	w.join("g", "c1")
	w.logs = logs{"orders/0": {5, 100}, "orders/1": {0, 20}, "orders/2": {0, 7}}
	plan := w.plan(transfer.Reset{Aim: transfer.ToLatest})
	w.commit("g", partition(1, 0), "11")
	if err := w.execute(plan, time.Minute); err != nil || w.orders("g") != "100 20 7" {
		t.Errorf("%v: %s, %s", err, w.orders("g"), told(plan))
	}
}

// Owners are asked, and who does not answer is named; its request is withdrawn.
func TestResetAsksOwners(t *testing.T) { bubble.Test(t, resetAsksOwners) }

func resetAsksOwners(t *testing.T) {
	w := newWorld(t)
	paths := root.Group("g")
	w.commit("g", partition(1, 0), "10")
	w.join("g", "c1")
	w.join("g", "c2")
	w.logs = logs{"orders/0": {5, 100}, "orders/1": {0, 20}, "orders/2": {0, 7}}
	w.putUnder(paths.Owner(partition(1, 0)), "c1-0", w.lease())
	w.putUnder(paths.Owner(partition(2, 1)), "c2-0", w.lease())
	plan := w.plan(transfer.Reset{Aim: transfer.ToEarliest})
	if want := "orders/0 10>5 ask, orders/1 ->0 ask, orders/2 ->0 write"; told(plan) != want {
		t.Fatalf("%s\nwant %s", told(plan), want)
	}
	// Meanwhile the third gets an owner too, who obeys as the first does.
	w.putUnder(paths.Owner(partition(1, 2)), "c1-1", w.lease())
	obeyed := make(chan string, 2)
	for _, p := range []registry.Partition{partition(1, 0), partition(1, 2)} {
		go func() {
			key := paths.Reset(p)
			for res := range w.st.WatchKey(t.Context(), key, 1) {
				for _, e := range res.Events {
					if e.Deleted {
						continue
					}
					rec, err := registry.ParseReset(e.KV)
					if err != nil {
						t.Error(err)
					}
					txn := registry.Txn{Then: []registry.Op{registry.Put(paths.Offset(p), registry.FormatOffset(rec.Offset), 0), registry.Delete(key)}}
					if _, err := w.st.Txn(t.Context(), txn); err != nil {
						t.Error(err)
					}
					obeyed <- rec.By
					return
				}
			}
		}()
	}
	done := make(chan error)
	go func() { done <- w.execute(plan, time.Minute) }()
	for range 2 {
		if by := <-obeyed; by != "me@here" {
			t.Errorf("asked by %q", by)
		}
	}
	if err := <-done; !errors.Is(err, transfer.ErrUnfinished) || w.orders("g") != "5 none 0" {
		t.Errorf("%v: %s", err, w.orders("g"))
	}
	if want := "orders/0 10>5 obeyed, orders/1 ->0 unanswered, orders/2 ->0 obeyed"; told(plan) != want {
		t.Errorf("%s\nwant %s", told(plan), want)
	}
	if note := show(plan.Rows[1].Note); !strings.Contains(note, "c2-0 did not answer") {
		t.Errorf("the note is %q", note)
	}
	if got := w.get(paths.Reset(partition(2, 1))); got != "none" {
		t.Errorf("the request is left: %s", got)
	}
}

func TestResetCoversTheTopicsOfADrainedMember(t *testing.T) {
	const drained = `{"version":1,"subscription":{},"pattern":"static","timestamp":"1","obeys":true,` +
		`"drained":{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}}`
	w := newWorld(t)
	w.putUnder(root.Group("g").ID("a"), drained, w.lease())
	if plan := w.plan(transfer.Reset{Aim: transfer.ToOffset(3)}); len(plan.Rows) != 3 {
		t.Error(told(plan))
	}
}

func TestReservedPlaceIsNamedAndHoldsUpNoReset(t *testing.T) {
	w := newWorld(t)
	w.logs["orders/0"] = [3]int64{0, 10, 0}
	w.commit("g", partition(1, 0), "7")
	w.putUnder(root.Group("g").ID("a"), `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1","obeys":true,"reserved":"2"}`, w.lease())
	plan := w.plan(transfer.Reset{Aim: transfer.ToOffset(3), Only: []transfer.Selection{{Topic: "orders", Numbers: []int32{0}}}})
	if err := w.execute(plan, time.Minute); err != nil || w.orders("g") != "3 none none" {
		t.Errorf("offsets %s, %v", w.orders("g"), err)
	}
	_, err := w.Delete(t.Context(), transfer.Deletion{Group: "g", From: transfer.Which{Registry: true}})
	if !errors.Is(err, transfer.ErrLive) || !strings.Contains(err.Error(), "a (stopped, with its place reserved; muster groups drain g a ends that)") {
		t.Error(err)
	}
}
