package survey

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/internal/oldzk/extra"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// This file has the functions that decide which entries of the tables in rules.go apply to a group, in the order of those entries.
// Each method whose name begins with "find" returns the description of one obstacle, or "" if the group does not have that obstacle.

// copyGrace is how long after a take the daemons may need to copy a group's offsets to Kafka. After that, the missing copies are reported.
const copyGrace = 30 * time.Second

func (s subject) usedInZooKeeper() bool { return s.row.ZooKeeper.inUse() }
func (s subject) usedAtMuster() bool    { return s.row.Muster.inUse() }
func (s subject) usedAtKafka() bool     { return s.row.Kafka.inUse() }
func (s subject) hasConsumers() bool {
	return s.usedAtMuster() || (s.usedAtKafka() && !s.copies().Shared)
}
func (s subject) isAtZooKeeper() bool { return s.row.At == AtZooKeeper }
func (s subject) isSplit() bool       { return s.row.At == Split }
func (s subject) isAtKafka() bool     { return s.row.At == AtKafka }
func (s subject) isHeld() bool        { return s.kafka.held }

// leaving reports whether the group has yet to leave ZooKeeper.
func (s subject) leaving() bool { return s.inOld && !s.taken() && !s.isAtKafka() }

func (s subject) inPhaseRegistry() bool {
	return s.here != nil && s.phase() == registry.StorageRegistry
}

func some(texts []string) string {
	return safetext.More(strings.Join(texts[:min(len(texts), named)], "; "), len(texts)-named)
}

// The following methods find the obstacles that the table obstacleRules lists.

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

// findRefusal returns the reason that the daemons have reported for not moving the group. If the
// reason is another cluster's blocker, it returns "", because findForeignBlocker reports such a blocker.
func (s subject) findRefusal() string {
	why := s.estate.Reports[s.name].Blocked
	if strings.HasPrefix(why, cutover.ForeignText) {
		return ""
	}
	return why
}

func (s subject) commitsToSecondAddress() bool { return s.here != nil && s.here.secondAddress != "" }

// findReadersOnBothSides reports consumers at Kafka that read beside consumers which never ask Kafka for their offsets.
func (s subject) findReadersOnBothSides() string {
	switch {
	case !s.usedAtKafka() || s.isHeld() || s.copies().Shared:
	case s.leaving() && s.usedInZooKeeper():
		return "both its consumers in ZooKeeper and those at Kafka read, so the records of their common topics come twice"
	case !s.leaving() && s.usedAtMuster() && s.inPhaseRegistry() && !s.lacksRegistryOffsets():
		return "both its consumers at Muster and those at Kafka read, so records come twice"
	}
	return ""
}

