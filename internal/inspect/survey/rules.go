package survey

import (
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/oldzk/extra"
	"github.com/muster-io/muster/internal/zkport"
)

// A subject is the group that the survey is judging. It combines what was read about the group with
// the group's result so far, which is in row.
type subject struct {
	standing
	row  *Group
	kind string // the kind of the obstacle for which fill is writing advice
}

// A condition reports whether an entry of a table in this file applies to a group. The conditions are in conditions.go.
type condition func(subject) bool

func otherwise(subject) bool { return true }

// An obstacleRule says when a group has an obstacle, and what the operator should do about it.
type obstacleRule struct {
	kind string
	// find returns the description of the obstacle, or "" if the group does not have the obstacle.
	find func(subject) string
	// cures has the advice for each situation in which the obstacle can occur. The first entry whose condition is true is used.
	cures []cure
}

// A cure is the advice for an obstacle in one situation: the full text in do, and a short next step in
// next. Both texts may have placeholders in braces; see subject.fill.
type cure struct {
	when condition
	do   string
	next string // empty if the obstacle does not change the group's next step
}

const (
	stopAndStart   = "stop all, then start at Muster"
	openACLs       = "as its owner, run setAcl -R on the group's node with world:anyone:cdrwa in ZooKeeper's shell; when a consumer with SASL moves, " + zkport.RemoveSASL
	copyOwnNodes   = "stop their program, run {take}, which copies them unchanged, and start it at Muster"
	oneSideReads   = cutover.MoveTogether + ", because only one side reads"
	awaitCopies    = "until the cause is gone, a consumer that starts at Kafka may skip records"
	replayBypass   = "{replay bypass}; to end this finding, run {accept}"
	oldOffsets     = "to go on at the registry's offsets, which repeats all that was read since they were written: "
	keepMissing    = "; if it no longer reads the topic, run {former}; if it is no longer used, run {retire}; to leave it as it is, run {accept}"
	ifDead         = "; if it is no longer used, run {ignore}"
	keepsOldOffset = "a move keeps the offset, so the next consumer starts as its auto.offset.reset says"
	readFromStart  = "to read them, run {earliest}; if the group no longer reads the topic, run {former}"
	replaceStale   = "before it returns, give it offsets at Muster, which replace those in ZooKeeper: {replace stale}"
	replaceSmaller = "if they come from a rewind at Kafka, repeat that rewind with muster offsets reset, because a migration undoes a rewind; otherwise replace them with {migrate}"
)

