package groupregistry

import (
	"context"
	"errors"

	"github.com/muster-io/muster/broker/internal/refusal"
	"github.com/muster-io/muster/registry"
)

// maxTxnBytes bounds the keys and values of a transaction; etcd accepts 1.5 MiB.
const maxTxnBytes = 512 << 10

// fencePath is the key that fences off late transactions. Only its revision matters.
const fencePath = "/cluster/group_fence"

// fence keeps the transactions of one goroutine in order.
//
// A transaction that has timed out may still apply. If a claim did so after the group's
// release, it would lock registry members out. Each transaction therefore compares the
// revision of the fence key, and after a failure the next one first rewrites that key.
type fence struct {
	opts     *Options
	revision int64 // of the key; 0 while it is absent
	unsure   bool  // whether a failed transaction may still apply
}

// commit runs ops in one transaction and returns their results.
func (f *fence) commit(ctx context.Context, ops []registry.Op) ([]registry.TxnItem, error) {
	if err := f.opts.CheckSession(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	key := f.opts.Root.Key(fencePath)
	if f.unsure {
		res, err := f.opts.Store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put(key, nil, 0)}})
		if err == nil {
			f.revision, f.unsure = res.Revision, false
		} else if !errors.Is(err, registry.ErrNoSpace) { // a full etcd must still delete
			return nil, err
		}
	}
	for {
		res, err := f.opts.Store.Txn(ctx, registry.Txn{
			If:   []registry.Cond{registry.ModifiedAt(key, f.revision)},
			Then: ops,
			Else: []registry.Op{registry.Get(key)},
		})
		if err != nil {
			f.unsure = f.unsure || !refused(err)
			return nil, err
		}
		if res.Succeeded {
			return res.Items, nil
		}
		f.revision = modRevision(res.Items[0]) // another writer has rewritten the key
	}
}

// refused reports whether err is a final answer of the store.
func refused(err error) bool {
	return errors.Is(err, registry.ErrNoSpace) || refusal.Final(err)
}

// modRevision returns the revision of the key that a Get has read, or 0 if it is absent.
func modRevision(get registry.TxnItem) int64 {
	if len(get.KVs) == 0 {
		return 0
	}
	return get.KVs[0].ModRevision
}
