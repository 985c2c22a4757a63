package proxymember

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/internal/inspect/groups"
)

// CheckMembers refuses to mix a group whose ZooKeeper members divide it by another rule than
// the stand-ins.
func (k *Keeper) CheckMembers(ctx context.Context, name string) error {
	all, err := k.opts.Roster.Keys(ctx, true)
	if err != nil {
		return err
	}
	p, g := follower.Paint(k.opts.Root, name, all)
	why, err := groups.FindMixingObstacle(ctx, k.opts.Store, k.opts.Root, p, g)
	if err != nil {
		return err
	}
	if why != "" {
		return &group.Refusal{Code: kerr.InconsistentGroupProtocol, Message: why}
	}
	if groups.MixingUndecided(p) { // the client tries again
		return errors.New("the group's ZooKeeper members are rebalancing, perhaps by roundrobin")
	}
	return nil
}
