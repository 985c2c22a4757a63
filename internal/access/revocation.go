package access

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/muster-io/muster/registry"
)

// The keys of this file say what is left to do after a revocation or a restore. Only their existence counts.

// ProgressPrefix is the prefix of those keys, and of the daemons' confirmations. It is outside Prefix, because they
// give no rights, and no daemon needs to follow them. The ZooKeeper port hides it, as it hides Prefix.
func ProgressPrefix(root registry.Root) string { return root.Coordination() + "access-progress/" }

const markValue = `{"version":1}`

// UnconfirmedPath exists from a restore or recovery of users or ACLs until an operator has confirmed them.
// Package registry writes it too.
func UnconfirmedPath(root registry.Root) string { return ProgressPrefix(root) + "unconfirmed" }

// Unconfirmed returns the key at UnconfirmedPath.
func Unconfirmed(root registry.Root) registry.KV {
	return registry.KV{Key: UnconfirmedPath(root), Value: []byte(markValue)}
}

// ReviewAdvice tells an operator what to do about the key at UnconfirmedPath.
const ReviewAdvice = "the restored users, profiles and ACLs may lack the latest revocations: " +
	"review them with muster users list, muster profiles list and muster acls list, repeat what is missing, and then run: muster users confirm"

// KeyExposedPath exists from the end of a profile that could read the cluster key until that key is replaced.
func KeyExposedPath(root registry.Root) string { return ProgressPrefix(root) + "key-exposed" }

// ReplaceKey stores a new cluster key, and returns the registry's revision. exposed is the key at KeyExposedPath,
// or nil. It is deleted unless it has changed, as it does when a further profile ends.
func ReplaceKey(ctx context.Context, st registry.Store, root registry.Root, exposed *registry.KV) (int64, error) {
	var txn registry.Txn
	if exposed != nil {
		txn.Then = append(txn.Then, registry.Nested(registry.Txn{
			If:   []registry.Cond{registry.ModifiedAt(exposed.Key, exposed.ModRevision)},
			Then: []registry.Op{registry.Delete(exposed.Key)},
		}))
	}
	return commitKey(ctx, st, root, txn)
}

// MaxRevocations is how many revocations the registry remembers.
const MaxRevocations = 1000

// A Revocation names what a command takes away. The registry remembers the latest ones, so that the repeat
// of a command can succeed while a misspelt name still fails.
type Revocation string

// DeletionOf returns the Revocation of a user.
func DeletionOf(user string) Revocation { return Revocation("user " + user) }

func revocationsPrefix(root registry.Root) string { return ProgressPrefix(root) + "revocations/" }

func (r Revocation) path(root registry.Root) string {
	sum := sha256.Sum256([]byte(r))
	return fmt.Sprintf("%s%x", revocationsPrefix(root), sum[:16])
}

// Remember records a revocation, and forgets the oldest beyond MaxRevocations.
func (e *Editor) Remember(ctx context.Context, r Revocation) error {
	root := e.Table.root
	res, err := e.Store.Txn(ctx, registry.Txn{Then: []registry.Op{
		registry.Put(r.path(root), []byte(markValue), 0),
		{Kind: registry.OpGet, Key: revocationsPrefix(root), Prefix: true},
	}})
	if err != nil {
		return fmt.Errorf("record the revocation: %w", err)
	}
	kvs := slices.SortedFunc(slices.Values(res.Items[1].KVs), func(a, b registry.KV) int { return cmp.Compare(b.ModRevision, a.ModRevision) })
	var ops []registry.Op
	for _, kv := range kvs[min(len(kvs), MaxRevocations):] {
		ops = append(ops, registry.Delete(kv.Key))
	}
	return e.commitAll(ctx, ops)
}

// Remembers reports whether r is among the latest revocations.
func (e *Editor) Remembers(ctx context.Context, r Revocation) (bool, error) {
	kv, _, err := registry.GetKey(ctx, e.Store, r.path(e.Table.root))
	if err != nil {
		return false, fmt.Errorf("read the latest revocations: %w", err)
	}
	return kv != nil, nil
}
