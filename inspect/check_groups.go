package inspect

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/lanes"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry"
)

// checkGroups paints several groups at a time, which only reads, and checks one at a time.
func (c *checker) checkGroups() {
	var mu sync.Mutex
	names := slices.Collect(maps.Keys(c.groups))
	lanes.Each(len(names), func(i int) {
		g := c.groups[names[i]]
		var p *groups.Picture
		if len(g.Members) > 0 {
			p = c.paint(names[i], g)
		}
		mu.Lock()
		defer mu.Unlock()
		c.checkGroup(names[i], g, p)
	})
}

// checkGroup takes the Picture of the group, or nil if it has no members.
func (c *checker) checkGroup(name string, g *keys.Group, p *groups.Picture) {
	for id, m := range g.Members {
		if m.Lease == 0 {
			f := c.find(CodeMemberWithoutLease, m.KV, "the registration of "+id+" has no lease")
			f.Repair = deleteKey(m.KV)
		}
	}
	for _, o := range g.Owners {
		c.checkOwner(g, o)
	}
	for _, o := range g.Offsets {
		c.checkOffset(g, o)
	}
	if p != nil {
		c.checkMembers(g, p)
	}
	c.checkStores(name, g)
	c.checkIntruders(g)
}

func (c *checker) checkMembers(g *keys.Group, p *groups.Picture) {
	if p.TooCostly != nil {
		f := c.find(CodeGroupTooCostly, registry.KV{Key: strings.TrimSuffix(g.Paths.IDs(), "/")}, p.TooCostly.Error())
		// A large sticky group is too costly for the moment between a change and its next target.
		f.Group, f.suspicion = &p.Group, p.Strategy() == rebalance.StrategySticky
	}
	c.checkUnowned(g, p)
	c.checkZooKeeperMembers(g, p)
	for _, m := range g.Missing(c.existing, p.Snapshot.Members) {
		c.missingTopic(g.Members[m.Member].KV, m)
	}
}

// missingTopic notes a topic that members wait for. That may be intended, unless a
// member has nothing else to do.
func (c *checker) missingTopic(kv registry.KV, m keys.Missing) {
	var f *Finding
	if m.Idle {
		f = c.suspect(CodeMemberWithoutTopic, kv, m.Text)
	} else {
		f = c.find(CodeTopicAwaited, kv, m.Text)
	}
	if f.Member = &m.Member; m.Topic != "" {
		f.Topic = &m.Topic
	}
}

