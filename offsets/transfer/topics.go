package transfer

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// readTopics reads all topic records, and what cannot be read. It leaves out those that Kafka no longer has.
// mirrored is like [keys.Topics].Mirrored.
func readTopics(ctx context.Context, s Stores) (topics map[string]registry.TopicRecord, mirrored map[string]int64, bad []error, err error) {
	if err := s.Root.Check(ctx, s.Registry, nil); err != nil {
		return nil, nil, nil, err
	}
	kvs, _, err := registry.List(ctx, s.Registry, s.Root.Topics(), 0)
	if err != nil {
		return nil, nil, nil, fmt.Errorf("read topics: %w", err)
	}
	topics, mirrored = map[string]registry.TopicRecord{}, map[string]int64{}
	return topics, mirrored, parseTopics(s.Root, kvs, topics, mirrored), nil
}

// parseTopics adds records to the results of readTopics.
func parseTopics(root registry.Root, kvs []registry.KV, topics map[string]registry.TopicRecord, mirrored map[string]int64) (bad []error) {
	for _, kv := range kvs {
		name, rec, ok, err := root.ParseTopic(kv)
		if err != nil {
			bad = append(bad, err)
		} else if ok && rec.Gone == "" {
			topics[name] = rec
			if rec.Kafka {
				mirrored[name] = kv.CreateRevision
			}
		}
	}
	return bad
}

// addTopics is readTopics for some topics, as they were at the group's revision. It skips those that it has read before.
// A group that read all topics would make a command for all groups cost the product of both.
func (g *groupOffsets) addTopics(ctx context.Context, s Stores, names []string) error {
	wanted := map[string]bool{}
	for _, name := range names {
		if !g.askedTopics[name] {
			g.askedTopics[name] = true
			wanted[s.Root.Topic(name)] = true
		}
	}
	kvs, err := s.readTopicKeys(ctx, wanted, g.revision)
	if err != nil {
		return fmt.Errorf("read topics: %w", err)
	}
	g.bad = append(g.bad, parseTopics(s.Root, kvs, g.topics, g.mirrored)...)
	return nil
}

// manyTopics is the most topics that are read one by one. For more, a list of all is faster.
const manyTopics = 20

func (s Stores) readTopicKeys(ctx context.Context, wanted map[string]bool, revision int64) (kvs []registry.KV, err error) {
	if len(wanted) > manyTopics {
		kvs, _, err = registry.List(ctx, s.Registry, s.Root.Topics(), revision)
		return slices.DeleteFunc(kvs, func(kv registry.KV) bool { return !wanted[kv.Key] }), err
	}
	for _, key := range slices.Sorted(maps.Keys(wanted)) {
		res, err := s.Registry.Range(ctx, registry.RangeRequest{Key: key, Revision: revision})
		if err != nil {
			return nil, err
		}
		kvs = append(kvs, res.KVs...)
	}
	return kvs, nil
}

// topicsOfKeys names the topics of a group's offsets and owners, and those of its last reset. A name may be repeated.
func topicsOfKeys(k *keys.Group) (names []string) {
	for _, offset := range slices.Concat(k.Offsets, k.Empty) {
		names = append(names, offset.Partition.Topic)
	}
	for _, owner := range k.Owners {
		names = append(names, owner.Partition.Topic)
	}
	if last := k.LastReset.Valid(); last != nil {
		names = slices.AppendSeq(slices.AppendSeq(names, maps.Keys(last.Registry)), maps.Keys(last.Topic))
	}
	return names
}

// topicsOf names the topic of each partition in a map.
func topicsOf[V any](partitions map[registry.TopicPartition]V) (names []string) {
	for p := range partitions {
		names = append(names, p.Topic)
	}
	return names
}

// homeOf finds a partition by its number.
func homeOf(topics map[string]registry.TopicRecord, topic string, number int32) (registry.Partition, bool) {
	rec := topics[topic]
	if _, exists := rec.Partitions[number]; !exists {
		return registry.Partition{}, false
	}
	return rec.Partition(topic, number), true
}
