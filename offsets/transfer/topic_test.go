package transfer_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// topic is the topic of offsets, in which a group has them by partition.
type topic struct {
	logs
	groups map[string]map[registry.TopicPartition]int64
	before func() // is called ahead of a commit, once
}

func (t *topic) Groups(context.Context) (list []groupapi.Group, err error) {
	for name := range t.groups {
		list = append(list, groupapi.Group{Name: name, State: groupapi.StateEmpty}) // it knows nothing of the registry
	}
	return list, nil
}

func (t *topic) CheckUnused(context.Context, string) error { return nil }

func (t *topic) Fetch(_ context.Context, groups ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, error) {
	found := map[string]map[registry.TopicPartition]groupapi.Offset{}
	for _, g := range groups {
		for p, offset := range t.groups[g] {
			if found[g] == nil {
				found[g] = map[registry.TopicPartition]groupapi.Offset{}
			}
			found[g][p] = groupapi.Offset{Offset: offset}
		}
	}
	return found, nil
}

func (t *topic) FetchStable(ctx context.Context, groups ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, error) {
	return t.Fetch(ctx, groups...)
}

func (t *topic) DescribeClassic(context.Context, ...string) map[string]groupapi.Classic { return nil }

func (t *topic) Commit(_ context.Context, group string, list map[registry.TopicPartition]groupapi.Offset) error {
	if f := t.before; f != nil {
		t.before = nil
		f()
	}
	if t.groups[group] == nil {
		t.groups[group] = map[registry.TopicPartition]int64{}
	}
	for p, o := range list {
		t.groups[group][p] = o.Offset
	}
	return nil
}

func (t *topic) Replace(ctx context.Context, group string, list map[registry.TopicPartition]groupapi.Offset, seen map[registry.TopicPartition]int64) ([]registry.TopicPartition, error) {
	if f := t.before; f != nil {
		t.before = nil
		f()
	}
	var changed []registry.TopicPartition
	list = maps.Clone(list)
	for p := range list {
		stands, ok := t.groups[group][p]
		if !ok {
			stands = offsets.None
		}
		if stands != seen[p] {
			changed = append(changed, p)
			delete(list, p)
		}
	}
	return changed, t.Commit(ctx, group, list)
}

func (t *topic) DeleteOffsets(_ context.Context, group string, list []registry.TopicPartition) error {
	maps.DeleteFunc(t.groups[group], func(p registry.TopicPartition, _ int64) bool {
		for _, gone := range list {
			if p == gone {
				return true
			}
		}
		return false
	})
	return nil
}

func (t *topic) FetchFromKafka(context.Context, string) (groupapi.KafkaOffsets, error) {
	return groupapi.KafkaOffsets{}, groupapi.ErrNoKafka
}

func (t *topic) DeleteGroup(_ context.Context, group string) error {
	delete(t.groups, group)
	return nil
}

func (t *topic) Topics(context.Context, ...string) (map[string]int32, error) {
	return map[string]int32{"orders": 3}, nil
}

func (t *topic) TopicIDs(context.Context) (map[string]uuid.UUID, error) { return nil, nil }

func newTwo(t *testing.T) (*world, *topic) {
	w := newWorld(t)
	co := &topic{groups: map[string]map[registry.TopicPartition]int64{}}
	w.Topic = co
	w.logs = logs{"orders/0": {0, 1000}, "orders/1": {0, 1000}, "orders/2": {0, 1000}}
	co.logs = w.logs
	return w, co
}

func (t *topic) set(offset int64) {
	t.groups["g"] = map[registry.TopicPartition]int64{{Topic: "orders"}: offset}
}

// both is what the stores have of orders/0 for group g.
func (w *world) both(co *topic) string {
	inTopic := "none"
	if offset, ok := co.groups["g"][registry.TopicPartition{Topic: "orders"}]; ok {
		inTopic = show(&offset)
	}
	return w.get(root.Group("g").Offset(partition(1, 0))) + " " + inTopic
}

func (w *world) phase(phase string) {
	w.put(root.Group("g").Migration(), `{"version":1,"phase":"`+phase+`","timestamp":"1"}`)
}

