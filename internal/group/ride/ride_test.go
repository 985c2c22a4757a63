package ride

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// guarded counts requests, and refuses a whole transaction that names one key, as etcd does.
type guarded struct {
	registry.Store
	denied   string
	requests int
}

func (g *guarded) names(t registry.Txn) bool {
	return slices.ContainsFunc(t.Then, func(op registry.Op) bool {
		if op.Kind == registry.OpTxn {
			return g.names(*op.Txn)
		}
		return op.Key == g.denied
	})
}

func (g *guarded) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	g.requests++
	if g.names(t) {
		return registry.TxnResult{}, registry.ErrPermission
	}
	return g.Store.Txn(ctx, t)
}

func put(key string, conditions ...registry.Cond) registry.Txn {
	return registry.Txn{If: conditions, Then: []registry.Op{registry.Put(key, []byte("v"), 0)}}
}

func TestOnlyAReadThatHasRunSaysAbsent(t *testing.T) {
	there, missing := registry.Get("/there"), registry.Get("/missing")
	for name, c := range map[string]struct {
		denied   string
		txn      registry.Txn
		known    bool
		requests int
	}{
		"permitted":         {txn: put("/a"), known: true, requests: 1},
		"a read is denied":  {denied: "/there", txn: put("/a"), requests: 2},
		"a condition fails": {txn: put("/a", registry.Absent("/there")), requests: 1},
	} {
		inner := memory.New()
		if _, err := inner.Txn(t.Context(), put("/there")); err != nil {
			t.Fatal(err)
		}
		g := &guarded{Store: inner, denied: c.denied}
		st := Along(g, there, missing)
		res, err := st.Txn(t.Context(), c.txn)
		if err != nil || res.Succeeded != (c.txn.If == nil) || len(res.Items) > 1 || g.requests != c.requests {
			t.Errorf("%s: %+v and %v after %d requests", name, res, err, g.requests)
		}
		if st.Absent(missing) != c.known || st.Absent(missing, there) {
			t.Errorf("%s: wrong keys are absent in %+v", name, st.Result)
		}
		if kv, err := st.GetKey(t.Context(), "/there"); kv == nil || err != nil {
			t.Errorf("%s: the key is %v, with %v", name, kv, err)
		}
	}
}

func TestPassengerRunsOnceUnlessTheWriteFails(t *testing.T) {
	for name, c := range map[string]struct {
		denied   string
		write    registry.Txn
		want     error
		requests int
	}{
		"together":                {write: put("/first"), requests: 1},
		"the write does not hold": {write: put("/first", registry.CreatedAt("/first", 7)), requests: 2},
		"the write is denied":     {denied: "/first", write: put("/first"), want: registry.ErrPermission, requests: 2},
		"the passenger is denied": {denied: "/second", write: put("/first"), want: registry.ErrPermission, requests: 3},
	} {
		g := &guarded{Store: memory.New(), denied: c.denied}
		res, err := With(g, func(ctx context.Context, st registry.Store) error {
			_, err := st.Txn(ctx, c.write)
			return err
		}).Txn(t.Context(), put("/second"))
		kv, _, _ := registry.GetKey(t.Context(), g, "/second")
		if !errors.Is(err, c.want) || (kv != nil) != (c.want == nil) || g.requests != c.requests {
			t.Errorf("%s: %v after %d requests, and the key is %v", name, err, g.requests, kv)
		}
		if kv != nil && (kv.ModRevision != res.Revision || kv.Version > 1) {
			t.Errorf("%s: %+v is the result of %+v", name, kv, res)
		}
	}
}

func TestDeniedWriteIsNotRepeatedForAnotherRider(t *testing.T) {
	g := &guarded{Store: memory.New(), denied: "/first"}
	st := Along(With(g, func(ctx context.Context, st registry.Store) error {
		_, err := st.Txn(ctx, put("/first"))
		return err
	}), registry.Get("/a"))
	if _, err := st.Txn(t.Context(), put("/second")); !errors.Is(err, registry.ErrPermission) || g.requests != 2 {
		t.Errorf("%v after %d requests", err, g.requests)
	}
}
