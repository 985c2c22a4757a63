package offsetroute

import (
	"context"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/registry"
)

// An offset's leader epoch goes with it from one store to the other. A commit that repeats the stored
// offset without an epoch leaves the stored epoch alone, unless it is a reset: an epoch that is wrongly
// kept can only make a reader repeat records, but one that is dropped lets it skip them.

// keyWrites returns the writes that give a partition's keys the offset and the epoch that were read in the topic.
func keyWrites(paths registry.GroupPaths, p registry.Partition, inTopic api.OffsetFetch) []registry.Op {
	return []registry.Op{
		registry.Put(paths.Offset(p), registry.FormatOffset(inTopic.Offset), 0),
		paths.SetEpoch(p, inTopic.Offset, inTopic.Epoch, inTopic.TopicID),
	}
}

// addsEpoch reports whether the topic has an epoch for its offset that the epoch's key lacks.
func addsEpoch(inTopic api.OffsetFetch, key []registry.KV) bool {
	return inTopic.Epoch >= 0 && inTopic.TopicID != uuid.Nil && inTopic.Epoch != position.EpochInKey(key, inTopic.Offset, inTopic.TopicID)
}

// epochKeys has the keys of a group's epochs, by their names.
type epochKeys map[string][]registry.KV

func indexEpochs(kvs []registry.KV) epochKeys {
	index := make(epochKeys, len(kvs))
	for i, kv := range kvs {
		index[kv.Key] = kvs[i : i+1]
	}
	return index
}

// listOffsetKeys reads a group's offsets and their epochs at one revision.
func (r *Router) listOffsetKeys(ctx context.Context, paths registry.GroupPaths) ([]registry.KV, epochKeys, error) {
	kvs, revision, err := registry.List(ctx, r.opts.Store, paths.Offsets(), 0)
	if err != nil || len(kvs) == 0 {
		return nil, nil, err
	}
	epochs, _, err := registry.List(ctx, r.opts.Store, paths.Epochs(), revision)
	return kvs, indexEpochs(epochs), err
}
