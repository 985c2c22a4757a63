package membership_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// tapped shows a store's transactions and reads to a test.
type tapped struct {
	registry.Store
	before func(context.Context, registry.Txn)
	read   func(registry.KV) // for each value
}

func (s tapped) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if s.before != nil {
		s.before(ctx, t)
	}
	res, err := s.Store.Txn(ctx, t)
	for _, item := range res.Items {
		for _, kv := range item.KVs {
			if s.read != nil {
				s.read(kv)
			}
		}
	}
	return res, err
}

func (s tapped) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	res, err := s.Store.Range(ctx, r)
	for _, kv := range res.KVs {
		if s.read != nil && !r.KeysOnly {
			s.read(kv)
		}
	}
	return res, err
}

func (a *arena) isClaim(t registry.Txn) bool {
	return len(t.Then) > 0 && t.Then[0].Kind == registry.OpPut && strings.HasPrefix(t.Then[0].Key, a.group.Owners())
}

// registerOld registers a consumer as Kafka 0.8 does, for a minute. It claims nothing.
func (a *arena) registerOld(id string) {
	lease, err := a.st.Grant(context.Background(), time.Minute)
	a.must(err)
	a.write(registry.Put(a.group.ID(id), []byte(`{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1"}`), lease.ID))
}

func TestMemberReadsOnlyItsTopics(t *testing.T) {
	for want, sub := range map[string]membership.Subscription{
		"t":    {Topics: map[string]int32{"t": 1}},
		"t t2": {Pattern: registry.PatternWhiteList, Filter: "t.*", Streams: 1},
		"t2 u": {Pattern: registry.PatternBlackList, Filter: "t", Streams: 1},
	} {
		bubble.Test(t, func(t *testing.T) {
			a := newArena(t)
			for _, topic := range []string{"t", "t2", "u"} {
				a.topic(topic, 1)
			}
			var read, owners []string
			m := a.join(membership.Config{ID: "a", Subscription: sub, Store: tapped{Store: a.st, read: func(kv registry.KV) {
				if topic, ok := strings.CutPrefix(kv.Key, a.root.Topics()); ok {
					read = append(read, topic)
				}
			}}}, nil)
			for _, topic := range strings.Fields(want) {
				owners = append(owners, topic+"/0:a-0")
			}
			a.ownedAs(time.Second, strings.Join(owners, " "))
			m.leave()
			if got := strings.Join(read, " "); got != want {
				t.Errorf("has read the topics %q, want %q", got, want)
			}
		})
	}
}

// allTopics is a Work that is not narrow. It keeps the keys of the topics in its latest snapshot.
type allTopics struct {
	membership.Work
	keys []string
}

func (w *allTopics) Snapshot(_ rebalance.Snapshot, keys registry.Snapshot) {
	w.keys = nil
	for kv := range keys.All(membership.ViewTopics) {
		w.keys = append(w.keys, kv.Key)
	}
}

func TestPlainWorkSeesAllTopics(t *testing.T) {
	for _, shared := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			a := newArena(t)
			a.topic("u", 1)
			cfg := membership.Config{Store: a.st, Root: a.root, Group: "g", Subscription: membership.Subscription{Topics: map[string]int32{"t": 1}}}
			if shared {
				view, err := membership.OpenView(t.Context(), a.st, a.root, "g", registry.ViewOptions{})
				a.must(err)
				defer view.Close()
				cfg.View = view
			}
			m, err := membership.New(cfg)
			a.must(err)
			ctx, cancel := context.WithCancel(t.Context())
			w, done := &allTopics{}, make(chan error)
			go func() { done <- m.Run(ctx, w) }()
			time.Sleep(time.Second)
			a.topic("v", 1)
			time.Sleep(time.Second)
			cancel()
			a.must(<-done)
			u, v, state := a.root.Topic("u"), a.root.Topic("v"), "/partitions/0/state"
			if want := []string{u, u + state, v, v + state}; !slices.Equal(w.keys, want) {
				t.Errorf("shared view %t: got the topics %q, want %q", shared, w.keys, want)
			}
		})
	}
}

func TestStickyMembersLearnEachOthersTopics(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 1)
		a.topic("u", 1)
		sticky := []string{rebalance.StrategySticky}
		defer a.join(membership.Config{ID: "a", Strategies: sticky}, nil).leave()
		a.ownedAs(time.Second, "t/0:a-0")
		filter := membership.Subscription{Pattern: registry.PatternWhiteList, Filter: "u.*", Streams: 1}
		defer a.join(membership.Config{ID: "b", Strategies: sticky, Subscription: filter}, nil).leave()
		a.ownedAs(time.Second, "t/0:a-0 u/0:b-0")
		a.topic("u2", 1)
		a.ownedAs(time.Second, "t/0:a-0 u/0:b-0 u2/0:b-0")
		settled := a.st.Revision()
		time.Sleep(time.Minute)
		if n := a.st.Revision() - settled; n != 0 {
			t.Errorf("the members disagree: %d more writes", n)
		}
	})
}

