package etcd

import (
	"context"
	"fmt"
	"math"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.etcd.io/etcd/server/v3/proxy/grpcproxy/adapter"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// Direct is a Store whose transactions go to the server of this process without a
// connection between, which takes half the time. Such a call turns to no other member. It
// has no user, so a server with authentication gets it through the connection.
type Direct struct {
	*etcdclient.Store
	server *Server
	kv     pb.KVClient
}

// Direct returns the Store with its transactions made by s.
func (s *Server) Direct(st *etcdclient.Store) *Direct {
	return &Direct{Store: st, server: s, kv: adapter.KvServerToKvClient(v3rpc.NewQuotaKVServer(s.etcd.Server))}
}

// forwardGrace lets a former leader pass on the transactions that reached it during the election.
const forwardGrace = 20 * time.Millisecond

// Txn implements registry.Store. It fails with ErrUnknown if a new leader of etcd lacks the transaction,
// which would hang until etcd's own timeout. While the server has no leader, it uses the connection.
func (d *Direct) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if d.server.etcd.Server.AuthStore().IsAuthEnabled() {
		return d.Store.Txn(ctx, t)
	}
	if d.server.Alone() {
		return d.TxnVia(ctx, d.kv, t)
	}
	elected := d.server.etcd.Server.LeaderChangedNotify()
	if d.server.etcd.Server.Leader() == 0 { // this member may be cut off
		return d.Store.Txn(ctx, t)
	}
	term, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		select {
		case <-elected:
			// After a quorum read, this member has answered all that the new leader has kept.
			_, _ = d.server.readQuorum(term) // after a failure the outcome is unknown too
			pause.Sleep(term, forwardGrace)
			cancel(etcdclient.ErrUnknown)
		case <-term.Done():
		}
	}()
	res, err := d.TxnVia(term, d.kv, t)
	if err != nil && ctx.Err() == nil && term.Err() != nil {
		return res, fmt.Errorf("etcd has a new leader: %w", etcdclient.ErrUnknown)
	}
	return res, err
}

// ownsLeases reports whether a call about a lease needs neither a user nor another member.
func (d *Direct) ownsLeases() bool {
	return d.server.Alone() && !d.server.etcd.Server.AuthStore().IsAuthEnabled()
}

// Grant implements registry.Store. After a failure, the connection tries again or explains it.
func (d Direct) Grant(ctx context.Context, ttl time.Duration) (registry.Lease, error) {
	if d.ownsLeases() {
		res, err := d.server.etcd.Server.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: int64(math.Ceil(ttl.Seconds()))})
		if err == nil {
			return registry.Lease{ID: registry.LeaseID(res.ID), TTL: time.Duration(res.TTL) * time.Second}, nil
		}
	}
	return d.Store.Grant(ctx, ttl)
}

// Revoke implements registry.Store, as Grant does.
func (d Direct) Revoke(ctx context.Context, id registry.LeaseID) error {
	if d.ownsLeases() {
		if _, err := d.server.etcd.Server.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: int64(id)}); err == nil {
			return nil
		}
	}
	return d.Store.Revoke(ctx, id)
}