// obeying has an owner of orders/0 that keeps its offsets in the stores of a phase, and
// obeys until the test is over.
func (w *world) obeying(co *topic, phase string) {
	paths := root.Group("g")
	w.join("g", "c1")
	w.put(paths.Storage("c1"), `{"version":1,"offsets":"`+phase+`","follows":true,"revision":"1","timestamp":"1"}`)
	w.putUnder(paths.Owner(partition(1, 0)), "c1-0", w.lease())
	go func() {
		for res := range w.st.WatchKey(w.t.Context(), paths.Reset(partition(1, 0)), 1) {
			for _, e := range res.Events {
				if e.Deleted {
					continue
				}
				rec, err := registry.ParseReset(e.KV)
				if err != nil {
					w.t.Error(err)
				}
				var txn registry.Txn
				if phase != registry.StorageTopic {
					txn.Then = append(txn.Then, registry.Put(paths.Offset(partition(1, 0)), registry.FormatOffset(rec.Offset), 0))
				}
				if phase != registry.StorageRegistry {
					co.set(rec.Offset)
				}
				txn.Then = append(txn.Then, registry.Delete(e.KV.Key))
				if _, err := w.st.Txn(context.Background(), txn); err != nil {
					w.t.Error(err)
				}
			}
		}
	}()
}

var firstOnly = []transfer.Selection{{Topic: "orders", Numbers: []int32{0}}}

// What the store that a group has left still holds must not come back: not when the reset
// is undone, nor when the group moves there, where the larger offset of both counts.
func TestResetAndTheStoreThatIsNotUsed(t *testing.T) {
	for _, c := range []struct {
		phase             string
		registry, inTopic string // before
		owned             bool
		back, undone      string
	}{
		{"topic", "150", "100", false, "20 20", "150 100"},
		{"topic", "150", "100", true, "20 20", "150 100"},
		{"registry", "100", "150", false, "20 20", "100 150"},
		{"registry", "100", "150", true, "20 20", "100 150"},
		{"topic", "10", "100", true, "10 20", "10 100"}, // what is behind does no harm
		{"registry", "100", "10", false, "20 10", "100 10"},
		{"dual", "100", "90", true, "20 20", "100 100"},
		{"dual", "100", "90", false, "20 20", "100 90"},
	} {
		t.Run(strings.Join([]string{c.phase, c.registry, c.inTopic}, " "), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w, co := newTwo(t)
				w.phase(c.phase)
				w.commit("g", partition(1, 0), c.registry)
				co.set(map[string]int64{"90": 90, "100": 100, "150": 150, "10": 10}[c.inTopic])
				if c.owned {
					w.obeying(co, c.phase)
				}
				plan := w.plan(transfer.Reset{Aim: transfer.ToOffset(20), Only: firstOnly})
				if err := w.execute(plan, time.Minute); err != nil || w.both(co) != c.back {
					t.Errorf("reset: %v: %s, want %s; %s", err, w.both(co), c.back, told(plan))
				}
				plan, _, err := w.PlanUndo(t.Context(), "g", w.logs, transfer.UseAsGiven)
				if err != nil {
					t.Fatal(err)
				}
				if err := w.execute(plan, time.Minute); err != nil || w.both(co) != c.undone {
					t.Errorf("undone: %v: %s, want %s; %s", err, w.both(co), c.undone, told(plan))
				}
			})
		})
	}
}

// What owners commit to is theirs to write; and what changes meanwhile in the other store
// is left and told.
func TestResetLeavesTheStoreThatSomebodyUses(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w, co := newTwo(t)
		w.phase("topic")
		w.commit("g", partition(1, 0), "150")
		co.set(100)
		w.obeying(co, "dual") // by its own settings
		plan := w.plan(transfer.Reset{Aim: transfer.ToOffset(20), Only: firstOnly})
		if err := w.execute(plan, time.Minute); err != nil || w.both(co) != "20 20" || told(plan) != "orders/0 150>left obeyed" {
			t.Errorf("%v: %s, %s", err, w.both(co), told(plan))
		}
	})
	bubble.Test(t, func(t *testing.T) {
		w, co := newTwo(t)
		w.phase("topic")
		w.commit("g", partition(1, 0), "150")
		co.set(100)
		w.obeying(co, "topic")
		plan := w.plan(transfer.Reset{Aim: transfer.ToOffset(20), Only: firstOnly})
		w.commit("g", partition(1, 0), "160")
		if err := w.execute(plan, time.Minute); !errors.Is(err, transfer.ErrUnfinished) || w.both(co) != "160 20" || told(plan) != "orders/0 150>20 failed" {
			t.Errorf("%v: %s, %s", err, w.both(co), told(plan))
		}
	})
}

