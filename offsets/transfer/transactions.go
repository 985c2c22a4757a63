package transfer

import (
	"context"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// stable returns t with a Fetch that waits for pending offsets. Resets and imports do, because they decide by what they read.
func stable(t Topic) Topic {
	if t == nil {
		return nil
	}
	return waitingTopic{t}
}

type waitingTopic struct{ Topic }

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
	if len(known.ends) == 0 {
		return known.ends
	}
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	found, _ := logs.StableEnds(ctx, slices.Collect(maps.Keys(known.ends))) // the plan refuses the others
	return found
}

// askEnds returns the ends of the logs, with what the group's offsets need for their lag.
func (g *groupOffsets) askEnds(ctx context.Context, logs Asker, known extents) groupapi.Ends {
	if len(known.ends) == 0 {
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
	ends, _ := logs.Ends(ctx, slices.Collect(maps.Keys(known.ends)), func(p registry.TopicPartition) []int64 { return readers[p] }, nil)
	return ends
}
