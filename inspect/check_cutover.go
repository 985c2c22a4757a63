package inspect

import (
	"time"

	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

var cutoverCodes = [...]Code{
	cutover.Split:   CodeCutoverSplit,
	cutover.Stray:   CodeCutoverStray,
	cutover.Blocked: CodeCutoverBlocked,
}

// checkCutover repeats what the coordinator of a cut-over reports. A problem that a deploy under way
// would explain is only a notice.
func (c *checker) checkCutover() {
	paths := cutover.In(c.root)
	if why := c.estate.Standstill(); why != "" {
		c.suspect(CodeOldZooKeeperUnreachable, registry.KV{Key: paths.Outage()}, why).quiet = nil // its text may change
	}
	for name := range c.estate.Reports {
		for _, p := range c.estate.Group(name).Problems() {
			f := c.find(cutoverCodes[p.Kind], registry.KV{Key: paths.Report(name)}, "group "+name+" "+p.What+": "+p.Why)
			f.Group = &name
			if time.Now().Before(p.Due) {
				f.Severity = Notice
			}
		}
	}
}

// waitsForZooKeeper reports whether the members of a group are meant to own nothing. If nothing
// explains their wait, the partitions count as unowned.
func (c *checker) waitsForZooKeeper(name string, g *keys.Group) bool {
	s := c.estate.Group(name)
	return s != nil && !s.Here() && len(g.Owners) == 0 && (s.Reported() || s.Outage != "")
}
