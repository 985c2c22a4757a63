package survey

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/advice"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// This file judges whether a group has skipped records in its past moves, and whether it would skip records if it started at Kafka now.

// A Move is a group's move from one side to another, with the verdict on whether it skipped records.
type Move struct {
	cutover.Handover
	Result cutover.Result `json:"result"`
	// Possible means that this move has not been seen to happen. It is listed as a warning, because it
	// might skip records if it did happen.
	Possible bool `json:"possible,omitempty"`
	// Fails means that the move skipped records, or that a consumer started without an offset. Once an
	// operator has accepted the move, Fails is false and Accepted is true.
	Fails    bool `json:"fails"`
	Accepted bool `json:"accepted,omitempty"`
}

// Summary describes the move, and the records that it may skip or have skipped, in one line.
func (m Move) Summary() string {
	switch {
	case m.Possible && len(m.Ranges) == 0:
		return "a start at Kafka may skip records, because the offsets are not copied"
	case m.Possible && m.Causes[cutover.OutsideLog] > 0: // that concerns a consumer on any side, also a stalled one
		return "its consumer may skip " + m.Text(named)
	case m.Possible:
		return "a start at Kafka may skip " + m.Text(named)
	}
	return m.Handover.Summary()
}

func (s standing) getsCopies() bool { return s.estate.GetsCopies(s.name) }

func (s standing) copies() cutover.Copies {
	if !s.getsCopies() {
		return cutover.Copies{}
	}
	return s.estate.Copies[s.name]
}

func (s standing) ignored() bool { return s.estate.Ignored.Match(s.name) }

// leftBehind reports whether the operator has excluded the group with "muster cutover ignore", and the group has no consumers on any side.
// A group that has moved on to Kafka was alive when it moved, so it counts again while its next start would skip records.
func (s standing) leftBehind(g *Group) bool {
	inUse := g.ZooKeeper.inUse() || g.Muster.inUse() || g.Kafka.inUse() || g.At == Split
	endangered := s.copies().AtKafka && g.Has(NoOffset, MissingAtKafka, OutsideLog)
	return !inUse && !endangered && s.ignored()
}

// inRegistry returns the group's offsets in the registry, leaving out the topics that were created with --no-log, and so have no records.
func (s standing) inRegistry() map[registry.TopicPartition]int64 {
	found := map[registry.TopicPartition]int64{}
	if s.here != nil {
		for _, r := range s.here.Description.Partitions {
			if r.InRegistry != nil && !r.NoLog {
				found[registry.TopicPartition{Topic: r.Topic, Number: r.Partition}] = *r.InRegistry
			}
		}
	}
	return found
}

// atKafka returns the offsets at which Kafka's own clients of the group would continue. The daemons do not report
// the copies in Kafka, so the registry's offset is used for a partition that has no other offset in Kafka.
func (s standing) atKafka() map[registry.TopicPartition]int64 {
	if _, known := s.facts.kafka.offsets[s.name]; !known || !s.copies().Inspected {
		return s.inKafka()
	}
	positions := s.inRegistry()
	maps.Copy(positions, s.inKafka())
	return positions
}

// isFormer reports whether the group no longer reads a topic.
func (s standing) isFormer(topic string) bool { return s.estate.IsFormer(s.name, topic) }

// doubts returns the partitions in which a consumer that started at Kafka now might skip records. It
// leaves out topics that the group no longer reads.
func (s standing) doubts() cutover.Findings {
	if s.isDeleted() { // the copier may not have seen the deletion yet
		return cutover.Findings{}
	}
	return s.estate.OfReadTopics(s.name, s.copies().Doubts, time.Time{})
}

// ranAtKafka reports whether the group has been seen to run at Kafka, with Kafka's own clients.
func (s standing) ranAtKafka(g *Group) bool {
	c := s.copies()
	if g.Kafka.inUse() && !s.kafka.held && !c.Shared {
		return true
	}
	if !c.Inspected {
		return s.kafka.visited && len(s.inKafka()) > 0
	}
	byConsumer := func(h cutover.Handover) bool { return h.To == cutover.Kafka && h.Causes[cutover.NoMember] == 0 }
	if slices.ContainsFunc(c.Moves, byConsumer) {
		return true
	}
	// If the group has moves, a client that was no member has made each move to Kafka. Members may have come later.
	hadMembers := s.kafka.hold != nil && s.kafka.hold.Joined && !c.OnlyHolder
	ranLater := hadMembers || len(c.Moves) == 0
	return c.AtKafka && ranLater
}

