package transfer_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

func rewind() transfer.Reset { return transfer.Reset{Aim: transfer.ToOffset(20), Only: firstOnly} }

// What somebody commits to the topic between look and deed is not overwritten if he is in
// no group; the last word of a former owner is.
func TestResetOfWhatIsCommittedToTheTopicMeanwhile(t *testing.T) {
	for _, c := range []struct {
		member bool
		both   string
		told   string
	}{
		{false, "none 105", "orders/0 ->left changed"},
		{true, "none 20", "orders/0 ->left written"},
	} {
		w, co := newTwo(t)
		w.phase("topic")
		co.set(100)
		if c.member {
			w.join("g", "c1")
		}
		plan := w.plan(rewind())
		co.before = func() { co.set(105) }
		if err := w.execute(plan, time.Minute); errors.Is(err, transfer.ErrUnfinished) == c.member || w.both(co) != c.both || told(plan) != c.told {
			t.Errorf("member %t: %v: %s, %s", c.member, err, w.both(co), told(plan))
		}
	}
}

// An attempt whose answer was lost is not somebody else's commit.
func TestResetThatTheTopicHasAlready(t *testing.T) {
	w, co := newTwo(t)
	w.phase("topic")
	co.set(100)
	plan := w.plan(rewind())
	co.before = func() { co.set(20) }
	if err := w.execute(plan, time.Minute); err != nil || told(plan) != "orders/0 ->left written" {
		t.Errorf("%v: %s", err, told(plan))
	}
}

// A group that goes on into the next phase after the look uses stores that were not looked
// at: nothing is written, and nobody is asked.
func TestResetWhileTheGroupMoves(t *testing.T) {
	for _, owned := range []bool{false, true} {
		w, co := newTwo(t)
		w.commit("g", partition(1, 0), "100")
		if owned {
			w.join("g", "c1")
			w.putUnder(root.Group("g").Owner(partition(1, 0)), "c1-0", w.lease())
		}
		plan := w.plan(rewind())
		w.phase("dual")
		co.set(100)
		if err := w.execute(plan, time.Minute); !errors.Is(err, transfer.ErrMoved) || w.both(co) != "100 100" {
			t.Errorf("owned %t: %v: %s, %s", owned, err, w.both(co), told(plan))
		}
		if got := w.get(root.Group("g").Reset(partition(1, 0))); got != "none" {
			t.Errorf("a request is left: %s", got)
		}
	}
}

// An owner that has not come along with its group yet, or is set to another store, commits
// to one of the two that count: the other is written for it.
func TestResetByAnOwnerThatHasNotMoved(t *testing.T) {
	for _, c := range []struct{ phase, owner string }{{"dual", "registry"}, {"dual", "topic"}, {"dual", "dual"}, {"registry", "topic"}, {"topic", "registry"}} {
		bubble.Test(t, func(t *testing.T) {
			w, co := newTwo(t)
			w.phase(c.phase)
			w.commit("g", partition(1, 0), "100")
			co.set(150)
			w.obeying(co, c.owner)
			plan := w.plan(rewind())
			if err := w.execute(plan, time.Minute); err != nil || w.both(co) != "20 20" {
				t.Errorf("phase %s, owner in %s: %v: %s, %s", c.phase, c.owner, err, w.both(co), told(plan))
			}
		})
	}
}

// An undo that goes back holds too when the group moves: what the other store has got since
// the reset is lowered.
func TestUndoOfAResetForward(t *testing.T) {
	for _, owned := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			w, co := newTwo(t)
			w.phase("registry")
			w.commit("g", partition(1, 0), "10")
			if owned {
				w.obeying(co, "registry")
			}
			if err := w.execute(w.plan(rewind()), time.Minute); err != nil {
				t.Fatal(err)
			}
			co.set(20) // the group was in the topic for a while
			plan, _, err := w.PlanUndo(t.Context(), "g", w.logs, transfer.UseAsGiven)
			if err != nil {
				t.Fatal(err)
			}
			if err := w.execute(plan, time.Minute); err != nil || w.both(co) != "10 10" {
				t.Errorf("owned %t: %v: %s", owned, err, w.both(co))
			}
		})
	}
}

// With all offsets of a group the record of its migration goes, and with what is left of one
// after a run that was cut off; with some of them it stays.
func TestDeleteTakesTheMigrationRecordAlong(t *testing.T) {
	both := transfer.Which{Registry: true, Topic: true}
	for _, c := range []struct {
		d    transfer.Deletion
		gone bool
	}{
		{transfer.Deletion{From: both}, true},
		{transfer.Deletion{From: both, Only: firstOnly}, false},
		{transfer.Deletion{From: transfer.Which{Registry: true}}, false},
		{transfer.Deletion{From: transfer.Which{Topic: true}}, false},
	} {
		w, co := newTwo(t)
		w.phase("topic")
		w.put(root.Group("g").Since(), "1")
		w.commit("g", partition(1, 0), "100")
		co.set(100)
		c.d.Group = "g"
		out, err := w.Delete(t.Context(), c.d)
		if err != nil || out.Migration != c.gone || (w.get(root.Group("g").Migration()) == "none") != c.gone || (w.get(root.Group("g").Since()) == "none") != c.gone {
			t.Errorf("%+v: %v: %+v, %s", c.d, err, out, w.get(root.Group("g").Migration()))
		}
	}
	w, _ := newTwo(t)
	w.phase("topic")
	if out, err := w.Delete(t.Context(), transfer.Deletion{Group: "g", From: both}); err != nil || !out.Migration || *out.Registry+*out.InTopic != 0 {
		t.Errorf("the record alone: %v, %+v", err, out)
	}
	w.phase("topic")
	w.join("g", "c1")
	if _, err := w.Delete(t.Context(), transfer.Deletion{Group: "g", From: both}); !errors.Is(err, transfer.ErrLive) || w.get(root.Group("g").Migration()) == "none" {
		t.Errorf("a living group: %v", err)
	}
}

