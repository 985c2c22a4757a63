package groupregistry

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/historytest"
	"github.com/muster-io/muster/registry"
)

func rebalance(generation int32) group.Rebalance {
	return group.Rebalance{Group: "g", Generation: generation, Members: 2, Protocol: "range", Member: "x",
		Reason: "x joined", Ended: time.UnixMilli(1796009631365)}
}

// generations lets the Writer finish in virtual time, and reads the history of group g.
func generations(t *testing.T, st *faultyStore) (list []int32) {
	t.Helper()
	time.Sleep(time.Minute)
	entries, bad, err := historytest.Read(t.Context(), st.Store, root.Group("g"))
	if err != nil || bad != nil {
		t.Fatal(bad, err)
	}
	for _, e := range entries {
		list = append(list, e.Generation)
	}
	return list
}

func TestEntries(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := newFaultyStore()
		w, _ := start(t, st, nil)
		w.Record(rebalance(9))
		w.Record(rebalance(9))
		w.Record(group.Rebalance{Group: "g", Generation: 10, Reason: "\xff" + strings.Repeat("é", 30_000), Ended: rebalance(9).Ended})
		if got := generations(t, st); !slices.Equal(got, []int32{9, 10}) {
			t.Fatalf("generations %v", got)
		}
		kvs, _, err := registry.List(t.Context(), st, "/", 0)
		must(t, err)
		got := map[string]string{}
		for _, kv := range kvs {
			got[strings.TrimPrefix(kv.Key, "/kc/consumers/g/history/c1796009631365-")] = string(kv.Value)
		}
		const want = `{"version":1,"timestamp":"1796009631365","member":"x","action":"claimed","reason":"x joined","strategy":"range","generation":9,"members":2}`
		if got["000009"] != want || len(got["000010"]) > 2*maxReasonBytes || !strings.Contains(got["000010"], `"member":"coordinator","action":"released"`) {
			t.Errorf("got %q", got)
		}
	})
}

func TestHistoryIsBoundedAcrossRestarts(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := newFaultyStore()
		var last int32
		for range 17 {
			w, stop := start(t, st, nil)
			for range 77 {
				last++
				w.Record(rebalance(last))
			}
			got := generations(t, st)
			if n := len(got); n > 1000 || n < min(int(last), 900) || got[n-1] != last || !slices.IsSorted(got) {
				t.Fatalf("after generation %d: %v", last, got)
			}
			stop()
		}
		if n := st.ranges.Load(); n > int64(last/pruneEvery) {
			t.Errorf("%d lists for %d entries", n, last)
		}
	})
}

func TestForgetSparesOtherKeysAndWorksWhileFull(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st, g := newFaultyStore(), root.Group("g")
		want := []string{g.HistoryEntry(1, "c", 1), g.Migration(), g.Offset(registry.Partition{Topic: "t"}), g.Protocol(), g.Since()}
		put(t, st, want...)
		w, _ := start(t, st, nil)
		w.Record(rebalance(1))
		synctest.Wait()
		st.full.Store(true)
		st.refused.On(t)
		w.Record(rebalance(2))
		w.Forget("g")
		synctest.Wait()
		if got := keysUnder(t, st, "/"); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestLateChangesSpareReturnedGroup(t *testing.T) {
	for _, late := range []registry.OpKind{registry.OpPut, registry.OpDelete} {
		bubble.Test(t, func(t *testing.T) {
			st := newFaultyStore()
			st.delay.Store(&late)
			w, _ := start(t, st, nil)
			w.Record(rebalance(7))
			w.Forget("g")
			w.Record(rebalance(1))
			time.Sleep(time.Minute)
			st.deliver(t)
			if got := generations(t, st); !slices.Equal(got, []int32{1}) {
				t.Errorf("generations %v", got)
			}
		})
	}
}

func TestBacklogIsBoundedAndDelaysNoClaim(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st, began := newFaultyStore(), time.Now()
		st.delay.Store(new(registry.OpPut))
		w, _ := start(t, st, nil)
		r := rebalance(1)
		r.Reason = strings.Repeat("x", maxReasonBytes)
		for i := range maxQueuedBytes / maxReasonBytes {
			r.Group = fmt.Sprint(i)
			w.Record(r)
		}
		synctest.Wait()
		must(t, <-call(w.Claim, "g"))
		if h := &w.history; time.Since(began) > 0 || h.bytes.Load() > maxQueuedBytes || h.dropped.Load() == 0 {
			t.Errorf("the claim took %s; %d bytes wait, %d entries were dropped", time.Since(began), h.bytes.Load(), h.dropped.Load())
		}
	})
}

