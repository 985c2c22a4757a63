package standin

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/watch"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/groups"
)

// CheckMembers refuses to mix a group whose ZooKeeper members divide it by another rule than
// range-numeric. They and the stand-ins would wait for each other's partitions.
func (k *Keeper) CheckMembers(ctx context.Context, name string) error {
	all, err := k.opts.Roster.Keys(ctx, true)
	if err != nil {
		return err
	}
	root, paths := k.opts.Root, k.opts.Root.Group(name)
	kvs := slices.Concat(all.WithPrefix(paths.IDs(), paths.Owners()), keys.ZooKeeperSessionsOf(all, root, name))
	p, _ := groups.NewPainter(root, name).Paint(all.Revision, kvs, all.Under(watch.RosterTopics)) // the doctor reports unreadable keys
	switch strategy := p.Strategy(); {
	case strategy == "" || strategy == rebalance.Agree(p.Snapshot.Members):
	case strategy == rebalance.StrategyRoundRobin && p.State(p.Places()) != groups.StateStable: // half a rebalance proves nothing
	default:
		return &group.Refusal{Code: kerr.InconsistentGroupProtocol, Message: fmt.Sprintf("the group's ZooKeeper members use the strategy %s; "+
			"Kafka clients can join only the JVM consumer of Kafka 0.8 with partition.assignment.strategy=range", strategy)}
	}
	return nil
}
