package doctor

import (
	"cmp"
	"fmt"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/registry"
)

// checkEffectiveOffsets compares the offsets at which groups would resume with the logs.
func (c *checker) checkEffectiveOffsets() {
	for name, g := range c.groups {
		c.checkOffsetsOf(name, g)
	}
	for name := range c.probes.Committed {
		if c.groups[name] == nil {
			c.checkOffsetsOf(name, keys.Parse(c.root, name, nil))
		}
	}
}

func (c *checker) checkOffsetsOf(name string, g *keys.Group) {
	type stored struct{ inRegistry, inTopic *int64 }
	offsets := make(map[registry.Partition]stored, len(g.Offsets))
	for i, o := range g.Offsets {
		if o.Err == nil && c.knows(o.Partition) {
			offsets[o.Partition] = stored{inRegistry: &g.Offsets[i].Record}
		}
	}
	for committed, offset := range c.probes.Committed[name] {
		if p, ok := c.withHome(committed); ok {
			offsets[p] = stored{offsets[p].inRegistry, &offset}
		}
	}
	answer := c.probes.Classic[name]
	answer.ProtocolType = cmp.Or(answer.ProtocolType, c.probes.protocols[name]) // empty groups are only listed
	positions := g.Positions(c.traces[name].Kind(answer).IsKafka(), c.mirrored)
	for p, o := range offsets {
		inRegistry, inTopic := position.Value(o.inRegistry), position.Value(o.inTopic)
		if c.inKafka && inTopic > inRegistry && positions.Unread(p, inRegistry, inTopic, true) > 0 {
			inTopic = position.None // it may be another client's; see CodeKafkaOffsetsAhead
		}
		if offset, store := positions.Rule(p, inTopic).Apply(inRegistry, inTopic); offset >= 0 {
			c.compareWithLog(g, p, offset, store)
		}
	}
}

// compareWithLog names the offset's key in a finding, even if the offset is in the topic.
func (c *checker) compareWithLog(g *keys.Group, p registry.Partition, offset int64, store string) {
	suspect := func(code Code, bound string, at int64) *Finding {
		what := fmt.Sprint("offset ", offset)
		if store == registry.StorageTopic {
			what += " in the topic"
		}
		return c.suspect(code, registry.KV{Key: g.Paths.Offset(p)}, fmt.Sprintf("%s; the log %s at %d", what, bound, at),
			span{c.root.Topic(p.Topic), false})
	}
	if end, known := c.probes.Ends[p]; known && offset > end {
		suspect(CodeOffsetPastEnd, "ends", end)
	} else if start := c.probes.Starts[p]; offset < start {
		// Many clusters have an abandoned Kafka group, whose notice must not delay every check.
		suspect(CodeOffsetBeforeStart, "starts", start).suspicion = store == registry.StorageRegistry
	}
}

// checkLostLogs makes one finding for each marked group, so that one command resets it.
func (c *checker) checkLostLogs(topics *keys.Topics) {
	for _, g := range c.groups {
		if lost := g.LostPartitions(topics); lost != nil {
			ends := g.ShorterLogs(topics)
			f := c.find(CodeLogLost, registry.KV{Key: g.Paths.LostLogs()}, keys.LostLogsText(lost, ends))
			f.LostLogs = lost
			f.ShorterLogs = ends
		}
	}
}

// withHome returns a partition as the registry names it, if its topic has it and is not gone from Kafka.
func (m *model) withHome(p registry.TopicPartition) (_ registry.Partition, ok bool) {
	t := m.topics[p.Topic]
	if t == nil || t.rec == nil || t.rec.Gone != "" {
		return registry.Partition{}, false
	}
	home, ok := t.homes[p.Number]
	return registry.Partition{Topic: p.Topic, Home: home, Number: p.Number}, ok
}
