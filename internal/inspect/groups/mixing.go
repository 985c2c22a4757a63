package groups

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// mixingObstacle says why Kafka clients cannot join the registry members of a group in phase dual, or returns "".
// ZooKeeper members that divide the group by another rule
// than range-numeric and the clients' stand-ins would wait for each other's partitions.
func mixingObstacle(p *Picture) string {
	switch strategy := p.Strategy(); {
	case strategy == "" || strategy == rebalance.Agree(p.Snapshot.Members):
	case MixingUndecided(p):
	default:
		return fmt.Sprintf("the group's ZooKeeper members use the strategy %s; "+
			"Kafka clients can join only JVM consumers with partition.assignment.strategy=range", strategy)
	}
	return ""
}

// FindMixingObstacle is mixingObstacle, and also looks for a client that only registers like the JVM consumer.
func FindMixingObstacle(ctx context.Context, st registry.Store, root registry.Root, p *Picture, g *keys.Group) (string, error) {
	for _, id := range slices.Sorted(maps.Keys(g.Clients)) {
		if keys.HasJVMName(p.Group, id) {
			continue
		}
		dir, _, err := registry.GetKey(ctx, st, keys.ZooKeeperNode(root, g.Paths.Prefix()+keys.ElodinaDir))
		if err != nil {
			return "", fmt.Errorf("read the nodes of group %s: %w", p.Group, err)
		}
		if dir == nil {
			break
		}
		return fmt.Sprintf("member %s is of %s, which would wait for Kafka clients at its barrier; stop all its consumers first", safetext.Name(id), keys.ClientElodina), nil
	}
	return mixingObstacle(p), nil
}

// MixingUndecided reports whether the owners suggest another rule, but are half a rebalance, which proves nothing.
func MixingUndecided(p *Picture) bool {
	other := p.Strategy() != rebalance.Agree(p.Snapshot.Members)
	return other && p.Due != nil && p.State(p.Places()) != StateStable
}

// ReadMixingObstacle is FindMixingObstacle for a group in a store.
func ReadMixingObstacle(ctx context.Context, st registry.Store, root registry.Root, group string) (string, error) {
	var kvs []registry.KV
	var revision int64
	for _, prefix := range []string{root.Group(group).IDs(), root.Group(group).Owners(), keys.ZooKeeperSessionPrefix(root)} {
		found, at, err := registry.List(ctx, st, prefix, revision)
		if err != nil {
			return "", fmt.Errorf("read the members of group %s: %w", group, err)
		}
		kvs, revision = append(kvs, found...), at
	}
	topics, _, err := registry.List(ctx, st, root.Topics(), revision)
	if err != nil {
		return "", fmt.Errorf("read the topics of group %s: %w", group, err)
	}
	p, _ := NewPainter(root, group).Paint(revision, kvs, topics) // the doctor reports unreadable keys
	return FindMixingObstacle(ctx, st, root, p, keys.Parse(root, group, kvs))
}
