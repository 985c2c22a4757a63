package keys

import (
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// Positions gathers the facts by which a tool chooses between the two offsets of a partition.
type Positions struct {
	group      position.Facts
	switched   int64 // the revision of the migration record
	written    map[registry.Partition]int64
	zooKeeper  map[registry.Partition]int64 // the tokens of ZooKeeper members
	superseded map[registry.Partition]int64
	owned      map[registry.Partition]bool
	usesTopic  bool // a member says that it commits to the topic
}

// Positions indexes the group's keys. kafkaGroup says whether its present or last members are
// Kafka members. mirrored is like [Topics].Mirrored.
func (g *Group) Positions(kafkaGroup bool, mirrored map[string]int64) *Positions {
	p := &Positions{group: position.Facts{KafkaGroup: kafkaGroup, Own: g.MemberStore()}, switched: g.Migration.ModRevision,
		written: make(map[registry.Partition]int64, len(g.Offsets)), zooKeeper: map[registry.Partition]int64{}, superseded: g.SupersededOffsets()}
	if m := g.Migration.Valid(); m != nil {
		p.group.Phase, p.group.Automatic = m.Phase, m.Automatic
	}
	for _, k := range g.Offsets {
		created, isMirrored := mirrored[k.Partition.Topic]
		p.written[k.Partition] = position.KeyRevision(k.ModRevision, created, isMirrored)
	}
	p.owned = make(map[registry.Partition]bool, len(g.Owners))
	for _, k := range g.Owners {
		p.owned[k.Partition] = true
	}
	for _, k := range g.Storages {
		p.usesTopic = p.usesTopic || k.Err == nil && k.Record.Offsets != registry.StorageRegistry
	}
	// In the other phases, the daemons carry the commits of ZooKeeper members to the topic.
	if len(g.Clients) > 0 && (p.group.Phase == "" || p.group.Phase == registry.StorageRegistry) {
		for _, k := range g.Owners {
			if _, _, ok := rebalance.ParseThread(k.Record, func(id string) bool { return g.Clients[id] != "" }); ok {
				p.zooKeeper[k.Partition] = k.CreateRevision
			}
		}
	}
	return p
}

// Rule returns the rule for a partition whose offset in the topic is inTopic.
func (p *Positions) Rule(partition registry.Partition, inTopic int64) position.Rule {
	f, written := p.group, p.written[partition]
	f.KeyAfterSwitch = written > p.switched
	if old, ok := p.superseded[partition]; ok {
		f.TopicStale, f.KeyBehind = old == inTopic, old == position.None
	}
	// ZooKeeper members have no storage key, but a commit shows their store.
	if token, ok := p.zooKeeper[partition]; ok && written > max(token, p.switched) {
		f.Own = registry.StorageRegistry
	} else if ok {
		f.Own = registry.StorageDual
	}
	return position.For(position.Tool, f)
}

// Unread returns how many records the group may skip unread if it takes the larger of a partition's
// two offsets. inKafka says that clients of Kafka can commit to the topic without a daemon's knowledge.
func (p *Positions) Unread(partition registry.Partition, inRegistry, inTopic int64, inKafka bool) int64 {
	if inRegistry < 0 || inTopic < 0 || p.group.KafkaGroup || p.usesTopic && inTopic > inRegistry {
		return 0
	}
	reached, _ := p.Rule(partition, inTopic).Apply(inRegistry, inTopic)
	keyInUse := p.owned[partition] || p.switched != 0 && p.written[partition] > p.switched
	switch {
	case p.group.Phase != "" && p.group.Phase != registry.StorageRegistry:
	case inKafka:
		reached = inRegistry
	case !keyInUse && p.superseded[partition] != inTopic: // a client that is no member may read it, and commit to the topic
		return 0
	}
	return max(inRegistry, inTopic) - reached
}

// MemberStore returns the store that all members with a storage key commit to, or else "".
func (g *Group) MemberStore() (store string) {
	for _, k := range g.Storages {
		switch {
		case k.Err != nil:
		case store != "" && store != k.Record.Offsets:
			return ""
		default:
			store = k.Record.Offsets
		}
	}
	return store
}

// SupersededOffsets returns the offsets in the topic that the offset keys are known to be newer than.
func (g *Group) SupersededOffsets() map[registry.Partition]int64 {
	offsets := make(map[registry.Partition]int64, len(g.Superseded))
	for _, k := range g.Superseded {
		if k.Err == nil && k.Record.Ahead == nil {
			offsets[k.Partition] = k.Record.InTopic
		}
	}
	return offsets
}
