package etcdclient

import (
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"

	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// A renewalTap counts the renewals that clients send to one member, and can swallow them.
type renewalTap struct {
	received, swallowed atomic.Int64
	deaf                atomic.Bool
}

func (r *renewalTap) install(c *embed.Config) {
	c.ElectionMs = 5000 // so that a standstill causes no election
	c.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.ChainStreamInterceptor(
		func(server any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, serve grpc.StreamHandler) error {
			return serve(server, tappedStream{stream, r})
		})}
}

type tappedStream struct {
	grpc.ServerStream
	tap *renewalTap
}

func (s tappedStream) RecvMsg(m any) error {
	for {
		err := s.ServerStream.RecvMsg(m)
		if _, renewal := m.(*pb.LeaseKeepAliveRequest); err != nil || !renewal {
			return err
		}
		if !s.tap.deaf.Load() {
			s.tap.received.Add(1)
			return nil
		}
		s.tap.swallowed.Add(1)
	}
}

// followerWithLease returns a Store at a member that does not lead, and a function that renews its lease.
func followerWithLease(t *testing.T, members []string, leader int) (st *Store, renew func()) {
	st = openAt(t, members[(leader+1)%len(members)])
	lease, err := st.Grant(within(t, longEnough), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	return st, func() {
		t.Helper()
		if err := st.Renew(within(t, longEnough), lease.ID); err != nil {
			t.Fatal(err)
		}
	}
}

func TestRenewalsGoStraightToTheLeader(t *testing.T) {
	t.Parallel()
	var taps []*renewalTap
	members := etcdtest.StartCluster(t, 3, func(c *embed.Config) {
		taps = append(taps, &renewalTap{})
		taps[len(taps)-1].install(c)
	})
	leader := slices.Index(members, leaderOf(t, members))
	st, renew := followerWithLease(t, members, leader)
	defer st.conns.keepAsking()() // as for the watches of a daemon, so that the Store learns of an election at once
	reach := func(member int) {
		t.Helper()
		before := taps[member].received.Load()
		wait.Until(t, "a renewal reaches "+members[member], func() bool {
			renew()
			return taps[member].received.Load() > before
		})
	}
	reach(leader)

	// The member in use passes renewals on while the leader's client port is silent.
	taps[leader].deaf.Store(true)
	wait.Until(t, "the leader swallows a renewal", func() bool {
		renew()
		return taps[leader].swallowed.Load() > 0
	})
	taps[leader].deaf.Store(false)
	reach(leader)

	c, _, _ := openAt(t, members[leader]).conns.now()
	cluster, err := c.listMembers(within(t, longEnough))
	if err != nil {
		t.Fatal(err)
	}
	third := (leader + 2) % len(members)
	successor := cluster.members[slices.IndexFunc(cluster.members, func(m member) bool { return slices.Contains(m.endpoints, members[third]) })]
	if _, err := c.client.MoveLeader(within(t, longEnough), successor.id); err != nil {
		t.Fatal(err)
	}
	reach(third)
}

// Another cluster would answer that the lease has expired.
func TestRenewalsAvoidALeaderWhoseAddressLeadsElsewhere(t *testing.T) {
	t.Parallel()
	elsewhere := strings.TrimPrefix(openOwn(t).options.Endpoints[0], "http://")
	members := etcdtest.StartCluster(t, 3, func(c *embed.Config) {
		c.ElectionMs = 5000
		c.AdvertiseClientUrls = []url.URL{{Scheme: "http", Host: elsewhere}}
	})
	st, renew := followerWithLease(t, members, slices.Index(members, leaderOf(t, members)))
	if c, err := st.dialLeader(within(t, longEnough)); c != nil || err == nil {
		t.Fatalf("found a leader: %v; error %v", c != nil, err)
	}
	renew()
	renew()
}
