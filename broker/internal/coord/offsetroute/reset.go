package offsetroute

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

var errActiveGroup = fmt.Errorf("%w: the group has members in the registry", kerr.UnknownMemberID)

// RefuseReset refuses commits without a member id while a group has members in the registry.
// It catches up with the registry before it refuses, so that a reset works as soon as the last
// member has left. If it cannot, the client must try again. Commits that it accepts do not wait
// for the registry.
func (r *Router) RefuseReset(ctx context.Context, group string, commits []api.OffsetCommit) {
	paths := r.opts.Root.Group(group)
	keys, err := r.opts.Roster.Keys(ctx, false)
	if err == nil && len(resets(keys, paths, commits)) > 0 {
		keys, err = r.opts.Roster.Keys(ctx, true)
	}
	if errors.Is(err, follower.ErrBehind) {
		for i := range commits {
			commits[i].Err = cmp.Or(commits[i].Err, fmt.Errorf("%w: %w", kerr.CoordinatorLoadInProgress, err))
		}
	} else if err == nil {
		for _, c := range resets(keys, paths, commits) {
			c.Err = errActiveGroup
		}
	}
}

// resets returns the commits that cannot come from a member, if the group has members.
func resets(keys registry.Snapshot, paths registry.GroupPaths, commits []api.OffsetCommit) (list []*api.OffsetCommit) {
	if len(keys.WithPrefix(paths.IDs())) == 0 {
		return nil
	}
	for i := range commits {
		if c := &commits[i]; c.Err == nil && !foreignOwner(keys, paths, partitionOf(*c)) {
			list = append(list, c)
		}
	}
	return list
}

// foreignOwner reports whether a partition's owner is a member without a storage key, such as
// another library's consumer or a child of muster run. Those may commit without a member id.
func foreignOwner(keys registry.Snapshot, paths registry.GroupPaths, p registry.Partition) bool {
	owner, owned := keys.Get(follower.RosterGroups, paths.Owner(p))
	if !owned {
		return false
	}
	has := func(key string) bool { _, ok := keys.Get(follower.RosterGroups, key); return ok }
	id, _, registered := rebalance.ParseThread(string(owner.Value), func(id string) bool { return has(paths.ID(id)) })
	return registered && !has(paths.Storage(id))
}