func TestTargetsKeepTheMovesThatFit(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := newFaultyStore()
		w, _ := start(t, st, nil)
		small, large := rebalance(2), rebalance(3)
		small.Kind, small.Moved = groupkind.Consumer, 3
		small.Moves = []group.Move{{Topic: "t", From: "a", To: "x"}, {Topic: "t", Partition: 1, To: "x"}, {Topic: "t", Partition: 2, From: "a", To: "x"}}
		large.Kind, large.Moved = groupkind.Consumer, 5000
		for i := range 1000 { // JSON needs six bytes for each of these characters
			large.Moves = append(large.Moves, group.Move{Topic: "t", Partition: int32(i), To: fmt.Sprint(i, strings.Repeat("\x01", 1000))})
		}
		w.Record(small)
		w.Record(large)
		time.Sleep(time.Minute)
		kvs, _, err := registry.List(t.Context(), st, "/", 0)
		must(t, err)
		const want = `"consumer":true,"moved":3,"moves":[{"topic":"t","partitions":[0,2],"from":"a","to":"x"},{"topic":"t","partitions":[1],"to":"x"}]}`
		if got := string(kvs[0].Value); !strings.HasSuffix(got, want) {
			t.Errorf("got %s", got)
		}
		rec, err := registry.ParseHistory(kvs[1])
		if size := len(kvs[1].Value); err != nil || rec.Moved != 5000 || len(rec.Moves) == 0 || size > maxMovesBytes+500 {
			t.Errorf("%d bytes hold %d handovers of %d partitions: %v", size, len(rec.Moves), rec.Moved, err)
		}
	})
}

func TestHistoryIsBoundedWhenEpochsSkip(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := newFaultyStore()
		w, _ := start(t, st, nil)
		for epoch := int32(3); epoch < 2500; epoch += 2 {
			r := rebalance(epoch)
			r.Kind, r.Previous = groupkind.Consumer, epoch-2
			w.Record(r)
		}
		if n, lists := len(generations(t, st)), st.ranges.Load(); n > history.Kept || n < 900 || lists > 25 {
			t.Errorf("%d entries after %d lists", n, lists)
		}
	})
}

func TestTransfersCompleteTheirEntry(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := newFaultyStore()
		w, _ := start(t, st, nil)
		small, large := rebalance(2), rebalance(3)
		small.Started, large.Kind = time.UnixMilli(5), groupkind.Consumer
		w.Record(small)
		small.Again = true
		for i := range int32(1000) {
			move := group.Move{Topic: "t", Partition: i, From: "a", To: "x"}
			if i < 3 {
				small.Transfers = append(small.Transfers, group.Transfer{Move: move, Resumed: time.UnixMilli(7 + int64(i%2))})
			}
			large.Moves, large.Transfers = append(large.Moves, move), append(large.Transfers, group.Transfer{Move: move, Stopped: time.UnixMilli(int64(i))})
		}
		w.Record(large)
		w.Record(small)
		if got := generations(t, st); !slices.Equal(got, []int32{2, 3}) {
			t.Fatalf("generations %v", got)
		}
		kvs, _, err := registry.List(t.Context(), st, "/", 0)
		must(t, err)
		const want = `"started":"5","transfers":[{"topic":"t","partitions":[0,2],"from":"a","to":"x","resumed":"7"},{"topic":"t","partitions":[1],"from":"a","to":"x","resumed":"8"}]}`
		if got := string(kvs[0].Value); !strings.HasSuffix(got, want) {
			t.Errorf("got %s", got)
		}
		rec, err := registry.ParseHistory(kvs[1])
		if size := len(kvs[1].Value); err != nil || !rec.Partial || len(rec.Transfers) == 0 || len(rec.Moves[0].Partitions) != 1000 || size > maxMovesBytes+500 {
			t.Errorf("%d bytes hold %d transfers, partial is %v: %v", size, len(rec.Transfers), rec.Partial, err)
		}
	})
}

func TestHistoryIsBoundedWithinAGeneration(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := newFaultyStore()
		w, _ := start(t, st, nil)
		for i := range 1500 { // all in one millisecond
			r := rebalance(7)
			r.Restart, r.Member = true, fmt.Sprint(i)
			w.Record(r)
		}
		if n := len(generations(t, st)); n > history.Kept || n < 900 {
			t.Errorf("%d entries", n)
		}
	})
}