// A store that was named is the only one that is written to.
func TestResetOfANamedStore(t *testing.T) {
	w, co := newTwo(t)
	w.phase("registry")
	w.commit("g", partition(1, 0), "100")
	co.set(150)
	if err := w.execute(w.plan(transfer.Reset{Aim: transfer.ToOffset(20), Only: firstOnly, Store: transfer.Which{Registry: true}}), time.Minute); err != nil || w.both(co) != "20 150" {
		t.Errorf("%v: %s", err, w.both(co))
	}
}

// A group that has moved since its reset gets the offsets back where it keeps them now.
func TestUndoAfterTheGroupHasMoved(t *testing.T) {
	for _, c := range []struct{ from, to, want string }{{"registry", "topic", "100 100"}, {"topic", "registry", "100 100"}, {"registry", "dual", "100 100"}} {
		w, co := newTwo(t)
		w.phase(c.from)
		if c.from == "registry" {
			w.commit("g", partition(1, 0), "100")
		} else {
			co.set(100)
		}
		if err := w.execute(w.plan(transfer.Reset{Aim: transfer.ToOffset(20), Only: firstOnly}), time.Minute); err != nil {
			t.Fatal(err)
		}
		w.commit("g", partition(1, 0), "20")
		co.set(20)
		w.phase(c.to)
		plan, _, err := w.PlanUndo(t.Context(), "g", w.logs, transfer.UseAsGiven)
		if err != nil {
			t.Fatal(err)
		}
		if err := w.execute(plan, time.Minute); err != nil || w.both(co) != c.want {
			t.Errorf("%s to %s: %v: %s, want %s", c.from, c.to, err, w.both(co), c.want)
		}
	}
}

// Who claims a partition while its offset is committed to the topic has read what was
// there before: it is asked, too.
func TestResetOfAPartitionThatIsClaimedMeanwhile(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w, co := newTwo(t)
		w.phase("topic")
		co.set(100)
		plan := w.plan(transfer.Reset{Aim: transfer.ToOffset(20), Only: firstOnly})
		co.before = func() {
			w.obeying(co, "topic")
			synctest.Wait()
			co.set(105) // it went on from what was there, and commits
		}
		if err := w.execute(plan, time.Minute); err != nil || told(plan) != "orders/0 ->left obeyed" {
			t.Errorf("%v: %s", err, told(plan))
		}
		if got := w.both(co); got != "none 20" {
			t.Errorf("committed at %s", got)
		}
	})
}

// failing fails lists while it is told to.
type failing struct {
	registry.Store
	lists func() bool
}

func (f *failing) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if f.lists() && r.Prefix {
		return registry.RangeResult{}, errors.New("fails in this test")
	}
	return f.Store.Range(ctx, r)
}

// A reset that cannot wait any more leaves no request behind, which somebody would obey
// long after.
func TestResetThatFailsWithdrawsItsRequests(t *testing.T) {
	w, _ := newTwo(t)
	paths := root.Group("g")
	w.commit("g", partition(1, 0), "100")
	w.join("g", "c1")
	w.putUnder(paths.Owner(partition(1, 0)), "c1-0", w.lease())
	plan := w.plan(transfer.Reset{Aim: transfer.ToOffset(20), Only: firstOnly})
	w.Registry = &failing{w.st, func() bool { return w.get(paths.Reset(partition(1, 0))) != "none" }}
	if err := w.execute(plan, time.Minute); err == nil || errors.Is(err, transfer.ErrUnfinished) {
		t.Errorf("got %v", err)
	}
	if got := w.get(paths.Reset(partition(1, 0))); got != "none" {
		t.Errorf("the request is left: %s", got)
	}
}

// lossy loses the reply of the transaction after which lose holds, and of no other.
type lossy struct {
	registry.Store
	lose func() bool
	lost bool
}

func (l *lossy) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	res, err := l.Store.Txn(ctx, t)
	if !l.lost && l.lose() {
		l.lost = true
		return registry.TxnResult{}, errors.New("lost in this test")
	}
	return res, err
}

