package etcdclient

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"

	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// The member behaves like a follower that has passed the renewal to a leader that has frozen.
func TestRenewalThatHangsEndsWithTheElection(t *testing.T) {
	t.Parallel()
	var elections atomic.Uint64
	member := etcdtest.Start(t, func(c *embed.Config) {
		c.GRPCAdditionalServerOptions = []grpc.ServerOption{
			grpc.ChainUnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
				res, err := handle(ctx, req)
				if list, ok := res.(*pb.MemberListResponse); ok && err == nil {
					list.Header.RaftTerm += elections.Load()
				}
				return res, err
			}),
			grpc.ChainStreamInterceptor(func(server any, s grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
				if info.FullMethod == pb.Lease_LeaseKeepAlive_FullMethodName {
					elections.Add(1)
					<-s.Context().Done()
				}
				return handle(server, s)
			}),
		}
	})
	st := openAt(t, member, deadEndpoint())
	ctx := within(t, quietDelay/2) // a regular question would come later
	stream, err := st.KeepAlive(ctx, 1)
	if err != nil {
		t.Fatal(err)
	}
	if err := stream.Send(); err != nil {
		t.Fatal(err)
	}
	wait.Until(t, "the renewal hangs", func() bool { return elections.Load() > 0 })
	if _, err := stream.Recv(); err == nil || ctx.Err() != nil {
		t.Errorf("the renewal has ended with %v, and its context with %v", err, ctx.Err())
	}
}

func TestOnlyAnOrdinaryViewKeepsTheStoreAsking(t *testing.T) {
	t.Parallel()
	st := openOwn(t)
	<-openView(t, st, registry.ViewOptions{Quiet: true, Stall: time.Second}, "/a/").Watching()
	ordinary := openView(t, st, registry.ViewOptions{}, "/b/")
	wait.Until(t, "the Store asks often", func() bool { return st.conns.watches.Load() > 0 })
	ordinary.Close()
	wait.Until(t, "the Store is quiet", func() bool { return st.conns.watches.Load() == 0 })
}

// A session replaces the stream of an overdue renewal. To open the new one is no answer.
func TestQuestionWaitsUntilARenewalIsAnsweredOrNoneIsLeft(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	var p pendingRenewals
	waits := func() bool { return p.await(ended) != nil }
	first, opening := p.begin(), p.begin()
	if opening(false); !waits() {
		t.Error("a stream that has opened ends the wait")
	}
	second := p.begin()
	if second(true); waits() {
		t.Error("an answer does not end the wait")
	}
	third := p.begin()
	if first(false); !waits() {
		t.Error("a renewal from before the answer ends the wait for a later one")
	}
	if third(false); waits() {
		t.Error("it waits although no renewal is left")
	}
}
