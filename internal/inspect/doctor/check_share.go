package doctor

import (
	"fmt"
	"slices"

	"github.com/muster-io/muster/registry"
)

// shareCodes are the findings that repeat a trouble of a share group.
var shareCodes = []Code{CodeDeadLettersStuck, CodeWindowFull, CodeRecordFailing, CodeDeadLetters}

func (c *checker) checkShareGroups() {
	for name, facts := range c.probes.observed {
		for _, t := range facts.Troubles {
			i := slices.IndexFunc(shareCodes, func(code Code) bool { return code.row().Kind == string(t.Kind) })
			if i >= 0 && t.Record != nil {
				f := c.find(shareCodes[i], registry.KV{Key: c.root.Group(name).Prefix()}, t.Why)
				f.Group, f.Topic, f.Partition, f.Record = &name, &t.Record.Topic, &t.Record.Partition, t.Record
			}
		}
	}
	if !c.inKafka {
		c.checkShareRefusals()
	}
}

// checkShareRefusals says why daemons refuse share groups. That is an error only in a cluster that has had some.
func (c *checker) checkShareRefusals() {
	used, supported := false, false
	if t := c.topics[registry.ShareStateTopic]; t != nil && t.rec != nil {
		used = registry.IsInternal(registry.ShareStateTopic, t.rec.ID())
		if !used {
			c.find(CodeShareGroupsRefused, *t.record, "an ordinary topic has the name "+registry.ShareStateTopic)
		}
	}
	for _, b := range c.brokers {
		supported = supported || b.rec.Format >= registry.FormatShareGroups
	}
	for id, b := range c.brokers {
		if (used || supported) && b.rec.Host != "" && b.rec.Format < registry.FormatShareGroups {
			f := c.find(CodeShareGroupsRefused, b.kv,
				fmt.Sprintf("daemon %d has format %d, and share groups need format %d", id, max(b.rec.Format, 1), registry.FormatShareGroups))
			if used {
				f.Severity = Error
			}
		}
	}
}