// Likewise if it never hears that it has asked.
func TestResetWithdrawsWhatItMayHaveAsked(t *testing.T) {
	w, _ := newTwo(t)
	paths := root.Group("g")
	w.commit("g", partition(1, 0), "100")
	w.join("g", "c1")
	w.putUnder(paths.Owner(partition(1, 0)), "c1-0", w.lease())
	plan := w.plan(transfer.Reset{Aim: transfer.ToOffset(20), Only: firstOnly})
	asked := func() bool { return w.get(paths.Reset(partition(1, 0))) != "none" }
	w.Registry = &lossy{Store: w.st, lose: asked}
	if err := w.execute(plan, time.Minute); err == nil || asked() || told(plan) != "orders/0 100>20 unanswered" {
		t.Errorf("%v: %s, the request is left: %t", err, told(plan), asked())
	}
}

// The clock is virtual, so this counts round trips. One reply of the withdrawal is lost too.
func TestLargeResetThatGivesUpLeavesNoRequest(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const partitions = 1000
		w, paths, replicas := newWorld(t), root.Group("g"), map[int32][]int32{}
		w.join("g", "c1")
		lease := w.lease()
		for n := range int32(partitions) {
			replicas[n], w.logs[fmt.Sprint("orders/", n)] = []int32{1}, [3]int64{0, 1000}
			w.putUnder(paths.Owner(partition(1, n)), "c1-0", lease)
		}
		record, _ := registry.Encode(registry.TopicRecord{Version: 1, Partitions: replicas})
		w.put(root.Topic("orders"), string(record))
		plan := w.plan(transfer.Reset{Aim: transfer.ToOffset(20)})
		most := 0
		requests := func() int {
			kvs, _, _ := registry.List(t.Context(), w.st, paths.Resets(), 0)
			most = max(most, len(kvs))
			return len(kvs)
		}
		w.Registry = &lossy{Store: w.st, lose: func() bool { return requests() < most }}
		w.st.SetHooks(memory.Hooks{Before: func(ctx context.Context, _ string) error {
			time.Sleep(20 * time.Millisecond)
			return ctx.Err()
		}})
		err := w.execute(plan, time.Second)
		if !errors.Is(err, transfer.ErrUnfinished) || most != partitions || requests() > 0 || strings.Count(told(plan), "unanswered") != partitions {
			t.Errorf("%d of %d requests are left, and %d are said to be unanswered: %v", requests(), most, strings.Count(told(plan), "unanswered"), err)
		}
	})
}

// What was kept of a topic says nothing of another one of its name.
func TestUndoOfAFormerTopic(t *testing.T) {
	w, co := newTwo(t)
	w.commit("g", partition(1, 0), "100")
	if err := w.execute(w.plan(transfer.Reset{Aim: transfer.ToOffset(20), Only: firstOnly}), time.Minute); err != nil {
		t.Fatal(err)
	}
	remade := func(value string, want string) {
		t.Helper()
		txn := registry.Txn{Then: []registry.Op{registry.Delete(root.Group("g").Offset(partition(1, 0))), registry.Delete(root.Topic("orders"))}}
		if _, err := w.st.Txn(t.Context(), txn); err != nil {
			t.Fatal(err)
		}
		if value != "" {
			w.put(root.Topic("orders"), value)
		}
		plan, _, err := w.PlanUndo(t.Context(), "g", w.logs, transfer.UseAsGiven)
		if err != nil || told(plan) != "orders/0 ->left left" || show(plan.Rows[0].Note) != want {
			t.Errorf("%v: %s, %s", err, told(plan), show(plan.Rows[0].Note))
		}
		if err := w.execute(plan, time.Minute); err != nil || w.both(co) != "none none" || plan.Executed {
			t.Errorf("%v: %s", err, w.both(co))
		}
	}
	remade("", "its topic does not exist")
	remade(`{"version":1,"partitions":{"0":[1],"1":[2],"2":[1]}}`, "its topic has been deleted and created again")
}

