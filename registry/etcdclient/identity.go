package etcdclient

import (
	"context"
	"strings"
	"sync/atomic"

	"github.com/muster-io/muster/registry"
)

// lineage tells which registry an etcd carries, and how far that has come.
//
// A recovery from a backup gives etcd new ids, unless its nodes are still those that founded it. The registry's
// id stays, but so it does at a survivor of the former cluster. Only the revision tells the two apart, because
// a recovery raises it by at least [registry.RevisionGap].
type lineage struct {
	registry string // its id; empty if that is unknown
	revision int64
}

// continues reports whether l is a later state of the same registry.
func (l lineage) continues(known lineage) bool {
	return l.registry != "" && l.registry == known.registry && l.revision > known.revision
}

// precedesRecovery reports whether l is from before a recovery that known has seen. A member that only
// lags is never nearly so far behind.
func (l lineage) precedesRecovery(known lineage) bool {
	return l.revision > 0 && known.revision-l.revision > registry.RevisionGap/2
}

// identity is what a Store has last read from the member in use. A Store does not know the registry's root,
// so it learns the id from a caller's read of it, which every member and daemon makes.
type identity struct {
	key      atomic.Pointer[registry.KV]
	revision atomic.Int64
}

func (i *identity) noteRange(req registry.RangeRequest, res registry.RangeResult) {
	i.revision.Store(res.Revision)
	if !req.Prefix && !req.KeysOnly {
		i.noteKey(res.KVs)
	}
}

func (i *identity) noteTxn(t registry.Txn, res registry.TxnResult) {
	i.revision.Store(res.Revision)
	for n, op := range t.Then {
		if res.Succeeded && !op.Prefix {
			i.noteKey(res.Items[n].KVs)
		}
	}
}

// noteKey takes the result of a read of one key.
func (i *identity) noteKey(kvs []registry.KV) {
	if len(kvs) == 1 && strings.HasSuffix(kvs[0].Key, registry.Root("").ClusterID()) {
		i.key.Store(&registry.KV{Key: kvs[0].Key, Value: []byte(string(kvs[0].Value))})
	}
}

func (i *identity) lineage() lineage {
	l := lineage{revision: i.revision.Load()}
	if kv := i.key.Load(); kv != nil {
		l.registry = string(kv.Value)
	}
	return l
}

// read returns the lineage of another member. It is zero if that cannot be read.
func (i *identity) read(ctx context.Context, c *conn) (l lineage) {
	kv := i.key.Load()
	if kv == nil {
		return l
	}
	res, err := c.client.Get(ctx, kv.Key)
	if err != nil {
		return l
	}
	l.revision = res.Header.GetRevision()
	if len(res.Kvs) > 0 {
		l.registry = string(res.Kvs[0].Value)
	}
	return l
}
