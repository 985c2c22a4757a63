package etcdclient

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// The delay is beyond longestSilence, after which a Store with a session asks the other members.
func TestMemberWithoutASessionDialsNobodyWhileEtcdIsSlow(t *testing.T) {
	t.Parallel()
	var delay, questions atomic.Int64
	var first, second atomic.Pointer[string] // the clients' addresses
	members := etcdtest.StartCluster(t, 3, func(c *embed.Config) {
		c.ElectionMs = 5000 // so that a standstill causes no election
		c.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.ChainUnaryInterceptor(
			func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
				p, _ := peer.FromContext(ctx)
				if from := p.Addr.String(); !first.CompareAndSwap(nil, &from) && *first.Load() != from {
					second.Store(&from)
				}
				if d := time.Duration(delay.Load()); d > 0 && info.FullMethod != pb.Maintenance_Status_FullMethodName {
					pause.Sleep(ctx, d)
					if info.FullMethod == pb.Cluster_MemberList_FullMethodName {
						questions.Add(1)
					}
				}
				return handle(ctx, req)
			})}
	})
	st := openAt(t, members[0])
	delay.Store(int64(longestSilence + time.Second))
	wait.Until(t, "a slow question has been answered", func() bool {
		if _, err := st.Range(within(t, longEnough), registry.RangeRequest{Key: "/a"}); err != nil {
			t.Fatal(err)
		}
		return questions.Load() > 0
	})
	if other := second.Load(); other != nil {
		t.Errorf("it has opened a second connection, from %s", *other)
	}
}
