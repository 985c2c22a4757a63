package etcdclient

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/registry"
)

// intercepted starts an etcd that passes the result of each call through edit.
func intercepted(t *testing.T, edit func(method string, res any) error) string {
	return etcdtest.Start(t, func(c *embed.Config) {
		c.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.ChainUnaryInterceptor(
			func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
				res, err := handle(ctx, req)
				if err != nil {
					return nil, err
				}
				return res, edit(info.FullMethod, res)
			})}
	})
}

func TestOutcomeOfAFailedWrite(t *testing.T) {
	t.Parallel()
	var answer atomic.Pointer[error]
	st := openAt(t, intercepted(t, func(method string, _ any) error {
		if method == pb.KV_Txn_FullMethodName {
			return *answer.Load()
		}
		return nil
	}))
	write := registry.Txn{Else: []registry.Op{registry.Nested(registry.Txn{Then: []registry.Op{registry.Put("/a", nil, 0)}})}}
	for _, c := range []struct {
		answer  error
		unknown bool
		also    error
	}{
		{rpctypes.ErrGRPCNoSpace, true, ErrNoSpace},
		{rpctypes.ErrGRPCTimeout, true, ErrNoQuorum},
		{rpctypes.ErrGRPCTimeoutDueToLeaderFail, true, ErrNoQuorum},
		{rpctypes.ErrGRPCTimeoutDueToConnectionLost, true, ErrNoQuorum},
		{rpctypes.ErrGRPCStopped, true, nil},
		{status.Error(codes.Unavailable, "keepalive ping failed to receive ACK within timeout"), true, nil},
		{status.Error(codes.Internal, "stream terminated by RST_STREAM"), true, nil},
		{rpctypes.ErrGRPCCorrupt, false, ErrCorrupt},
		{rpctypes.ErrGRPCLeaseNotFound, false, registry.ErrLeaseNotFound},
		{rpctypes.ErrGRPCPermissionDenied, false, registry.ErrPermission},
		{rpctypes.ErrGRPCRequestTooManyRequests, false, nil},
		{rpctypes.ErrGRPCRequestTooLarge, false, nil},
		{status.Error(codes.ResourceExhausted, "received message larger than max"), false, nil},
	} {
		answer.Store(&c.answer)
		_, err := st.Txn(t.Context(), write)
		_, errVia := st.TxnVia(t.Context(), clientv3.RetryKVClient(st.Client()), write)
		for _, err := range []error{err, errVia} {
			if err == nil || errors.Is(err, ErrUnknown) != c.unknown || c.also != nil && !errors.Is(err, c.also) {
				t.Errorf("%v became %q; want unknown: %t, and %v", c.answer, err, c.unknown, c.also)
			}
		}
	}
	// A caller that repeats on ErrUnknown must come to an end.
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := st.Txn(ended, write); !errors.Is(err, context.Canceled) || errors.Is(err, ErrUnknown) {
		t.Errorf("with an ended context: %v", err)
	}
	st.Close()
	if _, err := st.Txn(t.Context(), write); err == nil || errors.Is(err, ErrUnknown) {
		t.Errorf("after Close: %v", err)
	}
}

// The servers of all versions of etcd send this text, so it must outlast a rewording in the library.
func TestLearnersRefusalIsKnownByItsReleasedText(t *testing.T) {
	if !refusedByLearner(status.Error(codes.Unavailable, "etcdserver: rpc not supported for learner")) {
		t.Errorf("the library now says %q", rpctypes.ErrGRPCNotSupportedForLearner)
	}
}