func (c *checker) checkOwner(g *keys.Group, o keys.Key[string]) {
	value := o.Record
	id, _, registered := rebalance.ParseThread(value, func(id string) bool {
		m, ok := g.Members[id]
		return ok && m.Lease != 0
	})
	member := g.Members[id]
	switch {
	case c.deleted(o.Partition.Topic):
		f := c.suspect(CodeOwnerOfDeletedTopic, o.KV, fmt.Sprintf("owned by %q; topic %s does not exist", value, o.Partition.Topic),
			c.aroundTopic(o.Partition.Topic)...)
		f.lease = 0 // its owner may be alive
		f.Repair = deleteKey(o.KV, c.noTopic(o.Partition.Topic)...)
	case o.Lease == 0:
		c.ownerWithoutLease(o, member.KV, registered)
	case !registered:
		f := c.suspect(CodeOwnerWithoutMember, o.KV, fmt.Sprintf("owned by %q, who is not registered", value), span{g.Paths.IDs(), true})
		f.Repair = deleteKey(o.KV, nobodyNamed(g, value)...)
	case member.Lease != o.Lease:
		c.suspect(CodeOwnerOtherLease, o.KV, fmt.Sprintf("owned by %q under lease %s; that member is registered under lease %s",
			value, registry.LeaseText(o.Lease), registry.LeaseText(member.Lease)), span{member.Key, false})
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
func (c *checker) ownerWithoutLease(o keys.Key[string], member registry.KV, registered bool) {
	f := c.find(CodeOwnerWithoutLease, o.KV, fmt.Sprintf("owned by %q without a lease", o.Value))
	if !registered {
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

func (c *checker) checkOffset(g *keys.Group, o keys.Key[int64]) {
	if n, below := belowZero(o.KV); below {
		f := c.find(CodeOffsetBelowZero, o.KV, fmt.Sprintf("the offset is %d", n))
		f.Repair = deleteKey(o.KV)
		return
	}
	offset := o.Record
	if o.Err != nil {
		return // a finding already
	}
	text := strconv.FormatInt(offset, 10)
	topic := o.Partition.Topic
	end, endKnown := c.probes.Ends[o.Partition]
	start, startKnown := c.probes.Starts[o.Partition]
	switch {
	case c.deleted(topic):
		f := c.suspect(CodeOffsetOfDeletedTopic, o.KV, "offset "+text+"; topic "+topic+" does not exist", c.aroundTopic(topic)...)
		f.Repair = deleteKey(o.KV, c.noTopic(topic)...)
		f.Repair.Loses = "offset " + text
	case c.foreign(o.Partition):
		t := c.topics[topic]
		f := c.suspect(CodeOffsetUnknownPartition, o.KV, "offset "+text+"; the topic record has no partition "+o.Partition.Name(), span{t.record.Key, false})
		f.Repair = deleteKey(o.KV, unchanged(*t.record))
		f.Repair.Loses = "offset " + text
	case endKnown && offset > end:
		c.suspect(CodeOffsetPastEnd, o.KV, fmt.Sprintf("offset %d; the log ends at %d", offset, end), span{c.topics[topic].record.Key, false})
	case startKnown && offset < start && g.Migration.Record.Phase != registry.StorageTopic: // else nobody starts there
		c.suspect(CodeOffsetBeforeStart, o.KV, fmt.Sprintf("offset %d; the log starts at %d", offset, start), span{c.topics[topic].record.Key, false})
	}
}

// paint returns the Picture of a group. It reads only the topics that the group may use.
func (c *checker) paint(name string, g *keys.Group) *groups.Picture {
	keys, wanted, filters := slices.Clone(g.IDs), map[string]bool{}, false
	for id, m := range g.Members {
		if g.Clients[id] != "" {
			keys = append(keys, g.Sessions[m.Lease])
		}
		filters = filters || m.Record.Pattern != registry.PatternStatic
		for topic := range m.Record.Subscription {
			wanted[topic] = true
		}
	}
	for _, o := range g.Owners {
		keys, wanted[o.Partition.Topic] = append(keys, o.KV), true
	}
	if g.Target != nil {
		keys = append(keys, *g.Target)
	}
	if filters {
		wanted = c.existing
	}
	var topics []registry.KV
	for _, topic := range slices.Sorted(maps.Keys(wanted)) {
		if c.existing[topic] {
			topics = append(topics, *c.topics[topic].record)
		}
	}
	p, _ := groups.NewPainter(c.root, name).Paint(0, keys, topics) // unreadable keys are findings already
	return p
}

// checkUnowned notes partitions that a member is due and that have no owner key.
// While a group rebalances that is how it works, for a moment.
func (c *checker) checkUnowned(g *keys.Group, p *groups.Picture) {
	if p.Refusal != nil || p.TooCostly != nil {
		return
	}
	suspects := map[string]string{} // by topic
	for _, pl := range p.Places() {
		if pl.Standing != groups.StandingOwnerless {
			continue
		}
		what := "no owner; " + pl.Due + " is due it"
		id, _, due := rebalance.ParseThread(pl.Due, func(id string) bool { _, ok := g.Members[id]; return ok })
		if !due {
			if suspects[pl.Topic] == "" {
				suspects[pl.Topic] = leastBusy(p, pl.Topic)
			}
			id = suspects[pl.Topic]
			what = "no owner; " + id + " owns the fewest partitions of the topic"
		}
		f := c.suspect(CodePartitionUnowned, registry.KV{Key: g.Paths.Owner(pl.Partition)}, what,
			span{g.Paths.IDs(), true}, span{c.root.Topic(pl.Topic), false})
		// A member that was killed before it could claim is registered until its lease runs out.
		f.lease = g.Members[id].Lease
	}
}
