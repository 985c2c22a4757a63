package doctor

import (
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
	t := c.topics[registry.ShareStateTopic]
	if !c.inKafka && t != nil && t.rec != nil && !registry.IsInternal(registry.ShareStateTopic, t.rec.ID()) {
		c.find(CodeShareGroupsRefused, *t.record, "an ordinary topic has the name "+registry.ShareStateTopic)
	}
}
