package groups

import (
	"slices"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// storeChoice says which of a group's two offsets counts.
type storeChoice struct {
	store string // StorageDual if both count, or if nothing tells which does
	only  bool   // a migration has left the other store
}

// chooseStore returns the store that all members commit to, or else that of the group's
// migration phase.
func chooseStore(g *keys.Group) storeChoice {
	phase := registry.StorageDual
	// After a classic group, consumers that are set to the registry may go on there.
	newer := func(k keys.Key[int64]) bool { return k.ModRevision > g.Migration.ModRevision }
	if m := g.Migration.Valid(); m != nil && !(m.Automatic && slices.ContainsFunc(g.Offsets, newer)) {
		phase = m.Phase
	}
	used := map[string]bool{}
	store := phase
	for _, k := range g.Storages {
		if k.Err == nil {
			store, used[k.Record.Offsets] = k.Record.Offsets, true
		}
	}
	if len(used) > 1 {
		store = phase
	}
	return storeChoice{store, store == phase && phase != registry.StorageDual}
}

// zooKeeperStores returns the choice for the partitions of ZooKeeper members in phase
// registry. They have no storage key, but a commit since the claim and the rollback shows
// their store. In other phases the daemons write the keys too.
func zooKeeperStores(g *keys.Group, p *Picture) map[registry.Partition]storeChoice {
	if m := g.Migration.Valid(); m != nil && m.Phase != registry.StorageRegistry {
		return nil
	}
	choices := map[registry.Partition]storeChoice{}
	for partition, o := range p.Owners {
		if p.clients[o.Member] != "" {
			choices[partition] = storeChoice{store: registry.StorageDual}
		}
	}
	for _, k := range g.Offsets {
		if o := p.Owners[k.Partition]; p.clients[o.Member] != "" && k.ModRevision > max(o.Token, g.Migration.ModRevision) {
			choices[k.Partition] = storeChoice{store: registry.StorageRegistry}
		}
	}
	return choices
}

// apply sets the offset at which a consumer would start: that of its own store, or else
// that of the other; with both stores, the larger one.
func (c storeChoice) apply(r *Row, topicUnknown bool) {
	var fromTopic bool
	switch c.store {
	case registry.StorageRegistry:
		fromTopic = !c.only && r.InRegistry == nil
	case registry.StorageTopic:
		fromTopic = c.only || topicUnknown || r.InTopic != nil
	default:
		fromTopic = r.InRegistry == nil || r.InTopic != nil && *r.InTopic > *r.InRegistry
	}
	r.Offset, r.Store = r.InRegistry, new(registry.StorageRegistry)
	if fromTopic {
		r.Offset, r.Store = r.InTopic, new(registry.StorageTopic)
		r.OffsetUnknown = topicUnknown && !r.NoLog
	}
	if r.Offset == nil {
		r.Store = nil
	}
}