// currentBypass checks whether Kafka's offsets show now that the group went to Kafka before its offsets were copied to Kafka.
// b has no findings if Kafka's offsets show no such move. happened is false if the group has never been seen with members at Kafka.
// Kafka's larger offsets may then come from ZooKeeper consumers with offsets.storage=kafka.
func (s standing) currentBypass(g *Group) (b cutover.Bypass, happened bool) {
	b = cutover.Bypass{From: cutover.ZooKeeper, After: s.record.Timestamp}
	own := s.old.offsets
	runsAtKafka := g.Kafka.inUse() && !s.kafka.held
	happened = runsAtKafka || s.kafka.visited
	leftZooKeeper := s.taken() || !s.inOld
	switch _, known := s.facts.kafka.offsets[s.name]; {
	case s.record.State == cutover.Here || s.copies().Inspected || s.old.blocker || !known || g.ZooKeeper.inUse(), s.returnedInVain():
		return b, false
	case s.here != nil && leftZooKeeper && s.phase() != registry.StorageRegistry:
		return b, false
	case leftZooKeeper:
		b.From, own = cutover.Muster, s.inRegistry()
	case s.facts.old == nil && s.estate.Pending[s.name] && happened: // the group has offsets in ZooKeeper, but this survey has not read them
		b.Causes = map[cutover.Cause]int{cutover.NoCopy: max(len(s.inKafka()), 1)}
	}
	for _, p := range slices.SortedFunc(maps.Keys(own), groupapi.ComparePartitions) {
		reached, committed := s.inKafka()[p]
		if !committed && g.Kafka.inUse() {
			reached = s.facts.kafka.ends[p]
		}
		// Kafka's offsets rise while the group reads, and they rise with each further loss. Only a take lets the daemons tell
		// these apart. If no take is possible, an accepted range stays as it is, and a note of finish names the group.
		end := s.acceptedEnd(cutover.Range{Topic: p.Topic, Partition: p.Number, From: own[p], Cause: cutover.NoCopy})
		if end > 0 && !s.canBeTaken() {
			reached = min(reached, end)
		}
		if !s.isFormer(p.Topic) {
			b.AddBypassed(p.Topic, p.Number, own[p], reached)
		}
	}
	return b, happened
}

// canBeTaken reports whether "muster cutover take" can bring the group from the old ZooKeeper to Muster.
func (s standing) canBeTaken() bool { return s.untaken() && s.facts.old != nil && s.estate.Active() }

// bypasses returns the bypasses that have happened: those that earlier surveys have stored, and the one that Kafka's
// offsets show now. It leaves out the topics that the group no longer reads, and a bypass that the copier has recorded as a move.
func (s standing) bypasses(g *Group) (list []cutover.Bypass) {
	known := s.estate.Bypasses[s.name]
	if b, happened := s.currentBypass(g); happened && b.Count() > 0 {
		known = cutover.MergeBypass(known, b)
	}
	first, recorded := s.firstMoveToKafka()
	for _, b := range known {
		b.Findings = s.estate.OfReadTopics(s.name, b.Findings, time.Time{})
		beforeTake := b.After != s.record.Timestamp || s.copies().Inspected
		if recorded && beforeTake && first.Suspect() {
			if first.Includes(b.Findings) {
				continue
			}
			b.Findings = b.Without(func(r cutover.Range) bool { return first.Includes(cutover.Findings{Ranges: []cutover.Range{r}}) })
		}
		if b.Count() > 0 {
			list = append(list, b)
		}
	}
	return list
}

