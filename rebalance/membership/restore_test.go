package membership_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/restoretest"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// replaceable is the address of a store, behind which another store can appear. Its watches go
// on at their revision without a word, as those of etcd's client do.
type replaceable struct {
	mu       sync.Mutex
	store    *memory.Store
	life     context.Context
	end      context.CancelFunc
	earliest *memory.Store // for the clock
}

func newReplaceable(st *memory.Store) *replaceable {
	r := &replaceable{earliest: st, end: func() {}}
	r.replace(st)
	return r
}

func (r *replaceable) replace(st *memory.Store) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.end()
	r.store = st
	r.life, r.end = context.WithCancel(context.Background())
}

// bound returns the present store, and a context that ends when it is replaced.
func (r *replaceable) bound(ctx context.Context) (*memory.Store, context.Context) {
	r.mu.Lock()
	defer r.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(r.life, cancel)
	return r.store, ctx
}

func (r *replaceable) present() *memory.Store {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.store
}

func (r *replaceable) Now() time.Duration { return r.earliest.Now() }

func (r *replaceable) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	return r.present().Txn(ctx, t)
}

func (r *replaceable) Range(ctx context.Context, q registry.RangeRequest) (registry.RangeResult, error) {
	return r.present().Range(ctx, q)
}

func (r *replaceable) RoundTrip() time.Duration { return 0 }

func (r *replaceable) AwaitTurn(context.Context, string) (func(), error) {
	return nil, errors.ErrUnsupported
}

func (r *replaceable) ChecksLeases(context.Context, int) bool { return false }

func (r *replaceable) RequestProgress(ctx context.Context, streams ...registry.WatchStream) error {
	return r.present().RequestProgress(ctx, streams...)
}

func (r *replaceable) Grant(ctx context.Context, ttl time.Duration) (registry.Lease, error) {
	return r.present().Grant(ctx, ttl)
}

func (r *replaceable) Revoke(ctx context.Context, id registry.LeaseID) error {
	return r.present().Revoke(ctx, id)
}

func (r *replaceable) Remaining(ctx context.Context, id registry.LeaseID) (time.Duration, error) {
	return r.present().Remaining(ctx, id)
}

func (r *replaceable) KeepAlive(ctx context.Context, id registry.LeaseID, hints ...registry.KeepAliveHints) (registry.KeepAliver, error) {
	st, ctx := r.bound(ctx)
	return st.KeepAlive(ctx, id, hints...)
}

func (r *replaceable) WatchKey(ctx context.Context, key string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	st, ctx := r.bound(ctx)
	return st.WatchKey(ctx, key, from, hints...)
}

func (r *replaceable) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	out := make(chan registry.WatchResponse)
	go func() {
		defer close(out)
		for ctx.Err() == nil {
			st, life := r.bound(ctx)
			for res := range st.Watch(life, prefix, from, hints...) {
				from = max(from, res.Revision+1)
				select {
				case out <- res:
				case <-ctx.Done():
				}
			}
		}
	}()
	return out
}

func TestMemberOutlivesARestore(t *testing.T) {
	for _, strategy := range []string{rebalance.StrategyRange, rebalance.StrategySticky} {
		for _, writes := range []int{0, 90, 100, 110, 500} { // the former registry had 100
			t.Run(fmt.Sprint(strategy, "/", writes), func(t *testing.T) {
				bubble.Test(t, func(t *testing.T) { outliveRestore(t, strategy, writes) })
			})
		}
	}
}

func outliveRestore(t *testing.T, strategy string, writes int) {
	a := newArena(t)
	a.damaged = true // tokens begin again
	age := func(n int) {
		for range n {
			a.write(registry.Put("/other", nil, 0))
		}
	}
	a.topic("t", 2)
	address := newReplaceable(a.st)
	defer func() { address.end() }()
	stays := a.join(membership.Config{ID: "a", Store: address, Strategies: []string{strategy}}, nil)
	defer stays.leave()
	goes := a.join(membership.Config{ID: "b", Strategies: []string{strategy}}, nil)
	time.Sleep(time.Second)
	var backup strings.Builder
	_, err := registry.Backup(t.Context(), a.st, a.root, &backup)
	a.must(err)
	age(100)
	time.Sleep(time.Second)

	a.st = memory.New()
	_, err = restoretest.Unguarded(t.Context(), a.st, a.root, strings.NewReader(backup.String()))
	a.must(err)
	age(writes)
	before := a.st.Revision()
	address.replace(a.st)
	goes.leave() // from the former registry
	time.Sleep(10 * time.Second)
	owners := a.list(a.group.Owners())
	if len(owners) != 2 {
		t.Fatalf("owned as %q after %d writes", a.owners(), a.st.Revision()-before)
	}
	if n := a.st.Revision() - before; n > 10 || a.log.Contains("registering again") {
		t.Errorf("%d writes; registered again: %v", n, a.log.Contains("registering again"))
	}
}