// What of the registry cannot be read is nothing to an export of the topic.
func TestExportOfTheTopicAlone(t *testing.T) {
	w, co := newTwo(t)
	w.put(root.Group("g").Offset(partition(1, 0)), "abc")
	w.put(root.Topic("other"), "abc")
	co.set(100)
	list, bad, err := w.Export(t.Context(), transfer.Which{Topic: true}, "g")
	if err != nil || len(bad) > 0 || len(list) != 1 || list[0].Offset != 100 || *list[0].Broker != 1 {
		t.Errorf("%v, %v, %v", list, bad, err)
	}
	if _, bad, err := w.Export(t.Context(), transfer.Which{Registry: true}, "g"); err == nil && len(bad) == 0 {
		t.Error("nothing is said of the registry")
	}
}

// A reset that is cut off says how far it is, finishes what was obeyed, and takes the rest
// back; an undo that is cut off can be made again, and undoes the rest.
func TestResetThatIsInterrupted(t *testing.T) { bubble.Test(t, resetThatIsInterrupted) }

func resetThatIsInterrupted(t *testing.T) {
	w, co := newTwo(t)
	paths := root.Group("g")
	w.phase("registry")
	w.commit("g", partition(1, 0), "100")
	w.commit("g", partition(2, 1), "100")
	w.commit("g", partition(1, 2), "100")
	co.set(150)
	w.obeying(co, "registry")
	w.putUnder(paths.Owner(partition(2, 1)), "c2-0", w.lease()) // which does not answer
	interrupted := func(plan *transfer.Plan) error {
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(1050*time.Millisecond, cancel)
		return w.Execute(ctx, plan, transfer.Execution{By: "me@here", Now: time.UnixMilli(1796009631365), Wait: time.Minute})
	}
	plan := w.plan(transfer.Reset{Aim: transfer.ToOffset(20)})
	err := interrupted(plan)
	if !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "2 of 3 partitions were set") || w.orders("g") != "20 100 20" || w.both(co) != "20 20" {
		t.Errorf("%v: %s, %s, %s", err, w.orders("g"), w.both(co), told(plan))
	}
	if got := w.get(paths.Reset(partition(2, 1))); got != "none" {
		t.Errorf("the request is left: %s", got)
	}
	w.commit("g", partition(2, 1), "20")
	undo := func() *transfer.Plan {
		plan, _, err := w.PlanUndo(t.Context(), "g", w.logs, transfer.UseAsGiven)
		if err != nil {
			t.Fatal(err)
		}
		return plan
	}
	if err := interrupted(undo()); !errors.Is(err, context.Canceled) || w.orders("g") != "100 20 100" {
		t.Errorf("undo: %v: %s", err, w.orders("g"))
	}
	if _, err := w.st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(paths.Owner(partition(2, 1)))}}); err != nil {
		t.Fatal(err)
	}
	if err := w.execute(undo(), time.Minute); err != nil || w.orders("g") != "100 100 100" || w.both(co) != "100 150" {
		t.Errorf("undo again: %v: %s, %s", err, w.orders("g"), w.both(co))
	}
}

// meanwhile does something ahead of the first transaction for which it is time.
type meanwhile struct {
	registry.Store
	time func(t registry.Txn) bool
	do   func()
}

func (m *meanwhile) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if f := m.do; f != nil && m.time(t) {
		m.do = nil
		f()
	}
	return m.Store.Txn(ctx, t)
}

// An owner that obeys in the moment in which its request is withdrawn has obeyed: the store
// that it does not commit to is lowered too.
func TestResetThatIsObeyedAtTheLastMoment(t *testing.T) {
	w, co := newTwo(t)
	paths := root.Group("g")
	w.phase("topic")
	w.commit("g", partition(1, 0), "150")
	co.set(100)
	w.join("g", "c1")
	w.putUnder(paths.Owner(partition(1, 0)), "c1-0", w.lease())
	plan := w.plan(rewind())
	reset := paths.Reset(partition(1, 0))
	withdraws := func(t registry.Txn) bool {
		inner := t.Then[0].Txn
		return inner != nil && inner.Then[0].Kind == registry.OpDelete && inner.Then[0].Key == reset
	}
	w.Registry = &meanwhile{w.st, withdraws, func() {
		co.set(20)
		if _, err := w.st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(reset)}}); err != nil {
			t.Error(err)
		}
	}}
	if err := w.execute(plan, 0); err != nil || w.both(co) != "20 20" || told(plan) != "orders/0 150>20 obeyed" {
		t.Errorf("%v: %s, %s", err, w.both(co), told(plan))
	}
}
