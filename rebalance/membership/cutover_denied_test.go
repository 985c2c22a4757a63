package membership_test

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// clusterlessStore denies reads below /cluster/ until they are granted.
type clusterlessStore struct {
	registry.Store
	granted atomic.Bool
}

func (s *clusterlessStore) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if strings.HasPrefix(r.Key, "/cluster/") && !s.granted.Load() {
		return registry.RangeResult{}, registry.ErrPermission
	}
	return s.Store.Range(ctx, r)
}

func (s *clusterlessStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if readsCluster(t) && !s.granted.Load() {
		return registry.TxnResult{}, registry.ErrPermission
	}
	return s.Store.Txn(ctx, t)
}

func readsCluster(t registry.Txn) bool {
	return slices.ContainsFunc(t.Then, func(op registry.Op) bool {
		if op.Kind == registry.OpTxn {
			return readsCluster(*op.Txn)
		}
		return strings.HasPrefix(op.Key, "/cluster/")
	})
}

func TestMemberThatCannotSeeTheCutoverWaitsAndNamesTheRight(t *testing.T) {
	daemon := func(fields string) registry.Op {
		return registry.Put(registry.Root("").Broker(9), []byte(`{"version":1,"host":"node","port":9092`+fields+`}`), 0)
	}
	for name, end := range map[string]func(*arena, *clusterlessStore){
		"the right is granted": func(_ *arena, st *clusterlessStore) { st.granted.Store(true) },
		"the flag is dropped":  func(a *arena, _ *clusterlessStore) { a.write(daemon("")) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				a := newArena(t)
				a.topic("t", 1)
				a.write(daemon(`,"zookeeper_from":true`))
				st := &clusterlessStore{Store: a.st}
				var log locked.Buffer
				stop := a.runWork(func(ctx context.Context, _ *membership.Ownership) error { <-ctx.Done(); return nil },
					loggingTo(&log), func(c *membership.Config) { c.Store = st })
				defer func() { a.must(stop()) }()
				time.Sleep(time.Minute)
				if owners := a.owners(); owners != "" || !log.HasLine("--zookeeper-from", "read on the prefix /cluster/") {
					t.Fatalf("the owners are %q, and the log has:\n%s", owners, log.String())
				}
				end(a, st)
				a.ownedAs(3*time.Second, "t/0:a-0")
			})
		})
	}
}
