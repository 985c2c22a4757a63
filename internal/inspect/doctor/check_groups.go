package doctor

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/offload"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// checkGroups lays out several groups at a time, which only reads, and checks one at a time.
func (c *checker) checkGroups() {
	var mu sync.Mutex
	names := slices.Collect(maps.Keys(c.groups))
	offload.Each(len(names), func(i int) {
		g := c.groups[names[i]]
		var l *groups.Layout
		if len(g.Members) > 0 { // unreadable keys are findings already
			l, _ = groups.Read(c.root, names[i], 0, g.Membership(), c.topicIndex, groupapi.Classic{})
		}
		mu.Lock()
		defer mu.Unlock()
		c.checkGroup(names[i], g, l)
	})
}

// checkGroup takes the Layout of the group's registered members, or nil if it has none.
func (c *checker) checkGroup(name string, g *keys.Group, l *groups.Layout) {
	for _, fault := range g.MembersWithoutLease() {
		c.find(CodeMemberWithoutLease, fault.KV, fault.Text).Repair = deleteKey(fault.KV)
	}
	for _, o := range g.Owners {
		c.checkOwner(g, o)
	}
	for _, o := range g.Offsets {
		c.checkOffset(o)
	}
	if l != nil {
		c.checkMembers(g, l)
	}
	c.checkPlacement(name, g, l)
	c.checkStores(name, g)
	for _, fault := range g.Intruders() {
		c.find(CodeMemberInClassicGroup, fault.KV, fault.Text)
	}
	c.checkMixedPhase(g)
}

func (c *checker) checkMembers(g *keys.Group, l *groups.Layout) {
	p := l.Picture()
	if p.TooCostly != nil {
		f := c.find(CodeGroupTooCostly, registry.KV{Key: strings.TrimSuffix(g.Paths.IDs(), "/")}, p.TooCostly.Error())
		// A large sticky group is too costly for the moment between a change and its next target.
		f.Group, f.suspicion = &p.Group, p.Strategy() == rebalance.StrategySticky
	}
	if !c.waitsForZooKeeper(p.Group, g) && !c.waitsForKafka(p.Group, g) {
		c.checkUnowned(g, l)
		c.checkZooKeeperMembers(g, p)
	}
	for _, m := range l.Missing {
		c.missingTopic(g.Members[m.Member].KV, m)
	}
}

// checkPlacement notes a group's pauses, drains and reserved places, and what keeps them from working.
// l is as for checkGroup.
func (c *checker) checkPlacement(name string, g *keys.Group, l *groups.Layout) {
	if l == nil && g.Orders.Valid() != nil { // a pause also concerns an empty group, and one of Kafka clients
		kvs := g.Membership()
		if g.Protocol.Key != "" {
			kvs = append(kvs, g.Protocol.KV)
		}
		l, _ = groups.Read(c.root, name, 0, kvs, c.topicIndex, c.probes.Classic[name])
	}
	if l == nil {
		return
	}
	const most = 5
	key := registry.KV{Key: g.Paths.Paused()}
	if faults := l.PlacementFaults(); len(faults) > 0 {
		c.suspect(CodePlacementFaulty, key, strings.Join(faults, "; "), span{g.Paths.IDs(), true})
	}
	var texts []string
	for _, p := range l.Placements[:min(len(l.Placements), most)] {
		since := ""
		if p.Since != nil {
			since = " since " + p.Since.UTC().Format(time.RFC3339)
		}
		texts = append(texts, p.Kind+since+": "+p.Text())
	}
	if len(texts) > 0 {
		c.find(CodePlacementInForce, key, safetext.More(strings.Join(texts, "; "), len(l.Placements)-len(texts)))
	}
}

// missingTopic notes a topic that members wait for. That may be intended, unless a
// member has nothing else to do.
func (c *checker) missingTopic(kv registry.KV, m keys.Missing) {
	if c.probes.kafka.topics[m.Topic].Hidden() {
		return // checkBehind names the right
	}
	var f *Finding
	if m.Idle {
		f = c.suspect(CodeMemberWithoutTopic, kv, m.Text)
	} else {
		f = c.find(CodeTopicAwaited, kv, m.Text)
	}
	f.Member = &m.Member
	if m.Topic != "" {
		f.Topic = &m.Topic
	}
}

func (c *checker) checkOwner(g *keys.Group, o keys.Key[string]) {
	value := o.Record
	fault, member, text := g.JudgeOwner(o)
	switch {
	case c.deleted(o.Partition.Topic):
		f := c.suspect(CodeOwnerOfDeletedTopic, o.KV, fmt.Sprintf("owned by %q; topic %s does not exist", value, o.Partition.Topic),
			c.aroundTopic(o.Partition.Topic)...)
		f.lease = 0 // its owner may be alive
		f.Repair = deleteKey(o.KV, c.noTopic(o.Partition.Topic)...)
	case fault == keys.OwnerWithoutLease:
		c.ownerWithoutLease(o, member, text)
	case fault == keys.OwnerWithoutMember:
		f := c.suspect(CodeOwnerWithoutMember, o.KV, text, span{g.Paths.IDs(), true})
		f.Repair = deleteKey(o.KV, nobodyNamed(g, value)...)
	case fault == keys.OwnerUnderOtherLease:
		c.suspect(CodeOwnerOtherLease, o.KV, text, span{member.Key, false})
	case c.foreign(o.Partition):
		t := c.topics[o.Partition.Topic]
		f := c.suspect(CodeOwnerUnknownPartition, o.KV, fmt.Sprintf("owned by %q; the topic record has no partition %s", value, o.Partition.Name()),
			span{t.record.Key, false})
		f.lease = 0
		f.Repair = deleteKey(o.KV, unchanged(*t.record))
	}
}