// obstacleRules lists all obstacles to a move, the gravest first. The next step that is shown for a
// group comes from the first of its obstacles that names a step.
var obstacleRules = []obstacleRule{
	{Unreadable, subject.findUnreadableNodes, []cure{
		{otherwise, "if its ACL keeps Muster out, open that; otherwise " + extra.Advice, "repair the node"}}},
	{ForeignBlocker, subject.findForeignBlocker, []cure{
		{otherwise, "if this cluster should have it, stop its consumers at the other one, and run {take}", "if it belongs here, {take}"}}},
	// A ZooKeeper node that the daemons may not write prevents only the move to Muster. A group that is
	// already at Muster can go on to Kafka.
	{NodeDenied, subject.findDeniedNode, []cure{
		{subject.leaving, openACLs, "open the nodes' ACLs"},
		{otherwise, openACLs, ""}}},
	{Refused, subject.findRefusal, []cure{
		{otherwise, "the group moves by itself when the cause is gone", "remove the cause"}}},
	{ReadTwice, subject.findReadersOnBothSides, []cure{
		{subject.leaving, "stop those at Kafka, and roll the group to Muster first; if they are another application's, give it another group", "stop the consumers at Kafka"},
		{otherwise, "stop those at Muster, which ends a roll to Kafka, or else those at Kafka; to prevent that, begin each such roll with {migrate}", "stop the consumers at Muster, or those at Kafka"}}},
	{SecondAddress, subject.findSecondAddress, []cure{
		{subject.commitsToSecondAddress, kafkagroup.BothAddresses, kafkagroup.BothAddresses},
		{otherwise, "unless it hangs, " + kafkagroup.BothAddresses, kafkagroup.BothAddresses}}},
	{OutsideLog, subject.findCopiesOutsideLog, []cure{
		{subject.hasConsumers, "to read what is left, stop its consumers and run {clamp}" + keepMissing, "stop all, then {clamp}"},
		{otherwise, "to read what is left, run {clamp}" + keepMissing, "{clamp}"}}},
	{LateCommits, subject.findLateCommits, []cure{
		{subject.readsOnBothSides, "stop it, because it reads records twice; its offsets no longer count", "stop the reader in ZooKeeper"},
		{subject.goesOnHere, "give it Muster's address before its next run, which repeats what it has read there", "start at Muster"},
		{otherwise, "stop it, run {take}, which copies larger offsets and names the others, and start it at Muster", "stop the reader, then {take}"}}},
	{HiddenTopic, subject.findHiddenTopics, []cure{
		{subject.readsExcludedTopic, "add the topic to --kafka-topics on each daemon", "add the topic to --kafka-topics"},
		{otherwise, "let the daemons serve the topic: they need Describe and Read on it", "grant the rights on the topic"}}},
	{GroupDenied, subject.findDeniedGroup, []cure{
		{otherwise, "the daemons' user needs Describe and Read on the group", "grant the rights on the group"}}},
	// A stopped group that Muster has may as well go on to Kafka, where these ACLs do not apply.
	{MissingACLs, subject.findMissingACLs, []cure{
		{subject.leaving, "run {grant}", "grant the ACLs"},
		{subject.usedInZooKeeper, "run {grant}", "grant the ACLs"},
		{subject.readsAtThePort, "run {grant}", "grant the ACLs"},
		{otherwise, "before its old consumers start at Muster, run {grant}", ""}}},
	// If Muster lacks some of the group's nodes outside Kafka's layout, "muster cutover verify" is not
	// offered as the next step, because the group would still need ZooKeeper afterwards.
	{Bypassed, subject.findBypass, []cure{
		{subject.outgrowsAcceptedBypass, "its range grows until the daemons watch the group, so run {take}; then {replay after take}; to end this finding, run {accept}", "{take}"},
		{subject.hasUnseenExtra, replayBypass, ""},
		{otherwise, replayBypass, "{verify}"}}},
	{OutsideLog, subject.findOldOffsetsOutsideLog, []cure{
		{subject.usedInZooKeeper, keepsOldOffset, "check auto.offset.reset"},
		{otherwise, keepsOldOffset + ifDead, "check auto.offset.reset"}}},
	{NoOffset, subject.findPartitionsWithoutOffset, []cure{
		{subject.usedAtMuster, "that ends with its first commit there; a stopped group needs {earliest}", ""},
		{subject.hasNotRunSinceTake, readFromStart + ifDead + "; otherwise run {accept}", "{earliest}"},
		{otherwise, readFromStart + "; otherwise run {accept}", "{earliest}"}}},
	{NoOffset, subject.findOldPartitionsWithoutOffset, []cure{
		{otherwise, "to read them, run {take}; unless they are newer than its last commit, then run {earliest after take}" + ifDead, ""}}},
	{StaleNode, subject.findStaleNodes, []cure{
		{subject.hasConsumers, replaceStale, ""},
		{otherwise, replaceStale + ifDead, ""}}},
	{KafkaAhead, subject.findKafkaAhead, []cure{
		{subject.awaitsTakeAfterBypass, "so that the daemons watch it there, run {take}", "{take}"},
		{subject.isAheadByAcceptedBypass, "to go on at them, run {migrate ahead}", "{migrate ahead}"},
		{otherwise, "if they are the group's own, as with offsets.storage=kafka, run {accept}; you must choose which offsets count when you run {migrate}", "find who commits to Kafka"}}},
	{CannotMix, subject.findDifferentRules, []cure{
		{otherwise, "give each kind of client its own group", "separate the clients"}}},
	{CannotRoll, subject.findClientsThatCannotWait, []cure{
		{otherwise, "stop all its consumers, then start them at Muster; the offsets follow by themselves; for pykafka, kafka-pixy or poseidon, " + kafkagroup.BothAddresses, stopAndStart}}},
	{OwnLayout, subject.findOwnLayout, []cure{
		{subject.usedInZooKeeper, copyOwnNodes, "stop all, then {take}"},
		{otherwise, copyOwnNodes, "{take}"}}},
	{NotRegistered, subject.findUnregisteredReader, []cure{
		{otherwise, "stop it, then start it at Muster; the offsets follow by themselves", stopAndStart}}},
	{DifferentTopics, subject.findDifferentTopics, []cure{
		{subject.hasUnreadTopics, oneSideReads, cutover.MoveTogether},
		{otherwise, oneSideReads, ""}}},
	// Missing copies do not change the next step of a group that runs at Muster, because its ordinary way
	// to Kafka does not depend on copies.
	{NotCopied, subject.findFailedCopy, []cure{
		{subject.sharesName, "stop its consumers at Muster and at Kafka, run {migrate}, and then start them all at Kafka", "stop all, then {migrate}"},
		{subject.usedAtMuster, awaitCopies, ""},
		{otherwise, awaitCopies, "remove the cause"}}},
	{NotCopied, subject.findIgnoredGroup, []cure{
		{otherwise, "if it is not dead, remove its pattern with muster cutover ignore --undo", ""}}},
	{NotCopied, subject.findOthersOffsets, []cure{
		{subject.hasRunAtKafka, replaceSmaller, ""},
		{otherwise, "if another client uses the name at Kafka, give one of the two another name; " + replaceSmaller, ""}}},
	{MissingAtKafka, subject.findMissingOffsets, []cure{
		{subject.isHeld, oldOffsets + "stop all, then {recommit}" + keepMissing, "stop all, then {recommit}"},
		{otherwise, oldOffsets + "{recommit}" + keepMissing, "{recommit}"}}},
	{StillHeld, subject.findIdleHold, []cure{
		{otherwise, "stop such a reader if there is one, and run {release}", "{release}"}}},
	{MayExpire, subject.findOrdinaryCopies, []cure{
		{otherwise, "raise that setting to a year, or start the group at Kafka before then", ""}}},
	{PlainMarks, subject.findPlainMarks, []cure{
		{otherwise, "the daemons replace them when all are upgraded, and the group has no consumers at Kafka; if it will never be such an application, run {accept}", ""}}},
	{Untracked, subject.findUntrackedTopics, []cure{
		{otherwise, "check yourself that it has an offset in each partition that it reads, and run {accept}", ""}}},
	{Skipped, subject.findSuspectMove, []cure{
		{otherwise, "{replay move}; to end this finding, run {accept}", ""}}},
}

