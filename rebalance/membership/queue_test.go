package membership_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// queueingStore is always slow, and admits a member whenever admit yields.
type queueingStore struct {
	registry.Store
	admit           chan struct{}
	requests, turns atomic.Int64
}

func (s *queueingStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	s.requests.Add(1)
	pause.Sleep(ctx, time.Second)
	return s.Store.Txn(ctx, t)
}

func (s *queueingStore) AwaitTurn(ctx context.Context, _ string) (func(), error) {
	select {
	case <-s.admit:
		s.turns.Add(1)
		return sync.OnceFunc(func() { s.turns.Add(-1) }), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func TestMemberAsksNothingInTheQueueAndEndsItsTurn(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 1)
		st := &queueingStore{Store: a.st, admit: make(chan struct{})}
		join := func() (stop func() error) {
			return a.runWork(func(ctx context.Context, _ *membership.Ownership) error { <-ctx.Done(); return nil },
				func(c *membership.Config) { c.Store = st })
		}
		stop := join()
		time.Sleep(2 * time.Minute)
		if n := st.requests.Load(); n != 1 || a.owners() != "" {
			t.Errorf("%d requests before the turn, and the owners are %q", n, a.owners())
		}
		st.admit <- struct{}{}
		a.ownedAs(10*time.Second, "t/0:a-0")
		if st.turns.Load() != 0 {
			t.Error("the turn outlasts the registration")
		}
		a.must(stop())

		stop = join()
		time.Sleep(time.Minute)
		a.must(stop()) // a stop ends the wait
		a.nothingLeft()
	})
}