// foreign tells whether a topic is there, and its record has no such partition.
func (c *checker) foreign(p registry.Partition) bool {
	t := c.topics[p.Topic]
	return t != nil && t.rec != nil && !c.knows(p)
}

// ownerWithoutLease is not a matter of time: nobody writes an owner key like that.
func (c *checker) ownerWithoutLease(o keys.Key[string], member registry.KV, text string) {
	f := c.find(CodeOwnerWithoutLease, o.KV, text)
	if member.Key == "" {
		f.Repair = deleteKey(o.KV)
		return
	}
	// The key keeps its create-revision, the token that its owner holds.
	f.Repair = &Repair{
		Action: "bind it to lease " + registry.LeaseText(member.Lease) + " of the member that it names",
		txn: registry.Txn{
			If:   []registry.Cond{unchanged(o.KV), unchanged(member)},
			Then: []registry.Op{registry.Put(o.Key, o.Value, member.Lease)},
		}}
}

// nobodyNamed holds if no consumer is registered whom the value of an owner key could name.
func nobodyNamed(g *keys.Group, value string) []registry.Cond {
	conds := []registry.Cond{registry.Absent(g.Paths.ID(value))}
	for i := len(value) - 1; i > 0; i-- {
		if value[i] == '-' {
			return append(conds, registry.Absent(g.Paths.ID(value[:i])))
		}
	}
	return conds
}

func (c *checker) checkOffset(o keys.Key[int64]) {
	if text := keys.BelowZero(o.KV); text != "" {
		f := c.find(CodeOffsetBelowZero, o.KV, text)
		f.Repair = deleteKey(o.KV)
		return
	}
	offset := o.Record
	if o.Err != nil {
		return // a finding already
	}
	text := strconv.FormatInt(offset, 10)
	topic := o.Partition.Topic
	switch {
	case c.deleted(topic) && c.probes.kafka.topics[topic].Hidden(): // checkBehind names the right
	case c.deleted(topic) && c.inKafka && !c.probes.kafka.topics[topic].Absent():
		c.suspect(CodeOffsetOfDeletedTopic, o.KV, "offset "+text+"; the daemons do not serve topic "+topic+", but Kafka may have it", c.aroundTopic(topic)...)
	case c.deleted(topic):
		f := c.suspect(CodeOffsetOfDeletedTopic, o.KV, "offset "+text+"; topic "+topic+" does not exist", c.aroundTopic(topic)...)
		f.Repair = deleteKey(o.KV, c.noTopic(topic)...)
		f.Repair.Loses = "offset " + text
	case c.foreign(o.Partition):
		t := c.topics[topic]
		f := c.suspect(CodeOffsetUnknownPartition, o.KV, "offset "+text+"; the topic record has no partition "+o.Partition.Name(), span{t.record.Key, false})
		f.Repair = deleteKey(o.KV, unchanged(*t.record))
		f.Repair.Loses = "offset " + text
	}
}

// checkUnowned notes the partitions that a member is due and that have no owner key.
// Every rebalance has some for a moment.
func (c *checker) checkUnowned(g *keys.Group, l *groups.Layout) {
	if l.Refusal != nil || l.TooCostly != nil {
		return
	}
	suspects := map[string]string{} // by topic
	for _, r := range l.Faults() {
		onlyDrained := len(l.Picture().Snapshot.Topology[r.Topic]) == 0 // checkPlacement reports that
		if r.Standing != groups.StandingOwnerless || onlyDrained {
			continue
		}
		var id, what string
		if r.Due != nil {
			id, _, _ = rebalance.ParseThread(*r.Due, func(id string) bool { _, ok := g.Members[id]; return ok })
			what = "no owner; " + *r.Due + " is assigned to it"
		} else {
			if suspects[r.Topic] == "" {
				suspects[r.Topic] = leastBusy(l.Picture(), r.Topic)
			}
			id = suspects[r.Topic]
			what = "no owner; " + id + " owns the fewest partitions of the topic"
		}
		key := g.Paths.Owner(registry.Partition{Topic: r.Topic, Home: r.Broker, Number: r.Partition})
		f := c.suspect(CodePartitionUnowned, registry.KV{Key: key}, what, span{g.Paths.IDs(), true}, span{c.root.Topic(r.Topic), false})
		// A member that was killed before it could claim is registered until its lease runs out.
		f.lease = g.Members[id].Lease
	}
}
