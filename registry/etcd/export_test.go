package etcd

import (
	"cmp"
	"context"

	"github.com/muster-io/muster/registry/etcdclient"
)

// Unasked returns options with which a member starts without Admit, and founds a cluster with any majority.
func Unasked(o ServerOptions) ServerOptions {
	o.admitted = true
	return o
}

// OpenAsTool opens a client with the DialTimeout of daemons and tools, unless o has one.
func OpenAsTool(ctx context.Context, o etcdclient.Options) (*etcdclient.Store, error) {
	o.DialTimeout = cmp.Or(o.DialTimeout, etcdclient.BriefDialTimeout)
	return etcdclient.Open(ctx, o)
}

// MemberID returns the id of a server in its cluster.
func MemberID(s *Server) uint64 { return uint64(s.etcd.Server.MemberID()) }
