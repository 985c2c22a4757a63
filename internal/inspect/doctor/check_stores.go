package doctor

import (
	"fmt"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// checkStores looks at what a group has in the registry and in the topic, and who
// commits where.
func (c *checker) checkStores(name string, g *keys.Group) {
	for _, fault := range g.MembersInOtherStore() {
		c.suspect(CodeMemberInOtherStore, fault.KV, fault.Text, span{g.Paths.Migration(), false})
	}
	for _, r := range g.Resets {
		c.checkReset(g, r)
	}
	if !g.InBothStores() {
		return
	}
	what := "phase " + g.Migration.Record.Phase
	if to := g.Migration.Record.To; to != "" {
		what += ", migrating to the " + to
	}
	c.find(CodeGroupInBothStores, g.Migration.KV, what)
	if committed, known := c.probes.Committed[name]; known {
		c.compareStores(g, committed)
	}
}

// compareStores notes where one of two stores has not what the other has.
func (c *checker) compareStores(g *keys.Group, inTopic map[registry.TopicPartition]int64) {
	seen := map[registry.TopicPartition]bool{}
	// After the roll to Kafka, its clients commit only there. Members that wait for them own nothing.
	left := c.inKafka && len(g.Owners) == 0 && g.Protocol.Key == ""
	for _, o := range g.Offsets {
		inRegistry := o.Record
		if o.Err != nil || !c.knows(o.Partition) {
			continue // a finding already
		}
		if t := c.topics[o.Partition.Topic]; t != nil && t.rec != nil && t.rec.NoLog {
			continue // a checkpoint stays in the registry
		}
		p := o.Partition.TopicPartition()
		seen[p] = true
		switch offset, there := inTopic[p]; {
		case !there:
			c.differ(g, o.Partition, o.KV, fmt.Sprintf("offset %d in the registry, none in the topic", inRegistry))
		case left && offset > inRegistry:
		case offset != inRegistry:
			c.differ(g, o.Partition, o.KV, fmt.Sprintf("offset %d in the registry, %d in the topic", inRegistry, offset))
		}
	}
	for p, offset := range inTopic {
		t := c.topics[p.Topic]
		if left || seen[p] || t == nil || t.rec == nil {
			continue
		}
		if home, ok := t.homes[p.Number]; ok {
			q := registry.Partition{Topic: p.Topic, Home: home, Number: p.Number}
			c.differ(g, q, registry.KV{Key: g.Paths.Offset(q)}, fmt.Sprintf("offset %d in the topic, none in the registry", offset))
		}
	}
}

// checkReset suspects a request that stays: an owner obeys within moments.
func (c *checker) checkReset(g *keys.Group, r keys.Key[registry.ResetRecord]) {
	rec := r.Record
	if r.Err != nil {
		return // a finding already
	}
	owner := "nobody owns it"
	for _, o := range g.Owners {
		if o.Partition == r.Partition {
			owner = fmt.Sprintf("owned by %q", o.Value)
		}
	}
	f := c.suspect(CodeResetNotObeyed, r.KV, fmt.Sprintf("%s asked for offset %d; %s", rec.By, rec.Offset, owner),
		span{g.Paths.Owner(r.Partition), false})
	f.Repair = deleteKey(r.KV)
	f.Repair.Loses = fmt.Sprintf("the request for offset %d", rec.Offset)
}

// differ suspects that a store stays behind. Commits reach both within moments of
// each other, so it counts only if nothing is committed in between.
func (c *checker) differ(g *keys.Group, p registry.Partition, kv registry.KV, what string) {
	c.suspect(CodeStoresDiffer, kv, what, span{g.Paths.Migration(), false}, span{g.Paths.Owner(p), false})
}
