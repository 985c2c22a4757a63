package etcd

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.etcd.io/etcd/server/v3/proxy/grpcproxy/adapter"

	"github.com/muster-io/muster/registry"
)

// Direct is a Store whose transactions go to the server of this process without a
// connection between, which takes half the time. It has no user, so it is for servers
// without authentication, and turns to no other member.
type Direct struct {
	*Store
	kv pb.KVClient
}

// Direct returns the Store with its transactions made by s.
func (s *Server) Direct(st *Store) *Direct {
	return &Direct{Store: st, kv: adapter.KvServerToKvClient(v3rpc.NewQuotaKVServer(s.etcd.Server))}
}

// Txn implements registry.Store.
func (d *Direct) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	return d.TxnVia(ctx, d.kv, t)
}
