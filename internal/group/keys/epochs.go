package keys

import (
	"context"
	"errors"
	"slices"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/registry"
)

// EpochOf returns the leader epoch that the registry has for an offset in the topic with that id, or -1.
func (g *Group) EpochOf(p registry.Partition, offset int64, topicID uuid.UUID) int32 {
	kv, ok := g.Epochs[p]
	if !ok {
		return -1
	}
	return position.EpochInKey([]registry.KV{kv}, offset, topicID)
}

// WriteWithEpochs runs a transaction that sets or deletes the keys of epochs beside their offsets. If it is denied,
// it runs again without those keys, because a daemon of Muster 0.9 lets no profile write them. The Items of the
// result then lack those operations.
func WriteWithEpochs(ctx context.Context, st registry.Store, root registry.Root, t registry.Txn) (registry.TxnResult, error) {
	res, err := st.Txn(ctx, t)
	if !errors.Is(err, registry.ErrPermission) {
		return res, err
	}
	return st.Txn(ctx, withoutEpochs(root, t))
}

func withoutEpochs(root registry.Root, t registry.Txn) registry.Txn {
	t.Then = slices.DeleteFunc(slices.Clone(t.Then), func(op registry.Op) bool {
		return op.Txn == nil && root.Locate(op.Key).Kind == registry.KindEpoch
	})
	for i, op := range t.Then {
		if op.Txn != nil {
			t.Then[i] = registry.Nested(withoutEpochs(root, *op.Txn))
		}
	}
	return t
}
