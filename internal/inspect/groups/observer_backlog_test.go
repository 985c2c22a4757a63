package groups_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// overloadedStore takes a second for each list, and delivers an event of a watch each second, while it is told to.
type overloadedStore struct {
	*memory.Store
	lists, events atomic.Bool
}

func (s *overloadedStore) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if r.Prefix && s.lists.Load() {
		pause.Sleep(ctx, time.Second)
	}
	return s.Store.Range(ctx, r)
}

func (s *overloadedStore) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	in, out := s.Store.Watch(ctx, prefix, from, hints...), make(chan registry.WatchResponse)
	go func() {
		defer close(out)
		for r := range in {
			parts := []registry.WatchResponse{r}
			if len(r.Events) > 1 && prefix == root.Groups() {
				parts = nil
				for i, e := range r.Events {
					parts = append(parts, registry.WatchResponse{Revision: e.ModRevision, Events: r.Events[i : i+1]})
				}
			}
			for _, part := range parts {
				if s.events.Load() && prefix == root.Groups() {
					pause.Sleep(ctx, time.Second)
				}
				select {
				case out <- part:
				case <-ctx.Done():
				}
			}
		}
	}()
	return out
}

func TestObserverThatIsBehindSaysSo(t *testing.T) {
	for _, late := range []string{"lists", "events"} {
		t.Run(late, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				st := &overloadedStore{Store: memory.New()}
				put(t, st, root.Topic("t"), `{"version":1,"partitions":{"0":[1]},"no_log":true}`)
				o := observe(t, st)
				kinds := func() map[groups.TroubleKind]int {
					found := map[groups.TroubleKind]int{}
					for _, r := range o.Latest().Status().Troubles {
						if r.Kind == groups.TroubleOwnerless || r.Kind == groups.TroubleBehind {
							found[r.Kind]++
						}
					}
					return found
				}
				time.Sleep(10 * time.Second)
				var stages []*stage
				for i := range 100 {
					s := &stage{t, st.Store, root.Group(fmt.Sprint("g", i)), map[string]registry.LeaseID{}}
					s.member("a", byRange, map[string]int32{"t": 1})
					stages = append(stages, s)
				}
				time.Sleep(2 * time.Second) // they are seen without owners
				st.lists.Store(late == "lists")
				st.events.Store(late == "events")
				for _, s := range stages {
					s.put(s.paths.Owners()+"t/1-0", "a-0", s.leases["a"])
				}
				time.Sleep(12 * time.Second)
				for range 10 {
					if time.Sleep(time.Second); fmt.Sprint(kinds()) != "map[observer_behind:1]" {
						t.Fatalf("while it is behind: %v", kinds())
					}
				}
				st.lists.Store(false)
				st.events.Store(false)
				if time.Sleep(20 * time.Second); len(kinds()) > 0 {
					t.Errorf("after it has caught up: %v", kinds())
				}
			})
		})
	}
}

// Such a group has neither offsets nor lag.
func TestCollapseIsNotHealthy(t *testing.T) {
	for _, action := range []string{registry.ActionClaimed, registry.ActionReleased} {
		bubble.Test(t, func(t *testing.T) {
			st := memory.New()
			put(t, st, root.Topic("t"), `{"version":1,"partitions":{"0":[1]},"no_log":true}`)
			s := &stage{t, st, root.Group("g"), map[string]registry.LeaseID{}}
			s.member("a", byRange, map[string]int32{"t": 1})
			s.put(s.paths.Owners()+"t/1-0", "a-0", s.leases["a"])
			record := func(action, event string, n uint64) {
				entry := registry.HistoryRecord{Member: "a", Action: action, Partitions: map[string][]string{"t": {"1-0"}}, Causes: history.Of("a", event)}
				if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{history.Put(s.paths, entry, time.Now().UnixMilli(), n)}}); err != nil {
					t.Fatal(err)
				}
			}
			record(registry.ActionClaimed, history.Joined, 1)
			o := observe(t, st)
			time.Sleep(10 * time.Second)
			want := 1
			if action == registry.ActionReleased {
				record(action, history.Left, 2)
				want = 0
			}
			if err := st.Revoke(t.Context(), s.leases["a"]); err != nil {
				t.Fatal(err)
			}
			time.Sleep(5 * time.Second)
			if status := o.Latest().Status(); len(status.Unknown) != want {
				t.Errorf("%s: at first, unknown is %q", action, status.Unknown)
			}
			time.Sleep(35 * time.Second)
			if found := o.Latest().Status().Troubles; len(found) != want || want > 0 && found[0].Kind != groups.TroubleMembersLost {
				t.Errorf("%s: troubles %+v", action, found)
			}
		})
	}
}