// A choice is a text with the condition under which it applies to a group. In a list of choices, the
// first one whose condition is true is used.
type choice struct {
	when condition
	text string // may have placeholders in braces; see subject.fill
}

// nextSteps lists the steps that the survey can tell the operator to take next for a group. The first
// that applies is shown, and an empty text means that nothing is left to do.
var nextSteps = []choice{
	{subject.hasArrivedWithLoss, "{verify}"},
	{subject.hasArrived, ""},
	{subject.brokersTooOld, upgradeFirst},
	{subject.waitsForFlag, "restart the daemons with --zookeeper-from"},
	{subject.hasCure, "{cure}"},

	{subject.sharesName, "stop all, then {migrate}"},
	{subject.hasOnlyStrays, "stop the consumers in ZooKeeper, or {return}"},
	{subject.hasStrays, "stop the consumers in ZooKeeper, unless you are rolling back"},
	{subject.rollsToMuster, "finish the roll to Muster"},
	{subject.rollsBackToMuster, "finish the roll back to Muster"},
	{subject.isSplit, "finish the roll to Kafka"},

	{subject.usedInZooKeeper, "roll to Muster"},
	{subject.awaitsItsTake, "wait: it moves by itself"},
	{subject.isAtZooKeeper, "{take}"},

	{subject.cannotGoToKafka, ""},
	{subject.acceptsKafkaAhead, "{migrate ahead}"},
	{subject.hasReaderInPhaseRegistry, "stop all, then {migrate}"},
	{subject.inPhaseRegistry, "{migrate}"},
	{subject.hasPausingReader, "stop all, then wait: a reader counts until {reader's end}"},
	{subject.hasReader, "stop all, then {release}"},
	{subject.heldAfterReader, "{release}"},
	{subject.usedAtMuster, "roll to Kafka"},
	{otherwise, "start at Kafka"},
}

