// Package etcd runs an etcd server inside this process. It also has the names needed
// to open a [Store] on it. A program that only connects to etcd should import
// [etcdclient] instead, which does not link the server. Only the daemon, its tools and tests need
// this package.
package etcd

import (
	"cmp"
	"context"
	"time"

	"github.com/muster-io/muster/registry/etcdclient"
)

// Store and Options are not aliases, because apidiff reports a type that moves to another
// package as a breaking change.

// Store is a registry.Store on etcd, with all methods of [etcdclient.Store].
type Store struct{ *etcdclient.Store }

// Options say how to reach an etcd cluster.
type Options etcdclient.Options

// These are the errors of the same names in [etcdclient].
var (
	ErrUnknown  = etcdclient.ErrUnknown
	ErrNoQuorum = etcdclient.ErrNoQuorum
	ErrNoSpace  = etcdclient.ErrNoSpace
	ErrVersion  = etcdclient.ErrVersion
)

// Open calls [etcdclient.Open] for a daemon or a tool. Neither starts among a fleet, and each reports a slow
// etcd in its own way, so a DialTimeout of zero means 10 s here.
func Open(ctx context.Context, o Options) (*Store, error) {
	o.DialTimeout = cmp.Or(o.DialTimeout, 10*time.Second)
	st, err := etcdclient.Open(ctx, etcdclient.Options(o))
	if err != nil {
		return nil, err
	}
	return &Store{st}, nil
}
