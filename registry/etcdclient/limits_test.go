package etcdclient_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"

	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

func openConfigured(t *testing.T, change func(*embed.Config)) *etcdclient.Store {
	t.Helper()
	st, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: []string{etcdtest.Start(t, change)}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { st.Close() })
	return st
}

func TestLimitsAreNamed(t *testing.T) {
	t.Parallel()
	const ops, size = "--max-txn-ops=128", "--max-request-bytes=1572864"
	if err := openConfigured(t, nil).CheckLimits(t.Context(), "/kc"); err != nil {
		t.Errorf("with the defaults: %v", err)
	}
	st := openConfigured(t, func(c *embed.Config) { c.MaxTxnOps, c.MaxRequestBytes = 127, 1500<<10 })
	check := func(err error, flags string) {
		t.Helper()
		if !errors.Is(err, registry.ErrTxnLimit) || errors.Is(err, etcdclient.ErrUnknown) || !strings.HasSuffix(err.Error(), " of "+flags) {
			t.Errorf("got %v, want a refusal that names %s", err, flags)
		}
	}
	check(st.CheckLimits(t.Context(), "/kc"), ops+" and "+size)
	_, err := st.Txn(t.Context(), registry.Txn{Then: slices.Repeat([]registry.Op{registry.Delete("/k")}, 128)})
	check(err, ops)
	for _, n := range []int{1501 << 10, 2040 << 10, 3 << 20} { // refused by etcd, by its gRPC server, and by the client
		_, err = st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/k", make([]byte, n), 0)}})
		check(err, size)
	}
}

func TestOlderEtcdSeesNestedPuts(t *testing.T) {
	t.Parallel()
	var full atomic.Bool
	// Before 3.5.33, 3.6.14 and 3.7.1, the alarm stops only puts at the top level.
	alarm := func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		txn, _ := req.(*pb.TxnRequest)
		if full.Load() && slices.ContainsFunc(slices.Concat(txn.GetSuccess(), txn.GetFailure()), func(op *pb.RequestOp) bool { return op.GetRequestPut() != nil }) {
			return nil, rpctypes.ErrGRPCNoSpace
		}
		return handle(ctx, req)
	}
	st := openConfigured(t, func(c *embed.Config) {
		c.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.ChainUnaryInterceptor(alarm)}
	})
	nested := func(op registry.Op) []registry.Op {
		return []registry.Op{registry.Nested(registry.Txn{Then: []registry.Op{op}})}
	}
	holds, fails := []registry.Cond{registry.Absent("/none")}, []registry.Cond{registry.CreatedAt("/none", 1)}
	for name, txn := range map[string]func(registry.Op) registry.Txn{
		"no condition": func(op registry.Op) registry.Txn { return registry.Txn{Then: nested(op)} },
		"then":         func(op registry.Op) registry.Txn { return registry.Txn{If: holds, Then: nested(op)} },
		"else":         func(op registry.Op) registry.Txn { return registry.Txn{If: fails, Else: nested(nested(op)[0])} },
	} {
		put := txn(registry.Put("/k", []byte(name), 0))
		full.Store(false)
		res, err := st.Txn(t.Context(), put)
		kv, _, _ := registry.GetKey(t.Context(), st, "/k")
		if err != nil || res.Succeeded != (name != "else") || len(res.Items) != 1 || kv == nil || string(kv.Value) != name || kv.ModRevision != res.Revision {
			t.Fatalf("%s: the result %+v (%v) has left %+v", name, res, err, kv)
		}
		full.Store(true)
		if _, err := st.Txn(t.Context(), put); !errors.Is(err, registry.ErrNoSpace) {
			t.Errorf("%s: a put under the alarm: %v", name, err)
		}
		if _, err := st.Txn(t.Context(), txn(registry.Delete("/k"))); err != nil {
			t.Errorf("%s: a deletion under the alarm: %v", name, err)
		}
	}
}