// firstMoveToKafka returns the first move that the copier has recorded for the group. ok is false unless that move went to Kafka.
func (s standing) firstMoveToKafka() (h cutover.Handover, ok bool) {
	moves := s.estate.Copies[s.name].Moves
	if len(moves) == 0 {
		return h, false
	}
	return moves[0], moves[0].To == cutover.Kafka
}

// returnedInVain reports whether an operator returned the group to the old ZooKeeper after it had moved to Kafka,
// and the group has not committed to ZooKeeper since. The daemons have then already recorded its move to Kafka.
func (s standing) returnedInVain() bool {
	returnedAt := millis.Parse(s.record.Timestamp)
	ranSince := returnedAt != nil && s.old.writtenAt != nil && s.old.writtenAt.After(*returnedAt)
	return s.record.Returned && s.estate.Copies[s.name].AtKafka && !ranSince
}

// addMoves fills g.Moves with the group's past moves, and with a start at Kafka that would not be intact.
func (s standing) addMoves(g *Group) {
	g.Moves = []Move{}
	accepted := s.estate.Accepted[s.name]
	addPast := func(h cutover.Handover, isAccepted bool) {
		if !h.Suspect() {
			isAccepted = accepted.Cover(Skipped, MoveID(h))
		}
		g.Moves = append(g.Moves, Move{Handover: h, Result: h.Result(), Fails: h.Suspect() && !isAccepted, Accepted: isAccepted})
	}
	// The only records that are lost before a move has happened are those that retention has deleted.
	// If the group had no consumers at its take and has had none since, it may be dead, so what it lacked then is only an obstacle.
	addPossible := func(h cutover.Handover) {
		m := Move{Handover: h, Result: cutover.Unknown, Possible: true}
		if h.Causes[cutover.OutsideLog] > 0 {
			m.Accepted = accepted.Cover(OutsideLog, s.itemsOfDroppedRecords()...)
			if !(subject{standing: s, row: g}).wasOutsideLogAtIdleTake() {
				m.Result = h.Result()
				m.Fails = !m.Accepted
			}
		}
		g.Moves = append(g.Moves, m)
	}
	for _, h := range s.estate.Handovers(s.name) {
		if hadConsumers(h) || !s.isDeleted() {
			addPast(h, s.acceptsMove(h))
		}
	}
	for _, b := range s.bypasses(g) {
		addPast(b.Handover(), accepted.Cover(Bypassed, itemsOfBypass(b)...))
	}
	c, hasOffsets := s.copies(), s.here != nil && s.here.inRegistry > 0
	arrivedUnseen := g.Kafka.inUse() && !s.kafka.held && !c.AtKafka && !c.Shared
	awaitsFirstCopy := !c.Inspected && s.record.State == cutover.Here
	lacksCopies := c.Problem != "" || awaitsFirstCopy
	switch b, happened := s.currentBypass(g); {
	case b.Count() > 0 && happened: // the loop above has added this bypass
	case b.Count() > 0:
		addPossible(b.Handover())
	case arrivedUnseen && hasOffsets:
		addPast(cutover.Unrecorded(cutover.Muster, cutover.Kafka), false)
	case arrivedUnseen && s.inOld:
		addPast(cutover.Unrecorded(b.From, cutover.Kafka), false)
	case s.doubts().Count() > 0:
		addPossible(cutover.Handover{From: cutover.Muster, To: cutover.Kafka, Findings: s.doubts()})
	case s.getsCopies() && hasOffsets && lacksCopies:
		addPossible(cutover.Unrecorded(cutover.Muster, cutover.Kafka))
	}
}

// hasConsumerSkipped reports whether a consumer of the group may have skipped records, and no operator has accepted that.
// A failing take without consumers does not count, because the log may merely have overtaken a group that is dead.
func (g *Group) hasConsumerSkipped() bool {
	return slices.ContainsFunc(g.Moves, func(m Move) bool { return m.Fails && !m.Possible && hadConsumers(m.Handover) })
}

// IsUnproven reports whether a move has happened, and is neither known to be intact, nor fails, nor is accepted.
func (m Move) IsUnproven() bool {
	return m.Result == cutover.Unknown && !m.Possible && !m.Fails && !m.Accepted
}

