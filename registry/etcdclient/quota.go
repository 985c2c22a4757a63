package etcdclient

import (
	"slices"

	"github.com/muster-io/muster/registry"
)

// exposePuts makes etcd check its quota and its alarm for a transaction whose puts are all
// nested. Before 3.5.33, 3.6.14 and 3.7.1, etcd looks only at the top level, but there at both
// branches. The result therefore has a put in a branch that never runs. Unless t has such a
// branch to spare, it is wrapped in another transaction, if registry.MaxTxnOps leaves room for that.
func exposePuts(t registry.Txn) (_ registry.Txn, wrapped bool) {
	key, nested := firstPut(t)
	if !nested {
		return t, false
	}
	never := []registry.Op{registry.Put(key, nil, 0)} // etcd checks the permission for it too
	if len(t.If)+len(t.Else) == 0 {
		return registry.Txn{Then: t.Then, Else: never}, false
	}
	if countOps(t) == registry.MaxTxnOps {
		return t, false
	}
	return registry.Txn{Then: []registry.Op{registry.Nested(t)}, Else: never}, true
}

// firstPut returns the key of a put, and whether t has puts but none at its top level.
func firstPut(t registry.Txn) (key string, nested bool) {
	for _, branch := range [][]registry.Op{t.Then, t.Else} {
		for _, op := range branch {
			if op.Kind == registry.OpPut {
				return op.Key, false
			}
			if op.Kind == registry.OpTxn && key == "" {
				key, _ = firstPut(*op.Txn)
			}
		}
	}
	return key, key != ""
}

// countOps returns what etcd compares with --max-txn-ops.
func countOps(t registry.Txn) int {
	deepest := 0
	for _, op := range slices.Concat(t.Then, t.Else) {
		if op.Kind == registry.OpTxn {
			deepest = max(deepest, countOps(*op.Txn))
		}
	}
	return max(len(t.If), len(t.Then), len(t.Else)) + deepest
}
