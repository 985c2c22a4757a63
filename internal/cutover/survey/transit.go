package survey

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// This file judges whether a group keeps its place wherever it starts next, and whether it has so far.

const restoreFlag = "restart the daemons with --zookeeper-from"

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

// addTransit follows addObstacles.
func (s standing) addTransit(g *Group) {
	g.Fragile = s.kafka.hold != nil && s.kafka.hold.Fragile
	endangered := g.Has(NotCopied, MissingAtKafka, MayExpire)
	g.Idle = g.Idle && !endangered && !g.Has(ForeignBlocker)
	switch {
	case s.leftBehind(g):
		g.NeedsZooKeeper = false
	case g.NeedsZooKeeper:
		g.needsMuster = "has yet to leave ZooKeeper"
	case g.Muster.inUse():
		g.needsMuster = "has consumers at Muster"
	case s.here != nil && s.here.ownLayout && g.At != AtKafka:
		g.needsMuster = "keeps its offsets in a layout of its own; once its program has them elsewhere, use muster cutover ignore"
	case g.Kafka.inUse() || s.here == nil || s.here.inRegistry == 0:
	case endangered:
		g.needsMuster = "lacks lasting offsets in Kafka"
	case g.Has(OutsideLog):
		g.needsMuster = "has offsets that have left the log"
	case s.copies().Doubts.Causes[cutover.Larger] > 0,
		// The log may drop those while it still has the group's next record.
		s.phase() == registry.StorageRegistry && !s.copies().AtKafka && recordsAhead(s.inKafka(), s.inRegistry()) > 0:
		g.needsMuster = "has another client's offsets in Kafka"
	case g.Has(HiddenTopic) && s.phase() == registry.StorageRegistry,
		!s.copies().Inspected && s.phase() == registry.StorageRegistry && len(s.inRegistry()) > 0:
		g.needsMuster = "has offsets only in the registry"
	}
}

func (s standing) foreignBlocker(g *Group) Obstacle {
	if !s.old.blocker || !s.estate.Active() || g.At == AtKafka || !cutover.IsForeign(s.old.blockerName, s.cluster, s.record.State) {
		return Obstacle{}
	}
	take := s.command("cutover take")
	return Obstacle{ForeignBlocker, cutover.ForeignText, "if this cluster should have it, stop its consumers at the other one, and run " + take,
		"if it belongs here, " + take}
}

// copyGrace is how long the first copy may take.
const copyGrace = 30 * time.Second

func (s standing) notCopied(g *Group) Obstacle {
	c, takenAt := s.copies(), millis.Parse(s.record.Timestamp)
	if overdue := takenAt != nil && s.now.Sub(*takenAt) > copyGrace; c.Version == 0 && overdue {
		c.Problem = "no daemon has copied them; those of earlier releases do not"
	}
	arrived := g.At == AtKafka && g.Kafka.inUse() && len(c.Saved) == 0
	if s.record.State != cutover.Here || s.here == nil || s.here.inRegistry == 0 || c.Problem == "" || arrived {
		return Obstacle{}
	}
	o := Obstacle{NotCopied, "its offsets are not copied to Kafka: " + c.Problem, "until the cause is gone, a consumer that starts at Kafka may skip records", ""}
	if !g.Muster.inUse() { // otherwise the ordinary steps are safe
		o.next = "remove the cause"
	}
	return o
}

func (s standing) missingAtKafka(g *Group) Obstacle {
	c := s.copies()
	missing := c.Doubts.Causes[cutover.NoCopy]
	if _, known := s.facts.kafka.offsets[s.name]; known && s.here != nil && s.here.Migration != "" && s.phase() != registry.StorageRegistry {
		own := s.inRegistry()
		maps.DeleteFunc(own, func(p groupapi.Partition, _ int64) bool { _, has := s.inKafka()[p]; return has })
		missing = len(own)
	} else if c.Problem != "" || c.Passing {
		missing = 0
	}
	if arrived := g.Kafka.inUse() && !s.kafka.held; missing == 0 || arrived {
		return Obstacle{}
	}
	recommit := s.command("cutover recommit")
	if s.kafka.held {
		recommit = "stop all, then " + recommit
	}
	return Obstacle{MissingAtKafka, "Kafka has expired or deleted the offsets of " + safetext.Count(missing, "partition") + ", so a consumer there may skip records",
		"to go on at the registry's, which may be old: " + recommit + "; if the group is no longer used, delete it", recommit}
}

// leftLog is outsideLog for a stopped group that Muster has.
func (s standing) leftLog(g *Group) Obstacle {
	n := s.copies().Doubts.Causes[cutover.OutsideLog]
	if n == 0 || g.Muster.inUse() || g.Kafka.inUse() {
		return Obstacle{}
	}
	// A take may still bring later offsets.
	if s.lateCommits() && !s.goesOnHere() {
		return Obstacle{}
	}
	reset := s.command("offsets reset --shift-by 0 --clamp --execute")
	return Obstacle{OutsideLog, "the offsets of " + safetext.Count(n, "partition") + " have left the log, so the next consumer starts as its auto.offset.reset says",
		"to read what is left, run " + reset + "; if the group is no longer used, run " + s.ignoreCommand(), reset}
}

func (s standing) ignoreCommand() string {
	return standing{name: cutover.PatternOf(s.name)}.command("cutover ignore")
}

func (s standing) stillHeld(g *Group) Obstacle {
	if !s.kafka.held || !g.Kafka.inUse() || g.Muster.inUse() || g.Muster.Members == nil {
		return Obstacle{}
	}
	release := s.command("offsets release")
	return Obstacle{StillHeld, "its consumers at Kafka wait, because the daemons hold it for up to 10 minutes after a reader that is no member",
		"stop that reader, and run " + release, release}
}

func (s standing) mayExpire(g *Group) Obstacle {
	if !s.copies().MayExpire || g.Kafka.inUse() {
		return Obstacle{}
	}
	return Obstacle{MayExpire, "Kafka lacks version 4 of OffsetCommit, so the copies expire after offsets.retention.minutes", "start the group at Kafka before then", ""}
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

func (s standing) bypassed(g *Group) Obstacle {
	from, found := s.bypass(g)
	if found.Result() == cutover.Intact || !g.Kafka.inUse() || s.kafka.held || s.ignored() {
		return Obstacle{}
	}
	o := Obstacle{Bypassed, "it has gone to Kafka without its offsets, and may have skipped " + found.Text(named), s.replay(g.Moves[len(g.Moves)-1]),
		s.command("cutover verify")}
	if len(s.unseenExtra()) > 0 { // verify does not end its need of ZooKeeper
		o.next = ""
	}
	if from == cutover.ZooKeeper {
		o.Do += ", after " + s.command("cutover take") + "; to move a group straight to Kafka, stop it, take it, and then start it there"
	}
	o.Do += "; if nothing is missing, run " + s.ignoreCommand()
	return o
}

func (s standing) skipped(g *Group) Obstacle {
	for _, m := range slices.Backward(g.Moves) {
		if suspect := m.Result == cutover.Gap || m.Causes[cutover.NoCopy] > 0; suspect && !m.Time.IsZero() && !s.ignored() {
			return Obstacle{Skipped, "in its move " + m.Summary(), s.replay(m), ""}
		}
	}
	return Obstacle{}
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
