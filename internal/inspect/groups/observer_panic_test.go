package groups_test

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// panicky panics once when it is armed: in Txn, which polls call, or in Range.
type panicky struct {
	registry.Store
	inTxn, inRange atomic.Bool
}

func (s *panicky) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if s.inTxn.Swap(false) {
		panic(contain.Drill)
	}
	return s.Store.Txn(ctx, t)
}

func (s *panicky) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if r.Key == root.Group("g").Prefix() && s.inRange.Swap(false) {
		panic(contain.Drill)
	}
	return s.Store.Range(ctx, r)
}

func TestObserverRunsAgainAfterAPanic(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st, o := &panicky{Store: memory.New()}, groups.NewObserver()
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() {
			contain.New(prometheus.NewRegistry(), slog.New(slog.DiscardHandler)).Run(t.Context(), contain.Observer, func() {
				o.Run(t.Context(), groups.ObserverOptions{Store: st, Root: root})
			})
		})
		changed, cancel := o.Subscribe("")
		defer cancel()
		await := func(what string, done func(*groups.Observation) bool) {
			t.Helper()
			for deadline := time.After(time.Minute); !done(o.Latest()); {
				select {
				case <-changed:
				case <-deadline:
					t.Fatalf("%s: %+v", what, o.Latest())
				}
			}
		}
		for i, armed := range []*atomic.Bool{&st.inTxn, &st.inRange} {
			armed.Store(true)
			put(t, st.Store, root.Group("g").ID(string(rune('a'+i))), registration)
			await("the failure", func(l *groups.Observation) bool { return l.Err != nil && l.Outdated() && l.Groups == nil })
			await("the new start", func(l *groups.Observation) bool { return len(l.Groups) == 1 && l.Groups[0].Members == i+1 })
		}
	})
}
