package keys

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/registry"
)

// Authority gathers the facts that say who has a group. g needs its registrations, and its owner,
// protocol, mixed and migration keys. side is nil without a cut-over.
func (g *Group) Authority(name string, side *cutover.Group, u Unregistered) authority.Facts {
	f, migration := side.Facts(name), g.Migration.Valid()
	f.Migrating = g.Migration.Key != "" && (migration == nil || migration.Phase != registry.StorageRegistry)
	f.Dual = migration != nil && migration.Phase == registry.StorageDual
	f.Mixed = g.Mixed.Key != ""
	f.KafkaGroup = g.Protocol.Key != "" || f.Mixed
	f.Owned = len(g.Owners) > 0
	for _, kv := range g.IDs {
		id, _ := g.Paths.ParseID(kv.Key)
		id = g.Label(name, cmp.Or(id, kv.Key))
		if kv.Lease == 0 {
			id += " (without a lease; see: muster registry doctor)"
		}
		f.Members = append(f.Members, id)
	}
	f.Reader = g.committersText(u.committers)
	if u.AtWork() {
		// A Kafka member may also keep positions in ZooKeeper, or only set its nodes up before it joins.
		migrated := migration != nil && !migration.Automatic
		f.Reader, f.Exclusive = u.Text(), !u.HasPositions() && (u.Steady || migrated)
	}
	f.Guards = map[authority.Cause][]registry.Cond{
		authority.ByCutover:  side.Unchanged(),
		authority.ByPhase:    {registry.ModifiedAt(g.Paths.Migration(), g.Migration.ModRevision)},
		authority.ByProtocol: {registry.Absent(g.Paths.Protocol()), registry.Absent(g.Paths.Mixed())},
		authority.ByMembers:  {None(g.Paths.IDs())},
		authority.ByReaders:  u.unchanged,
	}
	return f
}

// Label returns a member's id for a message that says that the member is in the way. It explains a
// member that the operator would not find at work. group is the name of g.
func (g *Group) Label(group, id string) string {
	switch rec := g.Members[id].Record; {
	case rec.Reserved != "":
		arguments := safetext.ShellWord(group) + " " + safetext.ShellWord(id)
		if strings.HasPrefix(group, "-") || strings.HasPrefix(id, "-") {
			arguments = "-- " + arguments
		}
		return id + " (stopped, with its place reserved; muster groups drain " + arguments + " ends that)"
	case rec.Stopping:
		return id + " (stopping, but still at work)"
	case rec.Drained != nil:
		return id + " (drained, but running)"
	}
	return id
}

// ReadAuthority is Group.Authority for a group in a store. If op, which may be 0, depends on whether
// the old ZooKeeper knows the group, it asks that too.
func ReadAuthority(ctx context.Context, st registry.Store, root registry.Root, group string, op authority.Op) (f authority.Facts, err error) {
	kvs, _, err := registry.List(ctx, st, root.Group(group).Prefix(), 0)
	if err != nil {
		return f, fmt.Errorf("read group %s: %w", group, err)
	}
	side, err := cutover.ReadGroup(ctx, st, root, group)
	if err != nil {
		return f, err
	}
	side.Inquire(ctx, st, op)
	u, err := ReadReaders(ctx, st, root, group, time.Now())
	return Parse(root, group, kvs).Authority(group, side, u), err
}
