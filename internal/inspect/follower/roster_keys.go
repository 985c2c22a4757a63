package follower

import (
	"context"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

// Keys returns the topics (prefix 0), the keys of groups (1) and the ZooKeeper sessions (2)
// from memory. With current, and during or after a lag, it first catches up with the registry
// or fails with ErrBehind. Otherwise it only waits for the Roster's first read.
func (r *Roster) Keys(ctx context.Context, current bool) (_ registry.Snapshot, err error) {
	if current || r.mayShowThePast() {
		err = r.catchUp(ctx)
	} else {
		err = r.awaitBriefly(ctx)
	}
	if err != nil {
		return registry.Snapshot{}, err
	}
	return r.follower.view.Snapshot(), nil
}

// Peek returns the keys with a prefix as far as they are known, without waiting.
func (r *Roster) Peek(prefix string) []registry.KV {
	select {
	case <-r.opened:
		return r.follower.view.Snapshot().WithPrefix(prefix)
	default:
		return nil
	}
}

// awaitBriefly sets no timer once the Roster has read the groups, because commits call it.
func (r *Roster) awaitBriefly(ctx context.Context) error {
	select {
	case <-r.opened:
		return nil
	default:
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	return r.await(ctx)
}

// Paint returns the Picture and the parsed keys of one group in a snapshot from Roster.Keys. It
// leaves out unreadable keys, which the doctor reports.
func Paint(root registry.Root, group string, all registry.Snapshot) (*groups.Picture, *keys.Group) {
	kvs := append(all.WithPrefix(picturePrefixes(root.Group(group))...), keys.ZooKeeperSessionsOf(all, root, group)...)
	g := keys.Parse(root, group, kvs)
	p, _ := groups.NewPainter(root, group).Paint(all.Revision, kvs, g.TopicsIn(root, all, RosterTopics))
	return p, g
}
