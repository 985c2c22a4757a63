package survey

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/cutover/extra"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry"
)

// This file has the conditions of the tables in rules.go, in the order of their rows. Each method whose
// name begins with "find" describes an obstacle, or returns "" if the group does not have it.

// copyGrace is how long the first copy may take.
const copyGrace = 30 * time.Second

func (s subject) usedInZooKeeper() bool { return s.row.ZooKeeper.inUse() }
func (s subject) usedAtMuster() bool    { return s.row.Muster.inUse() }
func (s subject) usedAtKafka() bool     { return s.row.Kafka.inUse() }
func (s subject) isAtZooKeeper() bool   { return s.row.At == AtZooKeeper }
func (s subject) isSplit() bool         { return s.row.At == Split }
func (s subject) isAtKafka() bool       { return s.row.At == AtKafka }
func (s subject) isHeld() bool          { return s.kafka.held }

// leaving reports whether the group has yet to leave ZooKeeper.
func (s subject) leaving() bool { return s.inOld && !s.taken() && !s.isAtKafka() }

func (s subject) inPhaseRegistry() bool {
	return s.here != nil && s.phase() == registry.StorageRegistry
}

func some(texts []string) string {
	return safetext.More(strings.Join(texts[:min(len(texts), named)], "; "), len(texts)-named)
}

// The obstacles.

func (s subject) findUnreadableNodes() string {
	var texts []string
	for _, err := range s.old.unreadable {
		texts = append(texts, err.Error())
	}
	return some(texts)
}

func (s subject) findForeignBlocker() string {
	if !s.old.blocker || !s.estate.Active() || s.isAtKafka() || !cutover.IsForeign(s.old.blockerName, s.cluster, s.record.State) {
		return ""
	}
	return cutover.ForeignText
}

func (s subject) findDeniedNode() string {
	if s.old.denial == nil || s.isAtKafka() {
		return ""
	}
	return "a move, or the way back, must write " + s.old.denial.Error()
}

// findRefusal leaves out a foreign blocker, which is an obstacle of its own kind.
func (s subject) findRefusal() string {
	why := s.estate.Reports[s.name].Blocked
	if strings.HasPrefix(why, cutover.ForeignText) {
		return ""
	}
	return why
}

func (s subject) commitsToSecondAddress() bool { return s.here != nil && s.here.secondAddress != "" }

func (s subject) findSecondAddress() string {
	if s.commitsToSecondAddress() {
		return s.here.secondAddress
	}
	// Under a hold such commits leave no trace in Kafka, so the member only looks stalled.
	var stalled []string
	for _, m := range s.membersHere() {
		if mayHaveBrokerList(m) && slices.ContainsFunc(s.here.Stalls, func(stall groups.Stall) bool { return stall.Member == m.ID }) {
			stalled = append(stalled, m.ID)
		}
	}
	if !s.isHeld() || len(stalled) == 0 {
		return ""
	}
	return "member " + kafkagroup.Names(stalled) + " is stalled; if it sends its commits to Kafka itself, they are refused"
}

// findCopiesOutsideLog is findOldOffsetsOutsideLog for a stopped group that Muster has.
func (s subject) findCopiesOutsideLog() string {
	n := s.copies().Doubts.Causes[cutover.OutsideLog]
	takeMayBringLaterOffsets := s.lateCommits() && !s.goesOnHere()
	if n == 0 || s.usedAtMuster() || s.usedAtKafka() || takeMayBringLaterOffsets {
		return ""
	}
	return "the offsets of " + safetext.Count(n, "partition") + " have left the log, so the next consumer starts as its auto.offset.reset says"
}

func (s subject) findLateCommits() string {
	if !s.lateCommits() {
		return ""
	}
	return "a client has committed to ZooKeeper since the group moved to Muster"
}

func (s subject) readsOnBothSides() bool { return s.goesOnHere() && s.isRecent(s.old.writtenAt) }

func (s subject) findHiddenTopics() string {
	if s.isAtKafka() {
		return ""
	}
	var denials []string
	for _, topic := range s.topics() {
		if denial := s.denialOf(topic); denial != "" {
			denials = append(denials, denial)
		}
	}
	return some(denials)
}

func (s subject) findDeniedGroup() string {
	if s.isAtKafka() {
		return ""
	}
	return s.kafka.denial
}

func (s subject) findBypass() string {
	_, found := s.bypass(s.row)
	if found.Result() == cutover.Intact || !s.usedAtKafka() || s.isHeld() || s.ignored() {
		return ""
	}
	return "it has gone to Kafka without its offsets, and may have skipped " + found.Text(named)
}

func (s subject) hasUnseenExtra() bool { return len(s.unseenExtra()) > 0 }

// replayBypass says how to read what a bypass may have skipped. addMoves has added the bypass last.
func (s subject) replayBypass() string {
	move := s.row.Moves[len(s.row.Moves)-1]
	if move.From != cutover.ZooKeeper {
		return s.replay(move)
	}
	return s.replay(move) + s.fill(", after {take}; to move a group straight to Kafka, stop it, take it, and then start it there")
}

