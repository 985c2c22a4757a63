package migrate

import (
	"context"
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// markZooKeeperMembers finds the members that have registered through ZooKeeper's protocol.
func (m *Migrator) markZooKeeperMembers(ctx context.Context, f *Facts, g *keys.Group) error {
	for i, member := range f.Members {
		if lease := g.Members[member.ID].Lease; lease != 0 && member.Storage == nil {
			kv, err := m.get(ctx, keys.ZooKeeperSession(m.Root, lease), f.Revision)
			if err != nil {
				return err
			}
			f.Members[i].zooKeeper = kv != nil
			if kv != nil {
				f.sessions = append(f.sessions, *kv)
			}
		}
	}
	f.withClients = keys.Parse(m.Root, f.Group, slices.Concat(f.sessions, g.IDs))
	f.withClients.Owners = g.Owners
	return nil
}

// zooKeeperStorage returns where the commits of ZooKeeper members go, or nil if that is
// unknown. They do not report their offsets.storage, which matters only in phase registry.
func (f Facts) zooKeeperStorage() *registry.StorageRecord {
	usesTopic := func(r Row) bool {
		return !r.Gone && r.InTopic.Offset != offsets.None && r.InTopic.Offset >= r.InRegistry.Offset
	}
	if f.Phase() == registry.StorageRegistry && (f.DualCommit || f.TopicErr != nil || slices.ContainsFunc(f.Rows, usesTopic)) {
		return nil
	}
	return &registry.StorageRecord{Offsets: f.Phase(), Follows: true, Revision: f.RecordAt}
}

// zooKeeperNote describes the ZooKeeper members. It is empty if there are none.
func (f Facts) zooKeeperNote() string {
	var ids []string
	for _, m := range f.Members {
		if m.zooKeeper {
			ids = append(ids, m.ID)
		}
	}
	switch {
	case len(ids) == 0:
		return ""
	case f.Phase() != registry.StorageRegistry || f.DualCommit:
		return "the daemons copy the commits of ZooKeeper members to the topic: " + some(ids)
	case f.TopicErr != nil || f.zooKeeperStorage() != nil:
		return "ZooKeeper members migrate without a restart: " + some(ids)
	}
	note := "in this phase, ZooKeeper members use the store of their own offsets.storage: " + some(ids)
	for _, store := range []string{registry.StorageRegistry, registry.StorageTopic} {
		if behind := f.Behind(store); len(behind) > 0 {
			note += fmt.Sprintf("; the %s is behind on %s, so run muster offsets migrate %s before you set a member to use it alone", store, namesOf(behind), safetext.ShellWord(f.Group))
		}
	}
	return note
}
