package survey

import (
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// This file judges whether a group keeps its place wherever it starts next, and whether it has so far.

// A Move is a change of sides, with its verdict.
type Move struct {
	cutover.Handover
	Result cutover.Result `json:"result"`
	// Possible means that no such move has been seen, but that one would not be intact.
	Possible bool `json:"possible,omitempty"`
}

// Summary describes m in one line.
func (m Move) Summary() string {
	switch {
	case m.Possible && len(m.Ranges) == 0:
		return "a start at Kafka may skip records, because the offsets are not copied"
	case m.Possible:
		return "a start at Kafka may skip " + m.Text(named)
	}
	return m.Handover.Summary()
}

func (s standing) copies() cutover.Copies {
	if s.record.State != cutover.Here {
		return cutover.Copies{}
	}
	return s.estate.Copies[s.name]
}

func (s standing) ignored() bool { return s.estate.Ignored.Match(s.name) }

// leftBehind reports whether the operator has given the group up, and nothing reads it.
func (s standing) leftBehind(g *Group) bool {
	inUse := g.ZooKeeper.inUse() || g.Muster.inUse() || g.Kafka.inUse() || g.At == Split
	return !inUse && s.ignored()
}

// inRegistry returns the group's offsets there, of the partitions that have logs.
func (s standing) inRegistry() map[groupapi.Partition]int64 {
	found := map[groupapi.Partition]int64{}
	if s.here != nil {
		for _, r := range s.here.Description.Partitions {
			if r.InRegistry != nil && !r.NoLog {
				found[groupapi.Partition{Topic: r.Topic, Number: r.Partition}] = *r.InRegistry
			}
		}
	}
	return found
}

// atKafka returns where Kafka's clients stand. The daemons show no copies, so the registry's offsets stand in for those.
func (s standing) atKafka() map[groupapi.Partition]int64 {
	if _, known := s.facts.kafka.offsets[s.name]; !known || !s.copies().Inspected {
		return s.inKafka()
	}
	positions := s.inRegistry()
	maps.Copy(positions, s.inKafka())
	return positions
}

// bypass returns what Kafka's clients may have skipped of a group whose offsets were never copied.
func (s standing) bypass(g *Group) (from string, found cutover.Findings) {
	from, own := cutover.ZooKeeper, s.old.offsets
	switch _, known := s.facts.kafka.offsets[s.name]; {
	case s.record.State == cutover.Here || s.old.blocker || !known || g.ZooKeeper.inUse():
		return from, found
	case s.here != nil && (s.taken() || !s.inOld) && s.phase() != registry.StorageRegistry:
		return from, found
	case s.taken() || !s.inOld:
		from, own = cutover.Muster, s.inRegistry()
	}
	for _, p := range slices.SortedFunc(maps.Keys(own), groupapi.ComparePartitions) {
		reached, committed := s.inKafka()[p]
		if !committed && g.Kafka.inUse() {
			reached = s.facts.kafka.ends[p]
		}
		if reached > own[p] {
			found.Add(cutover.Range{Topic: p.Topic, Partition: p.Number, From: own[p], To: reached, Cause: cutover.NoCopy})
		}
	}
	return from, found
}

func (s standing) addMoves(g *Group) {
	g.Moves = []Move{}
	add := func(h cutover.Handover, possible bool) {
		m := Move{h, h.Result(), possible}
		if possible && h.Causes[cutover.OutsideLog] == 0 {
			m.Result = cutover.Unknown
		}
		g.Moves = append(g.Moves, m)
	}
	for _, h := range s.estate.Handovers(s.name) {
		add(h, false)
	}
	c, hasOffsets := s.copies(), s.here != nil && s.here.inRegistry > 0
	switch from, found := s.bypass(g); {
	case found.Result() != cutover.Intact:
		add(cutover.Handover{From: from, To: cutover.Kafka, Findings: found}, !g.Kafka.inUse())
	case g.Kafka.inUse() && !s.kafka.held && !c.AtKafka && (hasOffsets || s.inOld):
		if hasOffsets {
			from = cutover.Muster
		}
		add(cutover.Unrecorded(from, cutover.Kafka), false)
	case c.Doubts.Result() != cutover.Intact:
		add(cutover.Handover{From: cutover.Muster, To: cutover.Kafka, Findings: c.Doubts}, true)
	case s.record.State == cutover.Here && hasOffsets && (c.Problem != "" || !c.Inspected):
		add(cutover.Unrecorded(cutover.Muster, cutover.Kafka), true)
	}
}

// Has reports whether the group has an obstacle of any of the kinds.
func (g *Group) Has(kinds ...string) bool {
	return slices.ContainsFunc(g.BlockedBy, func(o Obstacle) bool { return slices.Contains(kinds, o.Kind) })
}

// replay says how to read the first range of a move again.
func (s standing) replay(m Move) string {
	advice := "see " + s.command("cutover verify")
	if i := slices.IndexFunc(m.Ranges, func(r cutover.Range) bool { return r.Cause != cutover.OutsideLog }); i >= 0 {
		advice += "; to read those records, stop the group and reset each partition, as in " + ReplayCommand(s.name, m.Ranges[i])
	}
	return advice
}

// ReplayCommand returns the reset after which a group reads a range.
func ReplayCommand(group string, r cutover.Range) string {
	return standing{name: group}.command(fmt.Sprintf("offsets reset --store both --topic %s:%d --to-offset %d --execute", r.Topic, r.Partition, r.From))
}

func (f *facts) warnings(r *Result) []string {
	list, fragile := []string{}, []string(nil)
	for _, g := range r.Groups {
		if g.Fragile {
			fragile = append(fragile, g.Name)
		}
	}
	list = append(list, f.portWarnings(r)...)
	if len(fragile) > 0 {
		list = append(list, "group "+safetext.List(fragile, 10)+" has had members in Kafka, and offsets from Muster keep it alive there; after a pause of "+
			"offsets.retention.minutes, Kafka drops a reset by its own tool and the commits of clients that assign their partitions; "+
			"to end that, run "+standing{name: fragile[0]}.command("cutover recommit")+" while the group is stopped")
	}
	if f.old != nil && len(f.old.lostIDs) > 0 && f.tooOld() == "" {
		list = append(list, "topic "+safetext.List(f.old.lostIDs, 10)+" has lost its id in ZooKeeper, as after a topic tool from before Kafka 2.8; "+
			"the next controller gives it a new one, which stops current clients and may make groups at Muster repeat it; put its topic_id from partition.metadata back into its node")
	}
	return list
}