// A key that holds no offset is replaced like any other, and deleted.
func TestKeyThatHoldsNoOffset(t *testing.T) {
	key := root.Group("g").Offset(partition(1, 0))
	plan := func(w *world) *transfer.Plan {
		t.Helper()
		plan, bad, err := w.PlanReset(t.Context(), transfer.Reset{Group: "g", Aim: transfer.ToOffset(20)}, w.logs)
		if err != nil || len(bad) != 1 || !strings.Contains(show(plan.Rows[0].Note), "not an offset") {
			t.Fatal(err, bad)
		}
		return plan
	}
	w, _ := newTwo(t)
	w.put(key, "abc")
	if err := w.execute(plan(w), time.Minute); err != nil || w.orders("g") != "20 20 20" {
		t.Errorf("reset: %v: %s", err, w.orders("g"))
	}
	w.put(key, "-1")
	if out, err := w.Delete(t.Context(), transfer.Deletion{Group: "g", From: transfer.Which{Registry: true}}); err != nil || *out.Registry != 3 || w.orders("g") != "none none none" {
		t.Errorf("delete: %v: %s", err, w.orders("g"))
	}

	// Its owner cannot begin before there is one.
	bubble.Test(t, func(t *testing.T) {
		w, co := newTwo(t)
		w.put(key, "abc")
		w.obeying(co, "registry")
		if err := w.execute(plan(w), time.Minute); err != nil || w.orders("g") != "20 20 20" {
			t.Errorf("owned: %v: %s", err, w.orders("g"))
		}
	})
	bubble.Test(t, func(t *testing.T) {
		w, co := newTwo(t)
		w.put(key, "abc")
		w.obeying(co, "registry")
		plan := plan(w)
		w.put(key, "30") // somebody has mended it
		if err := w.execute(plan, time.Minute); err != nil || w.orders("g") != "20 20 20" {
			t.Errorf("mended: %v: %s; %s", err, w.orders("g"), told(plan))
		}
	})
	w, _ = newTwo(t)
	w.put(key, "abc")
	w.join("g", "c1")
	w.putUnder(root.Group("g").Owner(partition(1, 0)), "c1-0", w.lease())
	done := make(chan error)
	go func() { done <- w.execute(plan(w), time.Minute) }()
	for w.get(key) != "20" || w.get(root.Group("g").Reset(partition(1, 0))) == "none" {
		select {
		case err := <-done:
			t.Fatal(err)
		case <-time.After(time.Millisecond):
		}
	}
	w.commit("g", partition(1, 0), "20")
	if _, err := w.st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(root.Group("g").Reset(partition(1, 0)))}}); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// A group with members is not imported into, whatever the coordinator knows of it; and
// to look what would be imported needs no topic.
func TestImportIntoTheTopic(t *testing.T) {
	w, co := newTwo(t)
	in := transfer.Import{Lines: lines(t, "/consumers/g/offsets/orders/0:50\n"), Into: transfer.Which{Topic: true}}
	w.Topic, w.Unborn = nil, true
	if _, err := w.Import(t.Context(), in); !errors.Is(err, transfer.ErrNoTopic) {
		t.Errorf("without a topic: %v", err)
	}
	in.DryRun = true
	if got, err := w.Import(t.Context(), in); err != nil || len(got) != 1 || got[0].Action != transfer.Written {
		t.Errorf("dry run without a topic: %v, %v", got, err)
	}
	w.Topic, w.Unborn, in.DryRun = co, false, false
	w.join("g", "c1")
	if _, err := w.Import(t.Context(), in); !errors.Is(err, transfer.ErrLive) || w.both(co) != "none none" {
		t.Errorf("with a member: %v: %s", err, w.both(co))
	}
}

// An owner commits also to a store that was not named: what that had is kept, too.
func TestUndoOfWhatAnOwnerCommittedElsewhere(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w, co := newTwo(t)
		w.phase("dual")
		w.commit("g", partition(1, 0), "90")
		co.set(100)
		w.obeying(co, "dual")
		plan := w.plan(transfer.Reset{Aim: transfer.ToOffset(20), Only: firstOnly, Store: transfer.Which{Registry: true}})
		if err := w.execute(plan, time.Minute); err != nil || w.both(co) != "20 20" {
			t.Errorf("reset: %v: %s", err, w.both(co))
		}
		plan, _, err := w.PlanUndo(t.Context(), "g", w.logs, transfer.UseAsGiven)
		if err != nil {
			t.Fatal(err)
		}
		if err := w.execute(plan, time.Minute); err != nil || w.both(co) != "100 100" {
			t.Errorf("undone: %v: %s", err, w.both(co))
		}
	})
}

// acting does something ahead of the first transaction.
type acting struct {
	registry.Store
	first func()
}

func (a *acting) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if f := a.first; f != nil {
		a.first = nil
		f()
	}
	return a.Store.Txn(ctx, t)
}

