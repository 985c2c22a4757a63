package etcd

import (
	"context"
	"errors"
	"sync"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

func longLease(t *testing.T, st *etcdclient.Store) registry.LeaseID {
	t.Helper()
	lease, err := st.Grant(within(t, longEnough), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	return lease.ID
}

// renewMany renews a live lease, and unknown ones, from enough goroutines to fill all
// streams. Some callers have given up already.
func renewMany(t *testing.T, live registry.LeaseID, renew func(context.Context, registry.LeaseID) error) {
	t.Helper()
	ctx := within(t, longEnough)
	ended, cancel := context.WithCancel(ctx)
	cancel()
	var callers sync.WaitGroup
	for i := range 300 {
		callers.Go(func() { renew(ended, live) })
		callers.Go(func() {
			if err := renew(ctx, live); err != nil {
				t.Errorf("live lease: %v", err)
			}
		})
		callers.Go(func() {
			if err := renew(ctx, registry.LeaseID(i+1)); !errors.Is(err, registry.ErrLeaseNotFound) {
				t.Errorf("unknown lease: %v", err)
			}
		})
	}
	callers.Wait()
}

func TestRenewWithUsersAndAfterRestart(t *testing.T) {
	t.Parallel()
	o := freePorts(t, t.TempDir())
	o.bcryptCost = cheapBcrypt
	server, err := StartServer(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { server.Close() }()
	st := openAs(t, server.Endpoint, "")
	renew := func(ctx context.Context, id registry.LeaseID) error { return server.Renew(ctx, st, id) }
	id := longLease(t, st)
	renewMany(t, id, renew)

	enableAuth(t, server.Endpoint)
	st = openAs(t, server.Endpoint, "alice")
	renewMany(t, id, renew)

	server.Close()
	if server, err = StartServer(t.Context(), o); err != nil {
		t.Fatal(err)
	}
	put(t, st, "/kc/reconnected", "")
	renewMany(t, id, renew) // every stream broke while it was idle

	st.Close()
	if err := renew(t.Context(), id); err == nil || errors.Is(err, registry.ErrLeaseNotFound) {
		t.Errorf("on a closed store: %v", err)
	}
}

func TestRenewOutlastsTheLeader(t *testing.T) {
	soak.Only(t, "it waits for several elections")
	c := newTestCluster(t)
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP} {
		leader := c.leader()
		stores := []*etcdclient.Store{openAs(t, leader.o.ListenClient, ""), openAs(t, c.other(leader).o.ListenClient, "")}
		id := longLease(t, stores[0])
		all := func() {
			var both sync.WaitGroup
			for _, st := range stores {
				both.Go(func() { renewMany(t, id, st.Renew) })
			}
			both.Wait()
		}
		all()
		leader.signal(signal)
		took, _ := pause.Timed(all)
		t.Logf("leader %s: renewed after %s", signal, took)
		if took >= 10*time.Second && !race.Enabled {
			t.Error("a batch has waited for the former leader until its limit")
		}
		leader.back(signal)
	}
}

// A client that finds the header makes no quorum read of its own.
func TestKeepAliveStreamsSayThatTheyAreConfirmed(t *testing.T) {
	t.Parallel()
	_, secure, _ := startWithViewer(t, 0)
	for name, st := range map[string]*etcdclient.Store{"plain": open(t).Store, "TLS": secure} {
		stream, err := pb.NewLeaseClient(st.Client().ActiveConnection()).LeaseKeepAlive(within(t, longEnough))
		if err != nil {
			t.Fatal(err)
		}
		_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(longLease(t, st))}) // Recv returns the cause
		res, err := stream.Recv()
		if header, _ := stream.Header(); res.GetTTL() <= 0 || len(header[etcdclient.ConfirmedHeader]) == 0 {
			t.Errorf("%s: answer %v with the header %v; error %v", name, res, header, err)
		}
	}
}
