package doctor

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/advice"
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
	c.checkStranded(paths)
	c.checkCopies(paths)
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

// checkStranded finds the groups that wait for a --zookeeper-from that no daemon has.
func (c *checker) checkStranded(paths cutover.Paths) {
	var resting []string
	for _, name := range slices.Sorted(maps.Keys(c.estate.Pending)) {
		switch g := c.groups[name]; {
		case !c.estate.Group(name).Stranded():
		case c.estate.Wanted[name], g != nil && len(g.IDs) > 0:
			c.find(CodeCutoverBlocked, registry.KV{Key: paths.Pending(name)}, "group "+name+" cannot change sides: "+cutover.NoFlag).Group = &name
		default:
			resting = append(resting, name)
		}
	}
	if len(resting) > 0 {
		c.find(CodeCutoverBlocked, registry.KV{Key: paths.Census()}, "group "+safetext.List(resting, 5)+" is still in ZooKeeper, and cannot start at Muster: "+cutover.NoFlag).Severity = Notice
	}
}

// checkCopies finds the groups that may skip records if they start at Kafka, and offsets that are set aside.
func (c *checker) checkCopies(paths cutover.Paths) {
	for name, copies := range c.estate.Copies {
		if copies.Passing || !c.estate.GetsCopies(name) || c.estate.Ignored.Match(name) {
			continue
		}
		doubts := c.estate.OfReadTopics(name, copies.Doubts, time.Time{})
		missing := c.countUnaccepted(name, cutover.MissingAtKafka, doubts.Of(cutover.NoCopy))
		// The registry has no offsets in these topics, so a recommit cannot bring them back.
		lostTopics := doubts.Of(cutover.NoOffset).Without(func(r cutover.Range) bool { return !copies.Topics[r.Topic].Deleted })
		lost := c.countUnaccepted(name, string(cutover.NoOffset), lostTopics)
		migration := cmp.Or(c.groups[name], &keys.Group{}).Migration.Valid()
		migrated := migration != nil && migration.Phase != registry.StorageRegistry
		kv, why := registry.KV{Key: paths.Copies(name)}, "Kafka has expired or deleted "+safetext.Count(cmp.Or(missing, lost), "offset")
		switch {
		case missing > 0 && (migrated || copies.AtKafka):
			c.suspect(CodeKafkaOffsetsMissing, kv, why+" of group "+name+"; run: "+advice.Commands{}.On("cutover recommit", name)).Group = &name
		case lost > 0 && migrated && !copies.RestingSince.IsZero():
			c.suspect(CodeKafkaOffsetsMissing, kv, why+" of group "+name+", which the registry lacks too; see: "+advice.Commands{}.On("cutover status", name)).Group = &name
		case missing > 0, copies.Problem != "":
			c.find(CodeKafkaGroupUnknown, kv, "group "+name+" lacks copies of its offsets in Kafka: "+cmp.Or(copies.Problem, why)+"; see: muster cutover status").Group = &name
		}
	}
	for _, kv := range c.estate.Aside {
		why, _, _ := strings.Cut(strings.TrimPrefix(string(kv.Value), "# "), "\n")
		f := c.find(CodeOffsetsSetAside, kv, why)
		f.Repair = deleteKey(kv)
		f.Repair.Loses = "the offsets from before the topic's new id"
	}
}

// countUnaccepted returns the number of partitions in found, or 0 if an operator has accepted all those that it lists.
func (c *checker) countUnaccepted(group, finding string, found cutover.Findings) int {
	isOpen := func(r cutover.Range) bool { return !c.estate.Accepted[group].Cover(finding, r.Item()) }
	if !slices.ContainsFunc(found.Ranges, isOpen) {
		return 0
	}
	return found.Count()
}

// waitsForZooKeeper reports whether the members of a group are meant to own nothing. If nothing
// explains their wait, the partitions count as unowned.
func (c *checker) waitsForZooKeeper(name string, g *keys.Group) bool {
	s := c.estate.Group(name)
	return s != nil && !s.Here() && len(g.Owners) == 0 && (s.Reported() || s.Outage != "")
}