// Between the look and the deed somebody commits, or joins: nothing is written over, and
// nothing taken away.
func TestWhatComesBetweenLookAndDeed(t *testing.T) {
	for name, c := range map[string]struct {
		first func(w *world)
		want  string
		err   error
	}{
		"a commit":  {func(w *world) { w.commit("g", partition(1, 0), "99") }, "99 none none", nil},
		"the first": {func(w *world) { w.commit("g", partition(1, 2), "99") }, "10 none 99", nil},
		"a member":  {func(w *world) { w.join("g", "c1") }, "10 none none", transfer.ErrLive},
	} {
		w, _ := newTwo(t)
		w.commit("g", partition(1, 0), "10")
		w.Registry = &acting{w.st, func() { c.first(w) }}
		in := transfer.Import{Lines: lines(t, "/consumers/g/offsets/orders/0:50\n/consumers/g/offsets/orders/2:60\n")}
		if _, err := w.Import(t.Context(), in); err == nil || c.err != nil && !errors.Is(err, c.err) || w.orders("g") != c.want {
			t.Errorf("import, %s: %v: %s", name, err, w.orders("g"))
		}
	}
	w, _ := newTwo(t)
	w.commit("g", partition(1, 0), "10")
	w.Registry = &acting{w.st, func() { w.join("g", "c1") }}
	co := &topic{groups: map[string]map[registry.TopicPartition]int64{}}
	co.set(10)
	for range 2 {
		if _, err := w.Delete(t.Context(), transfer.Deletion{Group: "g", From: transfer.Which{Registry: true, Topic: true}}); !errors.Is(err, transfer.ErrLive) || w.orders("g") != "10 none none" {
			t.Errorf("delete: %v: %s", err, w.orders("g"))
		}
	}
	w.Topic = co
	if _, err := w.Delete(t.Context(), transfer.Deletion{Group: "g", From: transfer.Which{Topic: true}}); !errors.Is(err, transfer.ErrLive) || w.both(co) != "10 10" {
		t.Errorf("delete from the topic: %v: %s", err, w.both(co))
	}
}

// Totals, and how many partitions differ: those that only one store has, too.
func TestTotals(t *testing.T) {
	w, co := newTwo(t)
	w.commit("g", partition(1, 0), "10")
	w.commit("g", partition(2, 1), "1007")
	co.groups["g"] = map[registry.TopicPartition]int64{{Topic: "orders"}: 10, {Topic: "orders", Number: 2}: 400}
	l, _, err := w.Lag(t.Context(), "g", w.logs)
	if err != nil || l.Registry != (transfer.Total{Committed: 2, Lag: 990, Unknown: 1, PastEnd: 1}) || l.InTopic != (transfer.Total{Committed: 2, Lag: 1590, Unknown: 1}) {
		t.Errorf("%v: %+v, %+v", err, l.Registry, l.InTopic)
	}
	if c, _, err := w.Show(t.Context(), "g"); err != nil || c.Differ != 2 {
		t.Errorf("%v: %+v", err, c)
	}
}

// A group that changed stores without a migration has stale offsets in the other one.
func TestTheStoreOfTheMembersCounts(t *testing.T) {
	for store, stored := range map[string][2]int64{"registry": {100, 400}, "topic": {400, 100}} {
		bubble.Test(t, func(t *testing.T) {
			w, co := newTwo(t)
			w.commit("g", partition(1, 0), show(&stored[0]))
			co.set(stored[1])
			before := w.both(co)
			w.obeying(co, store)
			if got, _, err := w.Export(t.Context(), transfer.Which{}, "g"); err != nil || len(got) != 1 || got[0].Store != store {
				t.Errorf("%s: export: %#v, %v", store, got, err)
			}
			plan := w.plan(transfer.Reset{Aim: transfer.ShiftBy(-5), Only: firstOnly})
			if err := w.execute(plan, time.Minute); err != nil || w.both(co) != "95 95" {
				t.Errorf("%s: shift: %s, %v", store, w.both(co), err)
			}
			plan, _, err := w.PlanUndo(t.Context(), "g", w.logs, transfer.UseAsGiven)
			if err != nil {
				t.Fatal(err)
			}
			if err := w.execute(plan, time.Minute); err != nil || w.both(co) != before {
				t.Errorf("%s: undo: %s, want %s: %v", store, w.both(co), before, err)
			}
		})
	}
}