// A reasonToStay says when a group keeps Muster from being switched off, and what the operator should do about it.
type reasonToStay struct {
	when condition
	text string // continues a sentence that starts with the group's name
	cure string // may have placeholders in braces; see subject.fill
}

const seeStatus = "see: muster cutover status --all"

// reasonsToStay lists the reasons why a group can keep Muster from being switched off. The first that
// applies is shown, and the empty text means that the group no longer needs Muster.
var reasonsToStay = []reasonToStay{
	{subject.needsZooKeeper, "has yet to leave ZooKeeper", seeStatus},
	{subject.usedAtMuster, "has consumers at Muster", seeStatus},
	{subject.keepsOwnLayoutHere, "keeps its offsets in a layout of its own; once its program has them elsewhere, use muster cutover ignore", seeStatus},
	{subject.endangered, "lacks its offsets in Kafka", seeStatus},
	{subject.hasOffsetsOutsideLog, "has offsets that have left the log", seeStatus},
	{subject.lacksOffsets, "has partitions with records and no offset", seeStatus},
	{subject.hasForeignOffsets, "has another client's offsets in Kafka", seeStatus},
	{subject.onlyInRegistry, "has offsets only in the registry", seeStatus},
	{subject.hasPlainMarks, "has offsets in Kafka on which Kafka Streams up to 3.1 fails", seeStatus},
	{subject.isUntracked, "has more topics or filters than Muster tracks", seeStatus},
	{subject.mayBeForgotten,
		"is known to rest for long: it was stopped at its take, or has rested for half of the retention; Kafka may forget its offsets between two runs",
		raiseRetention() + ", or run " + acceptRetention},
	{subject.mayBeTrapped,
		"has offsets from Muster that outlast Kafka's retention; once such a group has rested for that long, Kafka drops " +
			"a reset by its own tool and the commits of clients that assign their partitions",
		raiseRetention() + ", or stop each group and run {expire}, or run " + acceptRetention},
	{otherwise, "", ""},
}

// A risk is a way in which a group may skip records that the survey can neither confirm nor rule out.
type risk struct {
	when condition
	text string // continues a sentence that starts with the group's name; may have placeholders in braces
}

// risks lists the notes in which "muster cutover finish" names groups. They do not make that command fail.
var risks = []risk{
	{subject.hasUnknownSubscription, "has not shown its subscription at Muster; check that it has an offset in each topic that it subscribes to, by name or by a white list or pattern"},
	{subject.hasEmptyPartitions, "has no offset for an empty partition, so it may skip the records that arrive there before its next start; to prevent that, run {earliest in empty}"},
	{subject.isUnwatchedAfterBypass, "has gone to Kafka without its offsets, and the daemons do not watch it there, so it may have skipped more than you have accepted"},
	{subject.hasReturned, "has been back in ZooKeeper, where the daemons do not watch it; if its topics changed or lost records meanwhile, check yourself that it has skipped none"},
	{subject.isJustOvertaken, "has a committed offset outside the log; its consumer may have stalled, so run this command again in two minutes"},
}

