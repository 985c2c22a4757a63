package transfer

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// This file has what differs in a cluster whose daemons run with --kafka. The store "topic" is
// then Kafka's group of the same name.

// inKafka reports whether the daemons run with --kafka.
func (s Stores) inKafka(ctx context.Context) (bool, error) {
	id, err := registry.KafkaClusterID(ctx, s.Registry, s.Root)
	return id != "", err
}

// goneFromKafka reports whether kv is the record of a topic that Kafka no longer has.
func (s Stores) goneFromKafka(kv registry.KV) bool {
	_, rec, _, _ := s.Root.ParseTopic(kv)
	return rec.Gone != ""
}

// createInKafka has Kafka create topics, and returns all topics after that.
func (s Stores) createInKafka(ctx context.Context, in Import, need map[string]int32) (map[string]registry.TopicRecord, error) {
	for _, name := range slices.Sorted(maps.Keys(need)) {
		err := registry.ErrInKafka
		if in.CreateInKafka != nil {
			err = in.CreateInKafka(ctx, name, need[name])
		}
		if err != nil {
			return nil, fmt.Errorf("create topic %s: %w", name, err)
		}
	}
	topics, _, _, err := readTopics(ctx, s)
	return topics, err
}

// aheadInKafka returns a note if the group in Kafka is ahead of lines that go to the registry alone.
func (g *groupOffsets) aheadInKafka(lines []*Line) string {
	inKafka := map[registry.TopicPartition]int64{}
	for p, o := range g.topic {
		inKafka[onTopic(p)] = o.Offset
	}
	var ahead []string
	for _, l := range lines {
		if p := (registry.TopicPartition{Topic: l.Topic, Number: l.Partition}); inKafka[p] > l.Offset {
			ahead = append(ahead, safetext.Partition(p.Topic, p.Number))
		}
	}
	if len(ahead) == 0 {
		return ""
	}
	return fmt.Sprintf("group %s has larger offsets in Kafka for %s. Consumers with offsets.storage=kafka resume from those, and a migration asks which to use; "+
		"if they are wrong, import with --store both --backwards", g.group, safetext.List(ahead, maxProblems))
}
