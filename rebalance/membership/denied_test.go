package membership_test

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/leasecheck"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// limitedStore denies the owner keys of the topic "secret" until they are granted, and all reads once revoked has ended.
type limitedStore struct {
	registry.Store
	granted atomic.Bool
	revoked context.Context
}

func writesSecret(t registry.Txn) bool {
	return slices.ContainsFunc(slices.Concat(t.Then, t.Else), func(op registry.Op) bool {
		if op.Kind == registry.OpTxn {
			return writesSecret(*op.Txn)
		}
		return strings.Contains(op.Key, "/owners/secret/")
	})
}

func (s *limitedStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if writesSecret(t) && !s.granted.Load() {
		return registry.TxnResult{}, registry.ErrPermission
	}
	return s.Store.Txn(ctx, t)
}

func (s *limitedStore) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if s.revoked.Err() != nil {
		return registry.RangeResult{}, registry.ErrPermission
	}
	return s.Store.Range(ctx, r)
}

func (s *limitedStore) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	if s.revoked.Err() != nil {
		refused := make(chan registry.WatchResponse, 1)
		refused <- registry.WatchResponse{Err: registry.ErrPermission}
		close(refused)
		return refused
	}
	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(s.revoked, cancel)
	return s.Store.Watch(ctx, prefix, from, hints...)
}

func TestMemberWithLimitedRights(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		topics := map[string]int32{"open": 1, "secret": 1, "t": 1}
		for name := range topics {
			a.topic(name, 1)
		}
		revoked, revoke := context.WithCancel(t.Context())
		defer revoke()
		st := &limitedStore{Store: a.st, revoked: revoked}
		var log locked.Buffer
		stop := a.runWork(func(context.Context, *membership.Ownership) error { return nil },
			loggingTo(&log), func(c *membership.Config) { c.Store, c.Subscription.Topics = st, topics })
		defer func() { a.must(stop()) }()

		a.ownedAs(time.Second, "open/0:a-0 t/0:a-0")
		time.Sleep(time.Minute)
		if n := strings.Count(log.String(), "claim denied"); n == 0 || n > 70 {
			t.Errorf("%d denials are logged in a minute", n)
		}
		st.granted.Store(true)
		a.ownedAs(3*time.Second, "open/0:a-0 secret/0:a-0 t/0:a-0")

		st.granted.Store(false)
		first := a.join(membership.Config{ID: "A", Subscription: membership.Subscription{Topics: topics}}, nil)
		defer first.leave()
		a.ownedAs(3*time.Second, "open/0:A-0 secret/0:A-0 t/0:A-0")

		revoke()
		time.Sleep(time.Minute)
		if !log.HasLine("refuses this member", "permission") || log.HasLine("does not answer") {
			t.Errorf("after the revocation, the log has:\n%s", log.String())
		}
	})
}

// The second claim comes when the lease has all keys of the first.
func TestClaimsAreShortForALimitedRole(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		st := leasecheck.New(a.st)
		a.topic("t", 1000)
		stop := a.runWork(func(ctx context.Context, _ *membership.Ownership) error { <-ctx.Done(); return nil },
			func(c *membership.Config) {
				c.Store = st
				c.Subscription.Topics = map[string]int32{"t": 1, "later": 1}
			})
		defer func() { a.must(stop()) }()
		wait.Until(t, "the first topic is claimed", func() bool { return len(a.list(a.group.Owners())) == 1000 })
		a.topic("later", 100)
		wait.Until(t, "the second topic is claimed", func() bool { return len(a.list(a.group.Owners())) == 1100 })
		st.WantShort(t, 1100)
	})
}