// A consumer of 0.8 registers while a claim is on its way, and takes the partition over.
func TestClaimInALargeGroupIsFencedWithoutComparingIt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 50)
		for i := range 40 {
			a.registerOld(fmt.Sprint("x", i))
		}
		var overtaken atomic.Bool
		fired := a.fault("an overtaken claim")
		m := a.join(membership.Config{ID: "m", Store: tapped{Store: a.st, before: func(_ context.Context, txn registry.Txn) {
			if slices.ContainsFunc(txn.If, func(c registry.Cond) bool { return c.Prefix }) {
				t.Errorf("a transaction compares a prefix: %v", txn.If)
			}
			if a.isClaim(txn) && !overtaken.Swap(true) {
				fired()
				a.st.HoldWatches(true)
				time.AfterFunc(time.Second, func() { a.st.HoldWatches(false) })
				a.registerOld("a")
			}
		}}}, nil)
		defer m.leave()
		a.ownedAs(5*time.Second, "t/2:m-0 t/3:m-0")
		time.Sleep(time.Second)
		if story := m.story(); story != "begin 2, begin 3" {
			t.Errorf("the work was told: %s", story)
		}
	})
}

func TestGrowingGroupRebalancesInBatches(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const members = 40
		a := newArena(t)
		a.topic("t", members)
		var rebalances atomic.Int64
		var want []string
		for i := range members {
			cfg := membership.Config{ID: fmt.Sprintf("m%02d", i)}
			if i == 0 {
				cfg.Listener.Rebalanced = func(rebalance.Rebalanced) { rebalances.Add(1) }
			}
			defer a.join(cfg, nil).leave()
			want = append(want, fmt.Sprintf("t/%d:%s-0", i, cfg.ID))
			time.Sleep(40 * time.Millisecond)
		}
		time.Sleep(2 * time.Second)
		a.ownedAs(0, strings.Join(want, " "))
		if n := rebalances.Load(); n > 24 { // the first 16 join at once
			t.Errorf("%d joins have caused %d rebalances", members, n)
		}
	})
}

func TestMemberWaitsBeforeItJoinsASlowStore(t *testing.T) {
	for slowFor, joinsBy := range map[time.Duration]time.Duration{10 * time.Second: 20 * time.Second, time.Hour: 3 * time.Minute} {
		bubble.Test(t, func(t *testing.T) {
			a := newArena(t)
			a.topic("t", 1)
			began := time.Now()
			var requests atomic.Int64
			defer a.join(membership.Config{ID: "a", Store: tapped{Store: a.st, before: func(ctx context.Context, _ registry.Txn) {
				requests.Add(1)
				if time.Since(began) < slowFor {
					pause.Sleep(ctx, time.Second)
				}
			}}}, nil).leave()
			time.Sleep(10 * time.Second)
			if a.st.Leases() != 0 || requests.Load() > 5 {
				t.Errorf("%d leases and %d requests while the store is slow", a.st.Leases(), requests.Load())
			}
			a.ownedAs(joinsBy-time.Since(began), "t/0:a-0")
		})
	}
}

// lateLists is a store whose lists time out until some time.
type lateLists struct {
	registry.Store
	until time.Time
	fired func()
}

func (s lateLists) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if time.Now().Before(s.until) && slices.ContainsFunc(t.Then, func(op registry.Op) bool { return op.Prefix }) {
		s.fired()
		return registry.TxnResult{}, registry.ErrSlow
	}
	return s.Store.Txn(ctx, t)
}

func (s lateLists) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if time.Now().Before(s.until) {
		return registry.RangeResult{}, registry.ErrSlow
	}
	return s.Store.Range(ctx, r)
}

func TestMemberRepeatsAFirstListThatTimesOut(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 1)
		slow := lateLists{a.st, time.Now().Add(time.Minute), a.fault("a list that times out")}
		impatient, patient := a.join(membership.Config{ID: "a", Store: slow}, nil), a.join(membership.Config{ID: "b", Store: slow}, nil)
		defer patient.leave()
		time.Sleep(59 * time.Second)
		impatient.leave()
		a.ownedAs(10*time.Second, "t/0:b-0")
	})
}

func TestQueuedWritesAreNotRepeated(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 1)
		var writes atomic.Int64
		var prompt atomic.Bool
		m := a.join(membership.Config{ID: "a", Store: tapped{Store: a.st, before: func(ctx context.Context, txn registry.Txn) {
			if txn.Then[0].Kind != registry.OpGet && !prompt.Load() {
				writes.Add(1)
				pause.Sleep(ctx, 15*time.Second)
			}
		}}}, nil)
		time.Sleep(31 * time.Second)
		a.ownedAs(0, "t/0:a-0")
		a.order(pauseOf("t"))
		time.Sleep(16 * time.Second)
		a.ownedAs(0, "")
		if n := writes.Load(); n != 3 {
			t.Errorf("%d writes for a registration, a claim and a release", n)
		}
		prompt.Store(true)
		m.leave()
	})
}

func TestOnlyALoneMemberWatchesItsTopicAsAWhole(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 4)
		var single atomic.Int64
		m := a.join(membership.Config{ID: "a", Store: &cable{Store: a.st, between: func(string) { single.Add(1) }}}, nil)
		losesKey := func(n int32) {
			t.Helper()
			time.Sleep(time.Second)
			m.story()
			a.write(registry.Delete(a.group.Owner(registry.Partition{Topic: "t", Home: 1, Number: n})))
			time.Sleep(time.Second)
			if got := m.story(); got != fmt.Sprintf("begin %d, lost %[1]d: owner key is gone", n) {
				t.Errorf("told: %s", got)
			}
		}
		losesKey(0)
		if n := single.Load(); n != 0 {
			t.Errorf("a lone member watches %d single keys", n)
		}
		other := a.join(membership.Config{ID: "b"}, nil)
		losesKey(1)
		if n := single.Load(); n < 2 {
			t.Errorf("beside another, the member watches %d single keys", n)
		}
		a.endAll(m, other)
	})
}