// Has reports whether g.BlockedBy lists an obstacle of any of the given kinds.
func (g *Group) Has(kinds ...string) bool {
	return slices.ContainsFunc(g.BlockedBy, func(o Obstacle) bool { return slices.Contains(kinds, o.Kind) })
}

// replay tells the operator how to read the records that a move may have skipped. The example command
// is for the first partition whose records may still be in the log.
func (s standing) replay(m Move) string {
	advice := "see " + s.command("cutover verify")
	if i := slices.IndexFunc(m.Ranges, CanReplay); i >= 0 {
		advice += "; to read those records, stop the group and reset each partition, as in " + ReplayCommand(s.name, m.Ranges[i])
	}
	return advice
}

// CanReplay reports whether the log may still have records that the group has skipped in r's partition, so that it can read them after a reset.
func CanReplay(r cutover.Range) bool { return r.Cause != cutover.OneOffset }

// TakeCommand returns the command that moves a group from the old ZooKeeper to Muster.
func TakeCommand(group string) string { return advice.Commands{}.On("cutover take", group) }

// IgnoreCommand returns the command that leaves a dead group behind.
func IgnoreCommand(group string) string {
	return advice.Commands{}.On("cutover ignore", cutover.PatternOf(group))
}

// AcceptCommand returns the command with which an operator accepts that the move m may have skipped records.
// alone means that the group has no other such move to accept, so the command need not name the move.
func AcceptCommand(group string, m Move, alone bool) string {
	s := standing{name: group, facts: &facts{}}
	switch {
	case m.Possible:
		return s.acceptCommand(OutsideLog)
	case m.Time.IsZero():
		return s.acceptCommand(Bypassed)
	case alone:
		return s.acceptCommand(Skipped)
	}
	return s.acceptCommand(Skipped + " --move " + MoveID(m.Handover))
}

func (s standing) acceptCommand(finding string) string {
	return s.command("cutover accept --finding " + finding)
}

// ReplayCommand returns the command that resets a group's offset to the first of the skipped records that r describes.
func ReplayCommand(group string, r cutover.Range) string {
	only := "--topic " + safetext.Partition(r.Topic, r.Partition)
	// The log may drop the first skipped record before the operator runs the command, which would then be refused.
	aim := fmt.Sprintf("--out-of-range earliest %s --to-offset %d", only, r.From)
	if r.Cause == cutover.OutsideLog || r.Cause == cutover.Overtaken || r.Cause == cutover.NoOffset {
		aim = only + " --to-earliest"
	}
	return advice.Commands{}.On("offsets reset --store both "+aim+" --execute", group)
}

// FormerTopicCommand returns the command with which an operator states that a group no longer reads a topic.
func FormerTopicCommand(group, topic string) string {
	return advice.Commands{}.On("cutover accept --former-topic "+topic, group)
}

// formerTopicsText names the topics that count as no longer read because members were seen without them, or returns "".
// Only the operator knows whether another application with the same group name is merely stopped.
func formerTopicsText(list []Group) string {
	var texts []string
	for _, g := range list {
		if len(g.FormerTopics) > 0 {
			texts = append(texts, g.Name+" without "+safetext.List(g.FormerTopics, named))
		}
	}
	if len(texts) == 0 {
		return ""
	}
	return "topics are not checked if a group has last run without them, though a stopped application of that name may still need them: " +
		safetext.More(strings.Join(texts[:min(len(texts), 10)], "; "), len(texts)-10) + "; for all of them, see: muster cutover status --all -o json"
}

func (f *facts) warnings(r *Result) []string {
	list := append([]string{}, f.portWarnings(r)...)
	if text := f.retentionWarning(); text != "" {
		list = append(list, text)
	}
	if f.old != nil && len(f.old.lostIDs) > 0 && f.tooOld() == "" {
		list = append(list, "topic "+safetext.List(f.old.lostIDs, 10)+" has lost its id in ZooKeeper, as after a topic tool from before Kafka 2.8; "+
			"the next controller gives it a new one, which stops current clients and may make groups at Muster repeat it; put its topic_id from partition.metadata back into its node")
	}
	return list
}
