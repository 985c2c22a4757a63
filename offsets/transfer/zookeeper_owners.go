package transfer

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// A request to a ZooKeeper member would stay until some later owner applied it.
var errZooKeeperOwner = errors.New("a running ZooKeeper member cannot change its position: stop the group's ZooKeeper members and run the command again")

// ownedThroughZooKeeper returns the rows whose owners are ZooKeeper members.
func (s Stores) ownedThroughZooKeeper(ctx context.Context, rows []*PlanRow) (list []*PlanRow, err error) {
	sessions := map[registry.LeaseID]bool{0: false}
	for _, r := range rows {
		if r.How != HowAsk {
			continue
		}
		if _, known := sessions[r.lease]; !known {
			kv, _, err := registry.GetKey(ctx, s.Registry, keys.ZooKeeperSession(s.Root, r.lease))
			if err != nil {
				return nil, fmt.Errorf("read the session of owner %s: %w", *r.Owner, err)
			}
			sessions[r.lease] = kv != nil
		}
		if sessions[r.lease] {
			list = append(list, r)
		}
	}
	return list, nil
}

// refuseZooKeeperOwners refuses the partitions that ZooKeeper members own.
func (s Stores) refuseZooKeeperOwners(ctx context.Context, plan *Plan) error {
	rows, err := s.ownedThroughZooKeeper(ctx, plan.Todo())
	for _, r := range rows {
		r.refuse(fmt.Sprintf("its owner %s is a ZooKeeper member", *r.Owner))
		plan.zooKeeper = true
	}
	return err
}

// checkNewOwners fails if a ZooKeeper member has claimed one of rows since the plan was made.
func (e *execution) checkNewOwners(ctx context.Context, rows []*PlanRow) error {
	rows, err := e.ownedThroughZooKeeper(ctx, rows)
	for _, r := range rows {
		r.fail(fmt.Errorf("ZooKeeper member %s has claimed it", *r.Owner))
		err = errZooKeeperOwner
	}
	return err
}

// followOwners checks the partitions that have moved while their requests were pending.
func (e *execution) followOwners(ctx context.Context) error {
	kvs, _, err := registry.List(ctx, e.Registry, e.plan.paths.Owners(), 0)
	if err != nil {
		return fmt.Errorf("look for owners in group %s: %w", e.plan.Group, err)
	}
	owners := map[registry.Partition]registry.KV{}
	for _, k := range keys.Parse(e.Root, e.plan.Group, kvs).Owners {
		owners[k.Partition] = k.KV
	}
	var moved []*PlanRow
	for r := range e.asked {
		if kv, ok := owners[r.place]; ok && kv.CreateRevision != r.token && e.owned(r, kv) {
			moved = append(moved, r)
		}
	}
	return e.checkNewOwners(ctx, moved)
}
