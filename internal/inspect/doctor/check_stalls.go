package doctor

import (
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

// checkStalls reports each group once. It needs no second look, because a daemon has
// watched the partitions for longer than that would.
func (c *checker) checkStalls() {
	for name, facts := range c.probes.observed {
		for _, t := range facts.Troubles {
			if t.Kind != groups.TroubleStalled {
				continue
			}
			f := c.find(CodePartitionStalled, registry.KV{Key: c.root.Group(name).Prefix()},
				"stalled since "+t.Since.UTC().Format(time.RFC3339)+": "+t.Why)
			f.Group, f.Record = &name, t.Record
			if len(facts.Stalls) > 0 { // a group in a crash loop has none between two owners
				s := facts.Stalls[0]
				f.Member = &s.Member
				f.Topic, f.Partition = &s.Topic, &s.Partition
			}
		}
	}
}
