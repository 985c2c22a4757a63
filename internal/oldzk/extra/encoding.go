package extra

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// OffsetStats returns the metadata of a group's offset nodes, by offset key.
func OffsetStats(ctx context.Context, st registry.Store, root registry.Root, group string) (map[string]registry.KV, error) {
	prefix := keys.OffsetStats(root, group)
	kvs, _, err := registry.List(ctx, st, prefix, 0)
	if err != nil {
		return nil, fmt.Errorf("read the encodings of group %s: %w", safetext.Name(group), err)
	}
	stats := make(map[string]registry.KV, len(kvs))
	for _, kv := range kvs {
		stats[root.Group(group).Offsets()+kv.Key[len(prefix):]] = kv
	}
	return stats, nil
}

// KeepEncodings returns the writes after which the port shows offsets as the old ZooKeeper had them.
func KeepEncodings(ctx context.Context, st registry.Store, root registry.Root, group string, serialized map[registry.TopicPartition]bool) (ops []registry.Op, _ error) {
	stats, err := OffsetStats(ctx, st, root, group)
	someSerialized := slices.Contains(slices.Collect(maps.Values(serialized)), true)
	if allPlain := len(stats) == 0 && !someSerialized; err != nil || allPlain {
		return nil, err
	}
	offsets, _, err := registry.List(ctx, st, root.Group(group).Offsets(), 0)
	if err != nil {
		return nil, fmt.Errorf("read the offsets of group %s: %w", safetext.Name(group), err)
	}
	for _, kv := range offsets {
		p, stat := root.Locate(kv.Key).Partition, stats[kv.Key]
		stat.Key = keys.ZooKeeperStat(root, kv.Key)
		want, known := serialized[p.TopicPartition()]
		unstated := someSerialized && stat.ModRevision < kv.CreateRevision
		if known && (unstated || want != keys.IsSerialized(stat)) {
			ops = append(ops, keys.SetSerialized(stat, want, time.Now()))
		}
	}
	return ops, nil
}
