package standin

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/mixing"
	"github.com/muster-io/muster/internal/group/watch"
	"github.com/muster-io/muster/rebalance/groups"
)

// CheckMembers refuses to mix a group whose ZooKeeper members divide it by another rule than
// the stand-ins.
func (k *Keeper) CheckMembers(ctx context.Context, name string) error {
	all, err := k.opts.Roster.Keys(ctx, true)
	if err != nil {
		return err
	}
	root, paths := k.opts.Root, k.opts.Root.Group(name)
	kvs := slices.Concat(all.WithPrefix(paths.IDs(), paths.Owners()), keys.ZooKeeperSessionsOf(all, root, name))
	p, _ := groups.NewPainter(root, name).Paint(all.Revision, kvs, all.Under(watch.RosterTopics)) // the doctor reports unreadable keys
	if why := mixing.Obstacle(p); why != "" {
		return &group.Refusal{Code: kerr.InconsistentGroupProtocol, Message: why}
	}
	return nil
}
