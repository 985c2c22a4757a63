package transfer

import (
	"context"
	"fmt"

	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// classicError refuses a change to the offsets of a group that has Kafka members.
func classicError(group string) error {
	return fmt.Errorf("cannot change the offsets of group %s: %w; stop them first", group, registry.ErrGroupProtocol)
}

// noKafkaMembers holds unless the group is a Kafka group or a mixed one.
func noKafkaMembers(paths registry.GroupPaths) []registry.Cond {
	return []registry.Cond{registry.Absent(paths.Protocol()), registry.Absent(paths.Mixed())}
}

// probeNoKafkaMembers returns a nested transaction that succeeds if noKafkaMembers holds.
func probeNoKafkaMembers(paths registry.GroupPaths) registry.Op {
	return registry.Nested(registry.Txn{If: noKafkaMembers(paths)})
}

// classicDescriber is optionally implemented by a Topic.
type classicDescriber interface {
	DescribeClassic(ctx context.Context, groups ...string) map[string]groupapi.Classic
}

var _ classicDescriber = (*groupapi.Client)(nil)

// readClassicMembers adds the members that the coordinator has, and their partitions.
func (g *groupOffsets) readClassicMembers(ctx context.Context, topic Topic) {
	describer, ok := topic.(classicDescriber)
	if !ok || !g.classic {
		return
	}
	found := describer.DescribeClassic(ctx, g.group)[g.group]
	if found.Err != nil {
		g.bad = append(g.bad, fmt.Errorf("the members of group %s are unknown: %w", g.group, found.Err))
		return
	}
	g.consumer = found.Consumer
	owners := map[groupapi.Partition]string{}
	for _, m := range found.Members {
		g.members = append(g.members, m.ID)
		for _, topic := range m.Topics {
			g.wanted[topic] = true
		}
		for _, p := range m.Assigned {
			owners[p], g.wanted[p.Topic] = m.ID, true
		}
	}
	for topic := range g.wanted {
		for _, p := range g.topics[topic].List(topic) {
			if id, ok := owners[onTopic(p)]; ok {
				g.owners[p] = Owner{Thread: id}
			}
		}
	}
}
