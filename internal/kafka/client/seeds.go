package client

import (
	"context"
	"fmt"
	"slices"

	"github.com/muster-io/muster/registry"
)

// Seeds returns the sorted addresses of the live brokers, and an error for each broker record
// that it cannot parse.
func Seeds(ctx context.Context, st registry.Store, root registry.Root) (seeds []string, skipped []error, err error) {
	brokers, skipped, err := registry.LiveBrokers(ctx, st, root)
	return SeedsOf(brokers), skipped, err
}

// SeedsOf returns the sorted addresses of brokers.
func SeedsOf(brokers map[int32]registry.BrokerRecord) (seeds []string) {
	for _, b := range brokers {
		seeds = append(seeds, b.Address())
	}
	slices.Sort(seeds)
	return seeds
}

// HasOffsetsTopic reports whether coordinators can have offsets. Looking up a coordinator creates
// the offsets topic, so a caller that only reads checks this first. A Kafka behind the daemons
// has offsets even before that topic exists.
func HasOffsetsTopic(ctx context.Context, st registry.Store, root registry.Root) (bool, error) {
	for _, key := range OffsetsTopicKeys(root) {
		kv, _, err := registry.GetKey(ctx, st, key)
		if err != nil {
			return false, fmt.Errorf("look for topic %s: %w", OffsetsTopic, err)
		}
		if kv != nil {
			return true, nil
		}
	}
	return false, nil
}

// ReadOffsetsTopic returns the reads of OffsetsTopicKeys.
func ReadOffsetsTopic(root registry.Root) (reads []registry.Op) {
	for _, key := range OffsetsTopicKeys(root) {
		reads = append(reads, registry.Get(key))
	}
	return reads
}

// OffsetsTopicKeys returns the keys of which one must exist for HasOffsetsTopic.
func OffsetsTopicKeys(root registry.Root) []string {
	return []string{root.Topic(OffsetsTopic), root.Kafka()}
}