// addReasonToStay notes in the group's result the first entry of reasonsToStay that applies.
func (s subject) addReasonToStay() {
	reason := reasonsToStay[slices.IndexFunc(reasonsToStay, func(r reasonToStay) bool { return r.when(s) })]
	s.row.needsMuster = reason.text
	s.row.cure = s.fill(reason.cure)
}

func (s subject) addObstacles() {
	for _, rule := range obstacleRules {
		what := rule.find(s)
		if what == "" {
			continue
		}
		c := rule.cures[slices.IndexFunc(rule.cures, func(c cure) bool { return c.when(s) })]
		s.kind = rule.kind
		o := Obstacle{rule.kind, what, s.fill(c.do), s.fill(c.next), s.itemsOf(rule.kind, what)}
		if s.estate.Accepted[s.name].Cover(o.Kind, o.items...) {
			s.row.Accepted = append(s.row.Accepted, o)
		} else {
			s.row.BlockedBy = append(s.row.BlockedBy, o)
		}
	}
}

// choose returns the text of the first entry in table whose condition is true for the group, with its placeholders filled in.
func (s subject) choose(table []choice) string {
	return s.fill(table[slices.IndexFunc(table, func(c choice) bool { return c.when(s) })].text)
}

// fill replaces the placeholders in a text, such as {take}, with commands or advice for this group. It does
// not look for placeholders in the text that it has inserted, because a group's name may contain braces too.
func (s subject) fill(text string) string {
	before, rest, found := strings.Cut(text, "{")
	if !found {
		return text
	}
	name, after, _ := strings.Cut(rest, "}")
	return before + s.expand(name) + s.fill(after)
}

func (s subject) expand(placeholder string) string {
	switch placeholder {
	case "take", "return", "verify", "recommit":
		return s.command("cutover " + placeholder)
	case "migrate", "release":
		return s.command("offsets " + placeholder)
	case "clamp":
		// A reset with --shift-by is refused for a partition without an offset, so advise it only if the partitions are too many to name.
		// It would also move an offset past the end to the log's end, and so skip the records before that end.
		if found := s.doubts().Of(cutover.OutsideLog); found.Count() == len(found.Ranges) || slices.ContainsFunc(found.Ranges, isPastEnd) {
			return s.resetToEarliest(found)
		}
		return s.command("offsets reset --shift-by 0 --clamp --execute")
	case "grant":
		return s.grantCommands()
	case "expire":
		return s.command("cutover recommit --expire")
	case "ignore":
		return s.facts.commands.On("cutover ignore", cutover.PatternOf(s.name))
	case "retire":
		if s.hasNotRunSinceTake() {
			return s.facts.commands.On("cutover ignore", cutover.PatternOf(s.name))
		}
		return s.command("groups delete")
	case "migrate ahead":
		return s.command("offsets migrate --force ahead")
	case "earliest":
		return s.resetToEarliest(s.doubts().Of(cutover.NoOffset))
	case "earliest after take":
		return s.resetToEarliest(s.oldPartitionsWithoutOffset())
	case "earliest in empty":
		return s.resetToEarliest(s.emptyPartitions())
	case "replace stale":
		return s.resetToEarliest(s.staleNodes())
	case "accept":
		return s.acceptCommand(s.kind)
	case "former":
		return FormerTopicCommand(s.name, s.firstEndangeredTopic())
	case "reader's end":
		return s.here.unregistered.Until.UTC().Add(time.Second).Format(time.RFC3339)
	case "cure":
		return s.firstCure()
	case "replay bypass":
		return s.replayBypass()
	case "replay after take":
		return s.replay(s.lastBypass())
	case "replay move":
		return s.replay(s.suspectMoves()[0])
	}
	return "{" + placeholder + "}"
}
