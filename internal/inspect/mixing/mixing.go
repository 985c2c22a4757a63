// Package mixing decides whether Kafka clients can join the registry members of a group in phase dual.
package mixing

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// Obstacle says why they cannot, or returns "". ZooKeeper members that divide the group by another rule
// than range-numeric and the clients' stand-ins would wait for each other's partitions.
func Obstacle(p *groups.Picture) string {
	switch strategy := p.Strategy(); {
	case strategy == "" || strategy == rebalance.Agree(p.Snapshot.Members):
	case Undecided(p):
	default:
		return fmt.Sprintf("the group's ZooKeeper members use the strategy %s; "+
			"Kafka clients can join only JVM consumers with partition.assignment.strategy=range", strategy)
	}
	return ""
}

// Find is Obstacle, and also looks for a client that only registers like the JVM consumer.
func Find(ctx context.Context, st registry.Store, root registry.Root, p *groups.Picture, g *keys.Group) (string, error) {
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
	return Obstacle(p), nil
}

// Undecided reports whether the owners suggest another rule, but are half a rebalance, which proves nothing.
func Undecided(p *groups.Picture) bool {
	other := p.Strategy() != rebalance.Agree(p.Snapshot.Members)
	return other && p.Due != nil && p.State(p.Places()) != groups.StateStable
}

// ReadObstacle is Find for a group in a store.
func ReadObstacle(ctx context.Context, st registry.Store, root registry.Root, group string) (string, error) {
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
	p, _ := groups.NewPainter(root, group).Paint(revision, kvs, topics) // the doctor reports unreadable keys
	return Find(ctx, st, root, p, keys.Parse(root, group, kvs))
}