func (s subject) findSecondAddress() string {
	if s.commitsToSecondAddress() {
		return s.here.secondAddress
	}
	// During a hold, Kafka refuses the commits that a member sends directly to Kafka. The only sign of
	// such a member is then that it looks stalled.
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

// findCopiesOutsideLog reports the offsets that retention has passed, or that are past the end of their log, for a group that
// Muster has. findOldOffsetsOutsideLog does the same for a group that is still in the old ZooKeeper.
func (s subject) findCopiesOutsideLog() string {
	n := s.doubts().Causes[cutover.OutsideLog]
	takeMayBringLaterOffsets := s.lateCommits() && !s.goesOnHere()
	if n == 0 || takeMayBringLaterOffsets {
		return ""
	}
	var texts []string
	found, pastEnd := s.doubts().Of(cutover.OutsideLog), s.offsetsPastEnd()
	if dropped := found.Without(isPastEnd); len(dropped.Ranges) > 0 || len(pastEnd.Ranges) == 0 {
		texts = append(texts, "the offsets of "+partitionsText(dropped)+" have left the log, so the next consumer starts as its auto.offset.reset says")
	}
	if len(pastEnd.Ranges) > 0 {
		texts = append(texts, "the offsets of "+partitionsText(pastEnd)+" are or have been past the end of the log, so the next consumer may skip the records that were written since")
	}
	return strings.Join(texts, "; ")
}

func isPastEnd(r cutover.Range) bool { return r.PastEnd }

// offsetsPastEnd returns the listed partitions in which the group's offset is or has been past the end of the log.
func (s subject) offsetsPastEnd() (found cutover.Findings) {
	for _, r := range s.doubts().Ranges {
		if r.PastEnd {
			found.Ranges = append(found.Ranges, r)
			found.Causes = map[cutover.Cause]int{r.Cause: found.Count() + 1 + r.More}
		}
	}
	return found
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

func (s subject) readsExcludedTopic() bool {
	return slices.ContainsFunc(s.topics(), func(topic string) bool { return s.denialOf(topic) != "" && s.facts.kafka.topics[topic].excluded })
}

func (s subject) findDeniedGroup() string {
	if s.isAtKafka() {
		return ""
	}
	return s.kafka.denial
}

func (s subject) findBypass() string {
	list := s.bypasses(s.row)
	if len(list) == 0 {
		return ""
	}
	return "it has gone to Kafka without its offsets, and may have skipped " + list[len(list)-1].Text(named)
}

func (s subject) hasUnseenExtra() bool { return len(s.unseenExtra()) > 0 }

func (s subject) lastBypass() Move {
	list := s.bypasses(s.row)
	return Move{Handover: list[len(list)-1].Handover()}
}

// outgrowsAcceptedBypass reports whether Kafka's offsets have risen since the operator accepted a bypass, and a take can end that.
func (s subject) outgrowsAcceptedBypass() bool {
	return s.canBeTaken() && slices.ContainsFunc(s.lastBypass().Ranges, func(r cutover.Range) bool { return s.acceptedEnd(r) > 0 })
}

// replayBypass tells the operator how to read the records that the group may have skipped when it last went to Kafka without its offsets.
func (s subject) replayBypass() string {
	move := s.lastBypass()
	if !s.untaken() {
		return s.replay(move)
	}
	return s.replay(move) + s.fill(", but first run {take}; to move a group straight to Kafka, stop it, take it, and then start it there")
}

func (s subject) findOldOffsetsOutsideLog() string { return some(s.oldOffsetsOutsideLog()) }

// oldOffsetsOutsideLog describes each offset outside its log that a group has in the old ZooKeeper.
func (s subject) oldOffsetsOutsideLog() (texts []string) {
	if !s.leaving() {
		return nil
	}
	positions := s.oldPositions()
	for _, p := range slices.SortedFunc(maps.Keys(positions), groupapi.ComparePartitions) {
		start, hasStart := s.facts.kafka.starts[p]
		end, hasEnd := s.facts.kafka.ends[p]
		if offset := positions[p]; hasStart && offset < start {
			texts = append(texts, fmt.Sprintf("%s is at %d, and its log starts at %d", safetext.Partition(p.Topic, p.Number), offset, start))
		} else if hasEnd && offset > end {
			texts = append(texts, fmt.Sprintf("%s is at %d, and its log ends at %d", safetext.Partition(p.Topic, p.Number), offset, end))
		}
	}
	return texts
}

// firstEndangeredTopic returns a topic that has the obstacle for which fill is writing advice.
func (s subject) firstEndangeredTopic() string {
	cause := map[string]cutover.Cause{OutsideLog: cutover.OutsideLog, NoOffset: cutover.NoOffset, MissingAtKafka: cutover.NoCopy}[s.kind]
	if ranges := s.doubts().Of(cause).Ranges; len(ranges) > 0 {
		return ranges[0].Topic
	}
	if missing := s.partitionsMissingAtKafka(); len(missing) > 0 {
		return missing[0].Topic
	}
	return "TOPIC" // the partitions are too many to list
}

// partitionsText returns a text such as "3 partitions of topic orders".
func partitionsText(found cutover.Findings) string {
	var topics []string
	for _, r := range found.Ranges {
		topics = append(topics, r.Topic)
	}
	return safetext.Count(found.Count(), "partition") + " of topic " + safetext.List(slices.Compact(topics), named)
}

func (s subject) findPartitionsWithoutOffset() string {
	return noOffsetText(s.doubts().Of(cutover.NoOffset))
}

func (s subject) findOldPartitionsWithoutOffset() string {
	return noOffsetText(s.oldPartitionsWithoutOffset())
}

func noOffsetText(found cutover.Findings) string {
	if found.Count() == 0 {
		return ""
	}
	return "it has no offset for the records in " + partitionsText(found) + ", so the next consumer starts as its auto.offset.reset says"
}

// oldPartitionsWithoutOffset returns the partitions with records for which a group that rests in the old ZooKeeper has no offset.
func (s subject) oldPartitionsWithoutOffset() (found cutover.Findings) {
	if !s.leaving() || s.usedInZooKeeper() || len(s.old.unreadable) > 0 {
		return found
	}
	for _, p := range s.partitionsLackingOldOffset() {
		start, hasStart := s.facts.kafka.starts[p]
		if hasStart && start < s.facts.kafka.ends[p] && !s.isFormer(p.Topic) {
			found.Add(cutover.Range{Topic: p.Topic, Partition: p.Number, Cause: cutover.NoOffset})
		}
	}
	return found
}

// partitionsLackingOldOffset returns the partitions for which neither the old ZooKeeper nor Kafka has an
// offset of the group, sorted. It looks only at the topics in which the group has other offsets in ZooKeeper.
func (s standing) partitionsLackingOldOffset() (list []registry.TopicPartition) {
	topics := map[string]bool{}
	for p := range s.old.offsets {
		topics[p.Topic] = true
	}
	for _, topic := range slices.Sorted(maps.Keys(topics)) {
		for number := range s.facts.kafka.topics[topic].partitions {
			p := registry.TopicPartition{Topic: topic, Number: number}
			_, inZooKeeper := s.old.offsets[p]
			_, inKafka := s.inKafka()[p]
			if !inZooKeeper && !inKafka {
				list = append(list, p)
			}
		}
	}
	return list
}

// resetToEarliest returns the command that resets the partitions in found.Ranges to the start of their
// logs. If there are more partitions than found.Ranges can list, the next survey names the rest.
func (s subject) resetToEarliest(found cutover.Findings) string {
	return s.command(cutover.ResetToEarliest(found.Ranges))
}

// staleNodes returns the partitions whose offsets Muster has deleted since the take, but which still have
// an offset in the old ZooKeeper. It returns none if the group is deleted, or can no longer return to that ZooKeeper.
func (s subject) staleNodes() (found cutover.Findings) {
	mayReturn := s.record.State == cutover.Here && (s.here == nil || s.inPhaseRegistry()) && s.facts.old != nil && s.facts.old.brokers > 0
	if !mayReturn || s.muster == nil || s.isAtKafka() || s.lateCommits() || s.isDeleted() {
		return found
	}
	stored := s.inRegistry()
	for _, p := range slices.SortedFunc(maps.Keys(s.old.offsets), groupapi.ComparePartitions) {
		_, hasKey := stored[p]
		exists := p.Number < s.facts.kafka.topics[p.Topic].partitions
		if offset := s.old.offsets[p]; exists && !hasKey && offset > 0 && !s.isFormer(p.Topic) {
			found.Add(cutover.Range{Topic: p.Topic, Partition: p.Number, To: offset, Cause: cutover.StaleNode})
		}
	}
	return found
}

func (s subject) findStaleNodes() string {
	found := s.staleNodes()
	if found.Count() == 0 {
		return ""
	}
	return "ZooKeeper has offsets that Muster has deleted, as when a topic is created again, so a consumer there would skip " + found.Text(named)
}

func (s subject) findKafkaAhead() string {
	var records int64
	switch {
	case s.leaving() && !s.old.commitsElsewhere(s.now):
		records = recordsAhead(s.old.offsets, s.inKafka())
	case s.row.At == AtMuster && s.kafka.hold != nil && s.inPhaseRegistry():
		d := *s.here.Description
		d.Partitions = slices.Clone(d.Partitions)
		d.SetHold(*s.kafka.hold) // the hold decides whether the registry or Kafka has the group's effective offsets
		for _, r := range d.Partitions {
			own := r.Offset
			if !s.usedAtMuster() { // only running members show "muster offsets migrate" that Kafka's larger offsets are the group's
				own = r.InRegistry
			}
			if r.InTopic != nil && own != nil && !s.isFormer(r.Topic) {
				records += max(*r.InTopic-*own, 0)
			}
		}
	}
	if records == 0 && !s.usedAtMuster() { // the copier counts larger offsets of a stopped group even if it keeps them in Kafka
		for _, r := range s.doubts().Of(cutover.Larger).Ranges {
			records += r.To - r.From
		}
	}
	if records == 0 {
		return ""
	}
	text := "Kafka's offsets are " + safetext.Count(records, "record") + " ahead"
	if s.isAheadByAcceptedBypass() {
		return text + ", and come from its own run at Kafka"
	}
	return text + ", and may be another client's"
}

// isAheadByAcceptedBypass reports whether Kafka's offsets are still those at which an accepted bypass has ended.
func (s subject) isAheadByAcceptedBypass() bool {
	hasMoved := func(r cutover.Range) bool {
		return s.inKafka()[registry.TopicPartition{Topic: r.Topic, Number: r.Partition}] != r.To
	}
	return slices.ContainsFunc(s.row.Moves, func(m Move) bool {
		bypassed := m.Of(cutover.NoCopy).Ranges
		return m.Accepted && !m.Possible && len(bypassed) > 0 && !slices.ContainsFunc(bypassed, hasMoved)
	})
}

func (s subject) awaitsTakeAfterBypass() bool { return s.untaken() && s.isAheadByAcceptedBypass() }

// oldClients returns the kinds of client that the group's members in the old ZooKeeper use, sorted.
func (s subject) oldClients() (clients []string) {
	for _, m := range s.old.members {
		clients = append(clients, m.client)
	}
	slices.Sort(clients)
	return slices.Compact(clients)
}

// findDifferentRules reports a group whose clients assign partitions by different algorithms, and
// would therefore disagree once all of them are at Muster.
func (s subject) findDifferentRules() string {
	rules := s.oldClients()
	for _, m := range s.membersHere() {
		// A member that is not a ZooKeeper client assigns partitions in the same way as Kafka's JVM consumer.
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

// findUnregisteredReader reports a client that commits to the old ZooKeeper without registering as a member. It reports
// nothing if the group has the obstacle LateCommits or OwnLayout, because these describe the same client better.
func (s subject) findUnregisteredReader() string {
	if !s.row.ZooKeeper.Unregistered || s.row.Has(LateCommits, OwnLayout) {
		return ""
	}
	return "a client commits to ZooKeeper without registering, as Flink and Spark do, so nothing can make it wait"
}

func (s subject) hasUnreadTopics() bool { return len(s.unread()) > 0 }

// findDifferentTopics reports a group whose consumers subscribe to different topics. Only one side
// reads during a move, so some of these topics could go unread.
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
		c.Problem = "no daemon has copied them"
	}
	arrived := s.isAtKafka() && s.usedAtKafka() && !s.isHeld() && len(c.Saved) == 0
	if !s.getsCopies() || s.lacksRegistryOffsets() || c.Problem == "" || arrived {
		return ""
	}
	return "its offsets are not copied to Kafka: " + c.Problem
}

// sharesName reports whether Kafka's own clients use the group's name for other topics, so that Kafka
// refuses Muster's copies of the group's offsets.
func (s subject) sharesName() bool { return s.copies().Shared && s.inPhaseRegistry() }

func (s subject) findIgnoredGroup() string {
	uncopied := !s.copies().Inspected || s.doubts().Causes[cutover.NoCopy] > 0
	if !s.ignored() || !s.usedAtMuster() || !s.inPhaseRegistry() || len(s.inRegistry()) == 0 || !uncopied {
		return ""
	}
	return "its offsets are not copied to Kafka, because it is ignored"
}

// findOthersOffsets reports a group for which Kafka has smaller offsets than the registry, perhaps from another client.
// Smaller offsets are a danger too: retention may pass them, and a consumer at Kafka would then start as its
// auto.offset.reset says. A taken group that is running is not reported, because its next commits replace Kafka's offsets.
func (s subject) findOthersOffsets() string {
	c := s.copies()
	willBeReplaced := s.usedAtMuster() && !s.estate.BeganAtMuster(s.name)
	if !c.Inspected || !s.inPhaseRegistry() || c.AtKafka || c.Problem != "" || s.usedAtKafka() || s.isHeld() || willBeReplaced {
		return ""
	}
	inKafka := maps.Clone(s.inKafka())
	maps.DeleteFunc(inKafka, func(p registry.TopicPartition, _ int64) bool { return s.isFormer(p.Topic) })
	if recordsAhead(inKafka, s.inRegistry()) == 0 {
		return ""
	}
	if s.hasRunAtKafka() {
		return "its offsets are not copied to Kafka, which has smaller ones from its earlier run there"
	}
	return "its offsets are not copied to Kafka, which has smaller ones that may be another client's"
}

func (s subject) hasRunAtKafka() bool { return s.row.RanAtKafka }

// partitionsMissingAtKafka returns the partitions that have an offset in the registry and none that the daemons report in Kafka, sorted.
func (s subject) partitionsMissingAtKafka() []registry.TopicPartition {
	own := slices.SortedFunc(maps.Keys(s.inRegistry()), groupapi.ComparePartitions)
	return slices.DeleteFunc(own, func(p registry.TopicPartition) bool {
		_, has := s.inKafka()[p]
		return has || s.isFormer(p.Topic) || s.isGone(p)
	})
}

func (s subject) findMissingOffsets() string {
	c := s.copies()
	missing := s.doubts().Causes[cutover.NoCopy]
	if _, known := s.facts.kafka.offsets[s.name]; known && s.here != nil && s.here.Migration != "" && !s.inPhaseRegistry() {
		missing = len(s.partitionsMissingAtKafka())
	} else if c.Problem != "" || c.Passing || s.ignored() {
		missing = 0
	}
	if arrived := s.usedAtKafka() && !s.isHeld(); missing == 0 || arrived {
		return ""
	}
	return "Kafka has expired or deleted the offsets of " + safetext.Count(missing, "partition") + ", perhaps together with their topic, so a consumer there may skip records"
}

func (s subject) findIdleHold() string {
	if !s.isHeld() || !s.usedAtKafka() || s.usedAtMuster() || s.row.Muster.Members == nil {
		return ""
	}
	return "its consumers at Kafka wait, because the daemons still hold it, as after a daemon's restart, until its last commits are copied, or for up to 10 minutes after a reader that is no member"
}

func (s subject) findOrdinaryCopies() string {
	if !s.copies().MayExpire || s.usedAtKafka() || !s.shortRetention() {
		return ""
	}
	return "Kafka lacks version 4 of OffsetCommit, so the copies expire after offsets.retention.minutes"
}

func (s subject) findPlainMarks() string {
	if !s.copies().PlainMarks {
		return ""
	}
	return "its offsets in Kafka have the marks of an earlier release, on which Kafka Streams up to 3.1 fails"
}

func (s subject) findUntrackedTopics() string {
	if !s.copies().Untracked {
		return ""
	}
	return fmt.Sprintf("it has had more than %d topics or %d filters, so Muster may miss that it lacks offsets of a new topic or partition", cutover.MaxTopics, cutover.MaxFilters)
}

// suspectMoves returns the group's recorded moves that may have skipped records, and that no operator
// has accepted. The newest move comes first.
func (s subject) suspectMoves() (list []Move) {
	for _, m := range slices.Backward(s.row.Moves) {
		if m.Fails && !m.Time.IsZero() {
			list = append(list, m)
		}
	}
	return list
}

func (s subject) findSuspectMove() string {
	switch moves := s.suspectMoves(); len(moves) {
	case 0:
		return ""
	case 1:
		return moves[0].Summary()
	default:
		return "in " + safetext.Count(len(moves), "move") + "; the last was " + moves[0].Summary()
	}
}

// The following methods are the conditions of the table nextSteps.

// firstCure returns the operator's next step against the group's gravest obstacle, skipping obstacles
// that name no step. It returns "" if none names a step.
func (s subject) firstCure() string {
	for _, o := range s.row.BlockedBy {
		if o.next != "" {
			return o.next
		}
	}
	return ""
}

func (s subject) hasCure() bool            { return s.firstCure() != "" }
func (s subject) hasArrived() bool         { return s.isAtKafka() && !s.hasCure() }
func (s subject) hasArrivedWithLoss() bool { return s.hasArrived() && s.row.Has(Skipped, Bypassed) }
func (s subject) brokersTooOld() bool      { return s.tooOld() != "" }

func (s subject) waitsForFlag() bool {
	stranded := s.estate.Group(s.name).Stranded() && !s.isAtKafka()
	unread := s.facts.old == nil && s.isAtZooKeeper()
	return stranded || unread
}

func (s subject) rollsToMuster() bool { return s.isSplit() && s.usedInZooKeeper() }

// hasStrays reports whether the group still has consumers in the old ZooKeeper, although it has moved to Muster or to Kafka.
func (s subject) hasStrays() bool { return s.rollsToMuster() && (s.taken() || s.usedAtKafka()) }

// hasOnlyStrays reports whether nobody reads the group, because its only consumers wait in the old ZooKeeper. That may
// be a rollback. It reports false outside phase registry, in which the group cannot return.
func (s subject) hasOnlyStrays() bool {
	return s.hasStrays() && s.taken() && !s.hasConsumers() && s.inPhaseRegistry()
}

// hasReturned reports whether the group has ever returned to the old ZooKeeper.
func (s subject) hasReturned() bool {
	return slices.ContainsFunc(s.row.Moves, func(m Move) bool { return m.To == cutover.ZooKeeper })
}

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

// accepts reports whether the operator has run "muster cutover accept" for an obstacle that the group has, of any of the given kinds.
func (s subject) accepts(kinds ...string) bool {
	return slices.ContainsFunc(s.row.Accepted, func(o Obstacle) bool { return slices.Contains(kinds, o.Kind) })
}

// acceptsCurrentBypass reports whether the operator has accepted a bypass that explains the offsets which Kafka has now.
func (s subject) acceptsCurrentBypass() bool {
	b, _ := s.currentBypass(s.row)
	return b.Count() > 0 && s.accepts(Bypassed)
}

func (s subject) acceptsKafkaAhead() bool { return s.inPhaseRegistry() && s.accepts(KafkaAhead) }

// hasPausingReader reports whether a client has recently committed at Muster without registering, and has
// no ZooKeeper session open now. Only waiting can show whether that client has stopped or merely pauses.
func (s subject) hasPausingReader() bool { return s.hasReader() && !s.here.unregistered.Until.IsZero() }

// hasReader reports whether a client is using the group at Muster without registering as a member.
func (s subject) hasReader() bool                { return s.row.Muster.Unregistered }
func (s subject) hasReaderInPhaseRegistry() bool { return s.hasReader() && s.inPhaseRegistry() }

// heldAfterReader reports whether the daemons have a hold on the group because of a client that
// committed without registering. Such a hold lasts for minutes after the client has stopped.
func (s subject) heldAfterReader() bool {
	return s.isHeld() && s.here != nil && s.here.unregistered.Nodes != nil
}

// The following methods are the conditions of the table reasonsToStay, which says why Muster may not be switched off.

func (s subject) needsZooKeeper() bool { return s.row.NeedsZooKeeper }
func (s subject) keepsOwnLayoutHere() bool {
	return s.here != nil && s.here.ownLayout && !s.isAtKafka()
}
func (s subject) lacksRegistryOffsets() bool { return s.here == nil || s.here.inRegistry == 0 }
func (s subject) endangered() bool {
	return !s.lacksRegistryOffsets() && s.row.Has(NotCopied, MissingAtKafka, MayExpire)
}
func (s subject) hasOffsetsOutsideLog() bool { return s.row.Has(OutsideLog) }

func (s subject) lacksOffsets() bool { return s.row.Has(NoOffset) }

// hasForeignOffsets reports whether Kafka has larger offsets than the registry that an unrelated
// client may have committed, and the operator has not accepted them.
func (s subject) hasForeignOffsets() bool {
	return s.doubts().Causes[cutover.Larger] > 0 && !s.accepts(KafkaAhead) && !s.acceptsCurrentBypass()
}

func (s subject) onlyInRegistry() bool {
	neverCopied := !s.copies().Inspected && len(s.inRegistry()) > 0 && !s.accepts(NotCopied, GroupDenied) && !s.acceptsCurrentBypass()
	uncopied := neverCopied || s.row.Has(HiddenTopic)
	return s.inPhaseRegistry() && !s.usedAtKafka() && uncopied
}

func (s subject) isUntracked() bool   { return s.row.Has(Untracked) }
func (s subject) hasPlainMarks() bool { return s.row.Has(PlainMarks) }
func (s subject) mayBeForgotten() bool {
	return s.fearsRetention() && s.hasOffsets() && s.restsForLong()
}
func (s subject) mayBeTrapped() bool { return s.fearsRetention() && s.hasLastingOffsets() }

// The following methods are the conditions of the table risks.

func (s subject) hasUnknownSubscription() bool { return s.copies().Inspected && !s.copies().Subscribed }

func (s subject) isUnwatchedAfterBypass() bool { return s.accepts(Bypassed) && !s.getsCopies() }

func (s subject) emptyPartitions() cutover.Findings {
	return s.estate.OfReadTopics(s.name, s.copies().Empty, time.Time{})
}

func (s subject) hasEmptyPartitions() bool { return s.emptyPartitions().Count() > 0 }

// isJustOvertaken reports whether a group runs at Kafka with a committed offset before the start of a log, and the
// copier has not reported that yet. The group's consumer may have read the dropped records without committing them.
func (s subject) isJustOvertaken() bool {
	if !s.usedAtKafka() || !s.copies().AtKafka || s.doubts().Causes[cutover.OutsideLog] > 0 {
		return false
	}
	for p, offset := range s.atKafka() {
		if offset < s.facts.kafka.starts[p] && !s.isFormer(p.Topic) {
			return true
		}
	}
	return false
}