func (s subject) findOldOffsetsOutsideLog() string {
	if !s.leaving() {
		return ""
	}
	var texts []string
	positions := s.oldPositions()
	for _, p := range slices.SortedFunc(maps.Keys(positions), groupapi.ComparePartitions) {
		start, hasStart := s.facts.kafka.starts[p]
		end, hasEnd := s.facts.kafka.ends[p]
		if offset := positions[p]; hasStart && offset < start {
			texts = append(texts, fmt.Sprintf("%s is at %d, and its log starts at %d", p, offset, start))
		} else if hasEnd && offset > end {
			texts = append(texts, fmt.Sprintf("%s is at %d, and its log ends at %d", p, offset, end))
		}
	}
	return some(texts)
}

func (s subject) findKafkaAhead() string {
	var records int64
	switch {
	case s.leaving() && !s.old.commitsElsewhere(s.now):
		records = recordsAhead(s.old.offsets, s.inKafka())
	case s.row.At == AtMuster && s.kafka.hold != nil && s.inPhaseRegistry():
		d := *s.here.Description
		d.Partitions = slices.Clone(d.Partitions)
		d.SetHold(*s.kafka.hold) // The hold decides which store counts.
		for _, r := range d.Partitions {
			if r.InTopic != nil && r.Offset != nil {
				records += max(*r.InTopic-*r.Offset, 0)
			}
		}
	}
	if records == 0 {
		return ""
	}
	return "Kafka's offsets are " + safetext.Count(records, "record") + " ahead, and may be another client's"
}

// oldClients returns the clients of the members in ZooKeeper, sorted.
func (s subject) oldClients() (clients []string) {
	for _, m := range s.old.members {
		clients = append(clients, m.client)
	}
	slices.Sort(clients)
	return slices.Compact(clients)
}

// findDifferentRules finds consumers that would meet at Muster, and divide the partitions by different rules.
func (s subject) findDifferentRules() string {
	rules := s.oldClients()
	for _, m := range s.membersHere() {
		// A member that is no ZooKeeper client follows the rule of the JVM consumer.
		rules = append(rules, cmp.Or(m.ZooKeeperClient, keys.ClientJVM))
	}
	slices.Sort(rules)
	if rules = slices.Compact(rules); len(rules) < 2 {
		return ""
	}
	return "its clients assign partitions by different rules: " + strings.Join(rules, ", ")
}

func (s subject) findClientsThatCannotWait() string {
	others := slices.DeleteFunc(s.oldClients(), func(client string) bool { return client == keys.ClientJVM })
	if len(others) == 0 {
		return ""
	}
	return "only the JVM consumer is known to wait while the other side has its group, and this one has: " + strings.Join(others, ", ")
}

func (s subject) findOwnLayout() string {
	nodes := slices.Concat(s.old.extra.Live, s.unseenExtra())
	if len(nodes) == 0 {
		return ""
	}
	return "Muster lacks these nodes, which are outside Kafka's layout: " + extra.Paths(nodes)
}

// findUnregisteredReader leaves out the readers that two graver obstacles describe better.
func (s subject) findUnregisteredReader() string {
	if !s.row.ZooKeeper.Unregistered || s.row.Has(LateCommits, OwnLayout) {
		return ""
	}
	return "a client commits to ZooKeeper without registering, as Flink and Spark do, so nothing can make it wait"
}

func (s subject) hasUnreadTopics() bool { return len(s.unread()) > 0 }

// findDifferentTopics finds groups in which the side that has the group would not read all topics.
func (s subject) findDifferentTopics() string {
	if unread := s.unread(); len(unread) > 0 {
		return cutover.UnreadText(unread)
	}
	subscriptions := map[string]bool{}
	add := func(topics map[string]int32) {
		subscriptions[strings.Join(slices.Sorted(maps.Keys(topics)), ",")] = true
	}
	for _, m := range s.old.members {
		add(m.registration.Subscription)
	}
	for _, m := range s.membersHere() {
		if m.Filter != nil {
			subscriptions[*m.Filter] = true
		} else {
			add(m.Subscription)
		}
	}
	delete(subscriptions, "") // Some clients do not name their topics.
	if len(subscriptions) < 2 || s.facts.kafka.absent {
		return ""
	}
	return "its consumers subscribe to different topics: " + safetext.Abridge(some(slices.Sorted(maps.Keys(subscriptions))), maxCause)
}

func (s subject) findFailedCopy() string {
	c, takenAt := s.copies(), millis.Parse(s.record.Timestamp)
	if overdue := takenAt != nil && s.now.Sub(*takenAt) > copyGrace; c.Version == 0 && overdue {
		c.Problem = "no daemon has copied them; those of earlier releases do not"
	}
	arrived := s.isAtKafka() && s.usedAtKafka() && len(c.Saved) == 0
	if s.record.State != cutover.Here || s.lacksRegistryOffsets() || c.Problem == "" || arrived {
		return ""
	}
	return "its offsets are not copied to Kafka: " + c.Problem
}

