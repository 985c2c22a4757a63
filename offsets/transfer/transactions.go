package transfer

import (
	"context"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// A StableTopic is a Topic that can wait for pending offsets. Resets and imports then do, because
// they decide by what they read.
type StableTopic interface {
	Topic
	FetchStable(ctx context.Context, groups ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, error)
}

// An EndAsker is an Asker that knows of transactions. Lag then omits markers, and a reset to the
// end of a log stops before an open transaction.
type EndAsker interface {
	Asker
	StableEnds(ctx context.Context, partitions []registry.TopicPartition) (map[registry.TopicPartition]int64, error)
	Ends(ctx context.Context, partitions []registry.TopicPartition, readers func(registry.TopicPartition) []int64, probes *groupapi.Probes) (groupapi.Ends, error)
}

var (
	_ StableTopic = (*groupapi.Client)(nil)
	_ EndAsker    = (*groupapi.Client)(nil)
)

// stable returns t with a Fetch that waits for pending offsets, if it can.
func stable(t Topic) Topic {
	if s, ok := t.(StableTopic); ok {
		return waitingTopic{s}
	}
	return t
}

type waitingTopic struct{ StableTopic }

func (t waitingTopic) Fetch(ctx context.Context, groups ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, error) {
	return t.FetchStable(ctx, groups...)
}

// loadStable is like load, but waits for pending offsets.
func (s Stores) loadStable(ctx context.Context, group string) (*groupOffsets, error) {
	s.Topic = stable(s.Topic)
	return s.load(ctx, group, authority.Reset, authority.ByReaders) // see Plan.Err
}

// stableEnds returns the last stable offsets of the logs whose ends are known.
func stableEnds(ctx context.Context, logs Asker, known extents) map[registry.TopicPartition]int64 {
	asker, ok := logs.(EndAsker)
	if !ok || len(known.ends) == 0 {
		return known.ends
	}
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	found, _ := asker.StableEnds(ctx, slices.Collect(maps.Keys(known.ends))) // the plan refuses the others
	return found
}

// askEnds returns the ends of the logs, with what the group's offsets need for their lag.
func (g *groupOffsets) askEnds(ctx context.Context, logs Asker, known extents) groupapi.Ends {
	asker, ok := logs.(EndAsker)
	if !ok || len(known.ends) == 0 {
		return groupapi.Ends{Offsets: known.ends}
	}
	readers := map[registry.TopicPartition][]int64{}
	for p, o := range g.registry {
		readers[onTopic(p)] = append(readers[onTopic(p)], o.Offset)
	}
	for p, o := range g.topic {
		readers[onTopic(p)] = append(readers[onTopic(p)], o.Offset)
	}
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	// The lag of a log that is left out is shown as unknown.
	ends, _ := asker.Ends(ctx, slices.Collect(maps.Keys(known.ends)), func(p registry.TopicPartition) []int64 { return readers[p] }, nil)
	return ends
}
