package etcd

import (
	"context"
	"io"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// oneRenewal is a client that sends one renewal, and ends its stream.
type oneRenewal struct {
	grpc.ServerStream
	ctx    context.Context
	unsent int64
	answer *pb.LeaseKeepAliveResponse
}

func (c *oneRenewal) Context() context.Context { return c.ctx }

func (c *oneRenewal) RecvMsg(message any) error {
	if c.unsent == 0 {
		return io.EOF
	}
	message.(*pb.LeaseKeepAliveRequest).ID, c.unsent = c.unsent, 0
	return nil
}

func (c *oneRenewal) SendMsg(message any) error {
	c.answer = message.(*pb.LeaseKeepAliveResponse)
	return nil
}

// relayAfter returns the relay's answer to a renewal, on a stream whose last answer has renewed the
// lease former for ttl. It returns nil if the relay leaves the renewal to etcd.
func relayAfter(t *testing.T, s *Server, former registry.LeaseID, ttl time.Duration, lease registry.LeaseID) *pb.LeaseKeepAliveResponse {
	t.Helper()
	client := &oneRenewal{ctx: t.Context(), unsent: int64(former)}
	stream := &relayedStream{ServerStream: client, server: s}
	var req pb.LeaseKeepAliveRequest
	if err := stream.RecvMsg(&req); err != nil || client.answer != nil {
		t.Fatalf("the first renewal of a stream got the answer %v, and the error %v", client.answer, err)
	}
	if err := stream.SendMsg(&pb.LeaseKeepAliveResponse{ID: req.ID, TTL: int64(ttl.Seconds())}); err != nil {
		t.Fatal(err)
	}
	client.unsent, client.answer = int64(lease), nil
	if toEtcd := stream.RecvMsg(&req) == nil; toEtcd == (client.answer != nil) {
		t.Fatalf("passed to etcd: %v; the relay's answer: %v", toEtcd, client.answer)
	}
	return client.answer
}

func TestFollowerRelaysRenewals(t *testing.T) {
	t.Parallel()
	servers := startServers(t)
	stores := map[*Server]*Store{}
	for _, s := range servers {
		defer s.Close()
		stores[s] = openAs(t, s.Endpoint, "")
		s.RelayRenewals(stores[s])
	}
	live, other, revoked := longLease(t, stores[servers[0]]), longLease(t, stores[servers[0]]), longLease(t, stores[servers[0]])
	if err := stores[servers[0]].Revoke(within(t, longEnough), revoked); err != nil {
		t.Fatal(err)
	}
	var follower *Server
	var answer *pb.LeaseKeepAliveResponse
	wait.Until(t, "a follower relays a renewal", func() bool {
		follower = servers[(awaitLeader(t, servers)+1)%len(servers)]
		answer = relayAfter(t, follower, live, time.Hour, live)
		return answer != nil
	})
	if answer.ID != int64(live) || answer.TTL != 3600 || answer.Header.GetMemberId() != uint64(follower.etcd.Server.MemberID()) || answer.Header.GetRevision() == 0 {
		t.Errorf("the answer is %v", answer)
	}
	for name, answer := range map[string]*pb.LeaseKeepAliveResponse{
		"a revoked lease":              relayAfter(t, follower, revoked, time.Hour, revoked),
		"another lease":                relayAfter(t, follower, live, time.Hour, other),
		"a lease that may expire soon": relayAfter(t, follower, live, relayMargin-time.Second, live),
	} {
		if answer != nil {
			t.Errorf("the relay has renewed %s: %v", name, answer)
		}
	}

	// A real client cannot tell the two ways apart.
	wait.Until(t, "a stream has three answers", func() bool { // an election would end it
		stream, err := stores[follower].KeepAlive(within(t, longEnough), live)
		for i := 0; i < 3 && err == nil; i++ {
			var ttl time.Duration
			if err = stream.Send(); err == nil {
				ttl, err = stream.Recv()
			}
			if err == nil && ttl != time.Hour {
				t.Fatalf("renewal %d lasts %s", i, ttl)
			}
		}
		return err == nil
	})
}
