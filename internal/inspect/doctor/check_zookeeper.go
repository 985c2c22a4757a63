package doctor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/zkport"
	"github.com/muster-io/muster/registry"
)

// checkZooKeeperMembers finds the troubles that only ZooKeeper members have.
func (c *checker) checkZooKeeperMembers(g *keys.Group, p *groups.Picture) {
	if text := g.Incompatible(); text != "" {
		// The oldest member may be a killed process that another client replaces.
		oldest := slices.MinFunc(g.IDs, func(a, b registry.KV) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) })
		c.suspect(CodeClientsIncompatible, registry.KV{Key: strings.TrimSuffix(g.Paths.IDs(), "/"), Lease: oldest.Lease}, text)
	}
	if p.Due != nil {
		for id := range g.Clients {
			c.checkShare(g, p, id)
		}
	}
	c.checkZooKeeperStores(g, p)
}

// checkShare suspects a JVM consumer that lacks a part of its share. Unlike Muster's members,
// it then gives up the rest too.
func (c *checker) checkShare(g *keys.Group, p *groups.Picture, id string) {
	share := slices.SortedFunc(maps.Keys(p.Due.Of(id)), registry.ComparePartitions)
	quiet := []span{{g.Paths.IDs(), true}}
	owns, blocked, lease := 0, "", g.Members[id].Lease
	for _, partition := range share {
		quiet = append(quiet, span{g.Paths.Owner(partition), false})
		switch o, owned := p.Owners[partition]; {
		case o.Member == id:
			owns++
		case owned && blocked == "":
			blocked, lease = fmt.Sprintf("; %s still owns %s", o.Value, partition), o.Lease
		}
	}
	if m := g.Members[id]; owns < len(share) {
		what := fmt.Sprintf("%s on host %s owns %d of the %s that %s assigns to it%s",
			id, m.Record.Host, owns, safetext.Count(len(share), "partition"), p.Strategy(), blocked)
		c.suspect(CodeZooKeeperMemberStuck, m.KV, what, quiet...).lease = lease
	}
}

// leastBusy returns the subscriber that owns the least of a topic. Where the client's rule is
// unknown, it is the most likely one to have missed a partition.
func leastBusy(p *groups.Picture, topic string) (id string) {
	owns := map[string]int{}
	for _, partition := range p.Snapshot.Topology[topic] {
		owns[p.Owners[partition].Member]++
	}
	for _, m := range p.Snapshot.Members {
		if (len(m.Subscription) == 0 || m.Subscription[topic] > 0) && (id == "" || owns[m.ID] < owns[id]) {
			id = m.ID
		}
	}
	return id
}

// soleStore returns a member of Muster's that uses only one store beside ZooKeeper members,
// and that store. It returns "" if there is none, or if the daemons carry commits to the topic.
func soleStore(g *keys.Group) (id, store string) {
	if len(g.Clients) == 0 || g.Migration.Key != "" && g.Migration.Record.Phase != registry.StorageRegistry {
		return "", ""
	}
	for _, id := range slices.Sorted(maps.Keys(g.Storages)) {
		if s := g.Storages[id]; s.Err == nil && s.Record.Offsets != registry.StorageDual {
			return id, s.Record.Offsets
		}
	}
	return "", ""
}

// checkZooKeeperStores suspects ZooKeeper members whose commits miss the store that Muster's
// members read. They have no storage key, so their offsets are the evidence.
func (c *checker) checkZooKeeperStores(g *keys.Group, p *groups.Picture) {
	reader, store := soleStore(g)
	committed, known := c.probes.Committed[p.Group]
	if store == "" || !known {
		return
	}
	offsets := map[registry.Partition]keys.Key[int64]{}
	for _, k := range g.Offsets {
		offsets[k.Partition] = k
	}
	elsewhere, inRegistry := map[string]string{}, map[string]bool{}
	for partition, o := range p.Owners {
		k, inTopic := offsets[partition], committed[partition.TopicPartition()]
		written := k.ModRevision > max(o.Token, g.Migration.ModRevision) // in phase dual the daemons write the key
		inRegistry[o.Member] = inRegistry[o.Member] || written
		switch {
		case store == registry.StorageTopic && written && k.Record > inTopic:
			elsewhere[o.Member] = registry.StorageRegistry
		case store == registry.StorageRegistry && inTopic > k.Record:
			elsewhere[o.Member] = registry.StorageTopic
		}
	}
	for id, other := range elsewhere {
		if g.Clients[id] != "" && inRegistry[id] == (other == registry.StorageRegistry) {
			what := fmt.Sprintf("its newest offsets are in the %s, and %s commits to the %s alone", other, reader, store)
			c.suspect(CodeMemberInOtherStore, g.Members[id].KV, what, span{g.Paths.Storages(), true})
		}
	}
}

// checkPorts repeats what the daemons report about their ZooKeeper ports.
func (c *checker) checkPorts() {
	for _, r := range c.probes.ports {
		kv := registry.KV{Key: fmt.Sprint(zkport.Prefix(c.root), r.Broker)}
		if text := r.FullText(); text != "" {
			c.find(CodeZooKeeperTreeFull, kv, text).Broker = &r.Broker
		}
		if text := r.SASLText(); text != "" {
			c.find(CodeZooKeeperSASL, kv, text).Broker = &r.Broker
		}
	}
}
