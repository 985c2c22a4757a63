package transfer

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/registry"
)

// readClassicMembers adds the members that the coordinator has, and their partitions.
func (g *groupOffsets) readClassicMembers(ctx context.Context, s Stores) error {
	if s.Topic == nil || !g.classic {
		return nil
	}
	found := s.Topic.DescribeClassic(ctx, g.group)[g.group]
	if found.Err != nil {
		g.bad = append(g.bad, fmt.Errorf("the members of group %s are unknown: %w", g.group, found.Err))
		return nil
	}
	g.consumer = found.Consumer
	owners := map[registry.TopicPartition]string{}
	for _, m := range found.Members {
		g.members = append(g.members, m.ID)
		for _, topic := range m.Topics {
			g.wanted[topic] = true
		}
		for _, p := range m.Assigned {
			owners[p], g.wanted[p.Topic] = m.ID, true
		}
	}
	if err := g.addTopics(ctx, s, slices.Collect(maps.Keys(g.wanted))); err != nil {
		return err
	}
	for topic := range g.wanted {
		for _, p := range g.topics[topic].List(topic) {
			if id, ok := owners[onTopic(p)]; ok {
				g.owners[p] = Owner{Thread: id}
			}
		}
	}
	return nil
}
