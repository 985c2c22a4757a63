package broker

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/connectivity"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcd"
	"github.com/muster-io/muster/registry/etcdclient"
)

// A shortcut is a store that makes calls within the process where that changes nothing but their speed.
// The ZooKeeper port cannot repeat a write whose outcome is unknown, so a shortcut must not try a member
// that the connection would have avoided.
type shortcut struct {
	registry.Store                // through client
	direct         registry.Store // nil if etcd is external, or asks for a user
	client         *etcdclient.Store
	server         *etcd.Server
}

// shortcut may be called once the daemon has connected to etcd.
func (d *Daemon) shortcut() shortcut { return shortcut{d.store, d.direct, d.client, d.server} }

// doubtSign is how long Store.Client must take to show that it has waited. It waits only while
// the member in use is in doubt.
const doubtSign = 100 * time.Millisecond

// leases uses the connection in a cluster, because that repeats a call at another member.
func (s shortcut) leases() registry.Store {
	if s.direct != nil && s.server.Alone() {
		return s.direct
	}
	return s.Store
}

func (s shortcut) Grant(ctx context.Context, ttl time.Duration) (registry.Lease, error) {
	return s.leases().Grant(ctx, ttl)
}

func (s shortcut) Revoke(ctx context.Context, id registry.LeaseID) error {
	return s.leases().Revoke(ctx, id)
}

func (s shortcut) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	switch {
	case s.direct == nil:
		return s.Store.Txn(ctx, t)
	case s.server.Alone():
		return s.direct.Txn(ctx, t)
	case slices.ContainsFunc(t.Then, func(op registry.Op) bool { return op.Kind == registry.OpPut }):
		return s.writeInCluster(ctx, t)
	}
	return s.Store.Txn(ctx, t) // it repeats a read at another member
}

// writeInCluster skips the connection while that trusts this daemon's own member. The connection leaves a
// member that is cut off or hangs, and never uses a learner. The write ends when the calls on it do.
func (s shortcut) writeInCluster(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	asked := time.Now()
	client := s.client.Client()
	if time.Since(asked) > doubtSign || !slices.Contains(client.Endpoints(), s.server.Endpoint) {
		return s.Store.Txn(ctx, t)
	}
	connected, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(client.Ctx(), func() {
		client.ActiveConnection().WaitForStateChange(connected, connectivity.Ready) // slow calls get some more time
		cancel()
	})()
	res, err := s.direct.Txn(connected, t)
	if err != nil && ctx.Err() == nil && connected.Err() != nil {
		return res, fmt.Errorf("the daemon has left its own member of etcd: %w", etcdclient.ErrUnknown)
	}
	return res, err
}