func (s subject) findMissingOffsets() string {
	c := s.copies()
	missing := c.Doubts.Causes[cutover.NoCopy]
	if _, known := s.facts.kafka.offsets[s.name]; known && s.here != nil && s.here.Migration != "" && !s.inPhaseRegistry() {
		own := s.inRegistry()
		maps.DeleteFunc(own, func(p groupapi.Partition, _ int64) bool { _, has := s.inKafka()[p]; return has })
		missing = len(own)
	} else if c.Problem != "" || c.Passing {
		missing = 0
	}
	if arrived := s.usedAtKafka() && !s.isHeld(); missing == 0 || arrived {
		return ""
	}
	return "Kafka has expired or deleted the offsets of " + safetext.Count(missing, "partition") + ", so a consumer there may skip records"
}

func (s subject) findIdleHold() string {
	if !s.isHeld() || !s.usedAtKafka() || s.usedAtMuster() || s.row.Muster.Members == nil {
		return ""
	}
	return "its consumers at Kafka wait, because the daemons hold it for up to 10 minutes after a reader that is no member"
}

func (s subject) findOrdinaryCopies() string {
	if !s.copies().MayExpire || s.usedAtKafka() {
		return ""
	}
	return "Kafka lacks version 4 of OffsetCommit, so the copies expire after offsets.retention.minutes"
}

// suspectMove returns the last recorded move in which records may have been skipped, or nil.
func (s subject) suspectMove() *Move {
	for _, m := range slices.Backward(s.row.Moves) {
		suspect := m.Result == cutover.Gap || m.Causes[cutover.NoCopy] > 0
		if suspect && !m.Time.IsZero() {
			return &m
		}
	}
	return nil
}

func (s subject) findSuspectMove() string {
	m := s.suspectMove()
	if m == nil || s.ignored() {
		return ""
	}
	return "in its move " + m.Summary()
}

// The next steps.

// firstCure returns the next step of the gravest obstacle that has one, or "".
func (s subject) firstCure() string {
	for _, o := range s.row.BlockedBy {
		if o.next != "" {
			return o.next
		}
	}
	return ""
}

func (s subject) hasCure() bool       { return s.firstCure() != "" }
func (s subject) hasArrived() bool    { return s.isAtKafka() && !s.hasCure() }
func (s subject) brokersTooOld() bool { return s.tooOld() != "" }

func (s subject) waitsForFlag() bool {
	stranded := s.estate.Group(s.name).Stranded() && !s.isAtKafka()
	unread := s.facts.old == nil && s.isAtZooKeeper()
	return stranded || unread
}

func (s subject) rollsToMuster() bool { return s.isSplit() && s.usedInZooKeeper() }

// hasStrays reports whether consumers are in ZooKeeper although the group has left it.
func (s subject) hasStrays() bool { return s.rollsToMuster() && (s.taken() || s.usedAtKafka()) }

func (s subject) rollsBackToMuster() bool {
	return s.isSplit() && !s.isHeld() && s.here != nil && !s.inPhaseRegistry()
}

func (s subject) awaitsItsTake() bool {
	return s.isAtZooKeeper() && s.here != nil && s.here.State == groups.StateWaiting
}

// cannotGoToKafka reports whether the group has no offsets that Kafka could take over.
func (s subject) cannotGoToKafka() bool {
	if s.here == nil || s.facts.kafka.absent || s.here.Kind == groups.KindShare {
		return true
	}
	return !slices.ContainsFunc(s.here.Description.Partitions, func(r groups.Row) bool { return !r.NoLog })
}

// hasReader reports whether a reader that never registers is at work at Muster.
func (s subject) hasReader() bool                { return s.row.Muster.Unregistered }
func (s subject) hasReaderInPhaseRegistry() bool { return s.hasReader() && s.inPhaseRegistry() }

// heldAfterReader reports whether the hold is that of such a reader, which it outlasts by minutes.
func (s subject) heldAfterReader() bool {
	return s.isHeld() && s.here != nil && s.here.unregistered.Nodes != nil
}

// The reasons to stay.

func (s subject) needsZooKeeper() bool { return s.row.NeedsZooKeeper }
func (s subject) keepsOwnLayoutHere() bool {
	return s.here != nil && s.here.ownLayout && !s.isAtKafka()
}
func (s subject) lacksRegistryOffsets() bool { return s.here == nil || s.here.inRegistry == 0 }
func (s subject) endangered() bool           { return s.row.Has(NotCopied, MissingAtKafka, MayExpire) }
func (s subject) hasOffsetsOutsideLog() bool { return s.row.Has(OutsideLog) }

// hasForeignOffsets reports whether a client that is not the group's has left offsets in Kafka. Smaller
// ones are a danger too: the log may drop them while it still has the group's next record.
func (s subject) hasForeignOffsets() bool {
	larger := s.copies().Doubts.Causes[cutover.Larger] > 0
	smaller := s.inPhaseRegistry() && !s.copies().AtKafka && recordsAhead(s.inKafka(), s.inRegistry()) > 0
	return larger || smaller
}

func (s subject) onlyInRegistry() bool {
	neverCopied := !s.copies().Inspected && len(s.inRegistry()) > 0
	return s.inPhaseRegistry() && (neverCopied || s.row.Has(HiddenTopic))
}
