package doctor

import (
	"fmt"

	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// checkMixedPhase suspects a mixed group whose kinds of members do not see each other's commits.
func (c *checker) checkMixedPhase(g *keys.Group) {
	text := g.MixedOutsideDual()
	if text == "" {
		return
	}
	f := c.suspect(CodeMixedOutsideDual, g.Mixed, text)
	f.quiet = []span{{g.Paths.Migration(), false}} // every move rewrites the mixed key
}

// checkStandIns compares the stand-ins of a mixed group with what its coordinator said.
// checkGroup has judged the partitions.
func (c *checker) checkStandIns(g *keys.Group, d groupapi.Classic) {
	if d.Err != nil {
		c.suspect(CodeStandInsUnattended, g.Mixed, fmt.Sprintf("the proxy members have lease %s, and their members are unknown: %v", registry.LeaseText(g.Mixed.Lease), d.Err))
		return
	}
	for id, m := range g.Members {
		if text := kafkagroup.Deserted(id, m.Record.StandIn, d); text != "" {
			c.suspect(CodeStandInWithoutMember, m.KV, text)
		}
	}
	c.checkProgress(g.Mixed, d)
}

// spareStandIns corrects the findings about the keys of stand-ins. Their lease outlasts any
// examination, so nothing waits for it. And no repair is safe: a Kafka client would not notice
// that its owner key is gone, and would read on beside the next owner.
func (c *checker) spareStandIns() {
	leases, owners := map[registry.LeaseID]bool{}, map[string]bool{}
	for _, g := range c.groups {
		if g.Mixed.Lease == 0 {
			continue
		}
		leases[g.Mixed.Lease] = true
		for _, o := range g.Owners {
			owners[o.Key] = o.Lease == g.Mixed.Lease
		}
	}
	for i := range c.found {
		f := &c.found[i]
		if leases[f.lease] {
			f.lease = 0
		}
		if f.Repair != nil && owners[c.root.Key(f.Key)] {
			f.Repair, f.Do = nil, CodeStandInWithoutMember.Explain().Do
		}
	}
}
