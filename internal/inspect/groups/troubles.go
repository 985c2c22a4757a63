package groups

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
	"github.com/muster-io/muster/internal/inspect/lag"
	"github.com/muster-io/muster/internal/inspect/problem"
)

// abandonedAfter is how long a group without members may count as waiting for them.
const abandonedAfter = lag.AbandonedAfter

// A detector finds one kind of Trouble in the facts of a group. All else about that kind is in its
// row in package problem. It gets an Observer's Description, which lacks the fields of which their
// comments say so. TestDetectorsReadOnlyWhatAnObserverSets checks that.
type detector struct {
	// find returns empty texts unless the group has the condition.
	find func(*Facts) (what, why string)
	// due returns the time before which the condition is no Trouble. It may be nil.
	due func(*Facts) time.Time
	// began returns since when the registry shows the condition, for an Observer that has just started. It may be nil.
	began func(*Facts) time.Time
	// complete sets the Record, or a better Since than the Observer's first sight. It may be nil.
	// active is when the group was last at work.
	complete func(t *Trouble, f *Facts, active time.Time)
}

// detectors returns one for each row of problem.OfGroups.
func detectors() map[TroubleKind]detector {
	return map[TroubleKind]detector{
		TroubleKafka:             {find: findKafka},
		TroubleCutoverBlocked:    cutoverDetector(cutover.Blocked),
		TroubleCutoverStuck:      {find: findUnexplainedWait},
		TroubleLogLost:           {find: findLostLogs},
		TroubleChildrenFailing:   {find: findFailingWork, complete: completeFailingWork},
		TroubleOrdersUnreadable:  {find: findUnreadableOrders},
		TroubleOrderIgnored:      {find: findIgnoredOrders},
		TroublePausedButOwned:    {find: findPausedButOwned},
		TroublePausedRecordsLost: {find: findPausedRecordsLost},
		TroubleRecordsLost:       {find: findRecordsLost},
		TroubleOnlyDrained:       {find: findOnlyDrained},
		TroubleDeadLettersStuck:  shareDetector(TroubleDeadLettersStuck),
		TroubleWindowFull:        shareDetector(TroubleWindowFull),
		TroubleStalled:           {find: findStalled, complete: completeStalled},
		TroubleTransaction:       {find: findTransaction, complete: sinceTransaction},
		TroubleUnknown:           {find: findUnknown},
		TroubleShared:            {find: findState(StateShared, StandingShared, "has partitions with several owners")},
		TroubleRefused:           {find: findState(StateRefused, "", "cannot assign its partitions")},
		TroubleRebalancing:       {find: findRestless},
		TroubleOwnerless:         {find: findOwnerless},
		TroubleMoving:            {find: findState(StateMoving, StandingMoving, "is stuck in a rebalance")},
		TroubleCutoverSplit:      cutoverDetector(cutover.Split),
		TroubleCutoverStray:      cutoverDetector(cutover.Stray),
		TroubleRecordFailing:     shareDetector(TroubleRecordFailing),
		TroubleDeadLetters:       shareDetector(TroubleDeadLetters),
		TroubleNoMembers:         {find: findNoMembers, complete: sinceActive},
		TroubleMembersLost:       {find: findCollapse, began: func(f *Facts) time.Time { return f.LastMove.Time }, complete: sinceActive},
		TroublePastEnd:           {find: findPastEnd},
		TroubleMissingTopic:      {find: findMissingTopic},
		TroubleFallingBehind:     {find: findFallingBehind, complete: sinceFalling},
		TroubleTooCostly:         {find: findTooCostly},

		TroubleMemberInClassicGroup: keyDetector(TroubleMemberInClassicGroup, "has two kinds of members that read the same records"),
		TroubleMemberInOtherStore:   keyDetector(TroubleMemberInOtherStore, "has a member that commits to another store"),
		TroubleMixedOutsideDual:     keyDetector(TroubleMixedOutsideDual, "has kinds of members that do not see each other's commits"),
		TroubleClientsIncompatible:  keyDetector(TroubleClientsIncompatible, "has clients that cannot share it"),
		TroubleTargetNotStored:      keyDetector(TroubleTargetNotStored, "cannot store its next assignment"),
		TroubleStandInWithoutMember: keyDetector(TroubleStandInWithoutMember, "has a proxy member without a client"),
		TroubleMemberWithoutLease:   keyDetector(TroubleMemberWithoutLease, "has a registration without a lease"),
		TroubleOwnerWithoutLease:    keyDetector(TroubleOwnerWithoutLease, "has an owner key without a lease"),
		TroubleOwnerWithoutMember:   keyDetector(TroubleOwnerWithoutMember, "has an owner that is not registered"),
		TroubleOwnerUnderOtherLease: keyDetector(TroubleOwnerUnderOtherLease, "has an owner key of another session"),
		TroubleOffsetBelowZero:      keyDetector(TroubleOffsetBelowZero, "has a negative offset"),
		TroubleUnreadableKey:        keyDetector(TroubleUnreadableKey, "has a key that cannot be read"),
	}
}

// symptom is a condition that becomes a Trouble when it has lasted for the delay of its row.
type symptom struct {
	kind TroubleKind
	row  problem.Row
	detector
}

// symptoms returns them all, the gravest first.
func symptoms() (list []symptom) {
	detectors := detectors()
	for _, row := range problem.OfGroups() {
		kind := TroubleKind(row.Kind)
		list = append(list, symptom{kind, row, detectors[kind]})
	}
	return list
}

// row returns the zero Row for a kind that only a newer daemon knows.
func (k TroubleKind) row() problem.Row {
	row, _ := problem.OfKind(k)
	return row
}

// troubles remembers since when a group has had each symptom. It is a state machine.
type troubles struct {
	since  map[TroubleKind]time.Time
	active time.Time // when the group last had members
	seen   bool      // it has had a step
	waited bool      // for a trouble of the cluster, at the latest step

	unowned      string    // the members and the partitions without an owner, when there last were any
	claimed      time.Time // when those got owners; zero while they have none
	unownedSince time.Time
}

// briefClaim is the time within which a claim that ends again has not made a partition owned.
const briefClaim = 3 * time.Second

// bridgeBriefClaims keeps the wait of TroubleOwnerless going while the same members claim and lose
// the same partitions.
func (t *troubles) bridgeBriefClaims(now time.Time, f *Facts) {
	if f.State != StateOwnerless {
		if since, was := t.since[TroubleOwnerless]; was {
			t.unownedSince = since
			t.claimed = now
		}
		return
	}
	names := []string{rowNames(f, func(r *Row) bool { return r.Standing == StandingOwnerless })}
	for _, m := range f.Description.Members {
		names = append(names, m.ID, m.Lease)
	}
	unowned := strings.Join(names, " ")
	if f.Members > 0 && unowned == t.unowned && now.Sub(t.claimed) < briefClaim {
		t.since[TroubleOwnerless] = t.unownedSince
	}
	t.unowned = unowned
	t.claimed = time.Time{}
}

// interrupt restarts the wait of the symptoms that are not among the troubles yet.
func (t *troubles) interrupt(troubles []Trouble) {
	maps.DeleteFunc(t.since, func(kind TroubleKind, _ time.Time) bool {
		return !slices.ContainsFunc(troubles, func(t Trouble) bool { return t.Kind == kind })
	})
}

func (t *troubles) step(now time.Time, f *Facts, symptoms []symptom) []Trouble {
	if f.Members > 0 {
		t.active = now
	} else if f.LastMove != nil && f.LastMove.Time.After(t.active) {
		t.active = f.LastMove.Time
	}
	active := t.active
	if f.byJob && f.LastCommit.After(active) {
		active = *f.LastCommit
	}
	if t.waited && len(f.WaitsFor) == 0 { // a daemon that has returned needs a moment
		delete(t.since, TroubleUnknown)
	}
	t.waited = len(f.WaitsFor) > 0
	t.bridgeBriefClaims(now, f)
	found := []Trouble{}
	var explained []string // the kinds that the troubles in found cause
	for i := range symptoms {
		s := &symptoms[i]
		what, why := s.find(f)
		abandoned := s.row.WhileActive && now.Sub(active) > abandonedAfter
		readElsewhere := s.row.OfProgress && f.Description.readInZooKeeper()
		if what == "" || abandoned || readElsewhere {
			delete(t.since, s.kind)
			continue
		}
		if t.since == nil {
			t.since = map[TroubleKind]time.Time{}
		}
		since := cmp.Or(t.since[s.kind], now)
		if !t.seen && s.began != nil { // a daemon's restart does not begin the delay anew
			since = lag.Earlier(s.began(f), since)
		}
		t.since[s.kind] = since
		notDue := s.due != nil && now.Before(s.due(f))
		if now.Sub(since) < s.row.Delay || notDue || slices.Contains(explained, s.row.Kind) {
			continue
		}
		trouble := Trouble{Kind: s.kind, What: what, Why: why, Since: since}
		if s.complete != nil {
			s.complete(&trouble, f, active)
		}
		found = append(found, trouble)
		explained = append(explained, s.row.Explains...)
	}
	t.seen = true
	return found
}

func sinceActive(t *Trouble, _ *Facts, active time.Time) { t.Since = active }

func sinceTransaction(t *Trouble, f *Facts, _ time.Time) { t.Since = f.longestWait().Since }

func completeFailingWork(t *Trouble, f *Facts, _ time.Time) { t.Record = f.Description.failedRecord() }

func findFailingWork(f *Facts) (what, why string) {
	if f.Description.failing == "" {
		return "", ""
	}
	why = f.Description.failing
	if at := f.Description.failedRecord(); at != nil && at.Batch != nil {
		why += wholeBatch
	}
	return "has work that keeps failing", why
}

func findRestless(f *Facts) (what, why string) {
	if f.restless == "" {
		return "", ""
	}
	return "keeps rebalancing", f.restless
}

// latestStalls returns the Stalls, or between two owners those of the last.
func (f *Facts) latestStalls() []Stall {
	if len(f.Stalls) > 0 {
		return f.Stalls
	}
	return stallsOf(f.silence.Stalls)
}

func findStalled(f *Facts) (what, why string) {
	switch {
	case f.Kind == KindShare && len(f.latestStalls()) > 0:
		_, partitions, lag := sumStalls(f.latestStalls())
		return "is stalled", "no member acknowledges a record of " + partitions + "; " + lag
	case len(f.latestStalls()) > 0: // with only Stalls, a crash loop would look healthy between its owners
		why = stallsText(f.latestStalls())
		likeliest, ambiguous := f.likeliestStall()
		if likeliest.Batch != nil {
			why += wholeBatch
		}
		if ambiguous {
			why += keys.CulpritUnknown
		}
		return "is stalled", why
	}
	return "", ""
}

func completeStalled(t *Trouble, f *Facts, _ time.Time) {
	stalls := f.latestStalls()
	t.Since = slices.MinFunc(stalls, func(a, b Stall) int { return a.Since.Compare(b.Since) }).Since
	if f.Kind == KindShare {
		t.Record = new(stalls[0].Record())
	}
}

// sumStalls names the members and partitions of the stalls, and their lag.
func sumStalls(stalls []Stall) (who, where, howMuch string) {
	var members, partitions []string
	var lag int64
	for _, s := range stalls {
		members, partitions, lag = append(members, s.Member), append(partitions, safetext.Partition(s.Topic, s.Partition)), lag+s.Lag
	}
	slices.Sort(members)
	return kafkagroup.Names(slices.Compact(members)), kafkagroup.Names(partitions), lagText(lag)
}

func stallsText(stalls []Stall) string {
	members, partitions, lag := sumStalls(stalls)
	format := "no commit from %s for %s; %s"
	if !slices.ContainsFunc(stalls, func(s Stall) bool { return !s.NeverCommitted }) {
		format = "%s never committed %s; %s or more"
	}
	return fmt.Sprintf(format, members, partitions, lag)
}

func findUnknown(f *Facts) (what, why string) {
	const noCoordinator = "cannot be described by its coordinator"
	switch d := f.Description; {
	case d.kafkaTrouble != "" && f.Members > 0 && f.LagPartial:
		return "reads from Kafka, which no daemon reaches", d.kafkaTrouble
	case len(f.WaitsFor) > 0 && (f.Members > 0 || f.State == StateUnknown):
		return "waits for " + kafkagroup.Names(f.WaitsFor), "muster status says what is wrong there"
	case d.coordinatorError() != nil:
		return noCoordinator, *d.coordinatorError()
	case d.Kind == KindMixed && d.TopicError != nil:
		return noCoordinator, *d.TopicError
	case f.Members == 0 || !f.LagPartial:
		return "", ""
	case slices.ContainsFunc(d.Partitions, func(r Row) bool { return r.OffsetUnknown }):
		return noCoordinator, *d.TopicError
	}
	if names := rowNames(f, func(r *Row) bool { return r.endUnknown && r.inKafka && !r.Unsubscribed }); names != "" {
		return "has a lag that is unknown", "Kafka has not told the end of " + names
	}
	if names := rowNames(f, func(r *Row) bool { return r.endUnknown && !r.Unsubscribed }); names != "" {
		return "reads from a daemon that does not answer", "the end of " + names + " is unknown"
	}
	return "", ""
}

// findState explains a state by the group's own reason, or else by its first partition with
// that standing.
func findState(state State, standing Standing, what string) func(*Facts) (string, string) {
	return func(f *Facts) (string, string) {
		switch d := f.Description; {
		case f.State != state:
			return "", ""
		case d.Refusal != nil:
			return what, *d.Refusal
		case state == StateMoving && d.rebalance() != nil:
			return what, *d.rebalance()
		}
		var why *string
		names := rowNames(f, func(r *Row) bool {
			if r.Standing == standing {
				why = cmp.Or(why, r.Why)
			}
			return r.Standing == standing
		})
		if why == nil {
			return what, names
		}
		return what, names + ": " + *why
	}
}

// findOwnerless leaves out members that wait for Kafka's own clients, because findKafka names that cause.
func findOwnerless(f *Facts) (what, why string) {
	if k := f.Description.InKafka; k != nil && k.conflict == kafkagroup.Taken {
		return "", ""
	}
	return findState(StateOwnerless, StandingOwnerless, "has partitions without an owner")(f)
}

func findNoMembers(f *Facts) (what, why string) {
	what = "has lag but no members"
	if f.Description.AtKafka() {
		what = "has lag, and its clients at Kafka do not commit"
	}
	if f.State == StateEmpty && len(f.silence.Deserted) > 0 {
		return what, stallsText(stallsOf(f.silence.Deserted))
	}
	// Clients that choose their own partitions commit without being members.
	if f.State != StateEmpty || f.Trend != TrendStandingStill || *f.Lag == 0 || f.byJob && f.longestWait() != nil {
		return "", ""
	}
	why = lagText(*f.Lag)
	if f.Description.AtKafka() {
		return what, why
	}
	if f.byJob {
		why += "; its consumers have stopped committing"
	} else if f.LastMove != nil {
		why += "; last move: " + f.LastMove.Cause
	}
	return what, why
}

// collapsed reports whether the group's last member has lost its session instead of leaving. Its
// members may be alive, and kept out by an overloaded etcd.
func (f *Facts) collapsed() bool {
	return f.State == StateEmpty && !f.byJob && f.LastMove != nil && f.LastMove.death
}

// findCollapse does not wait for lag, which a group without offsets never has.
func findCollapse(f *Facts) (what, why string) {
	if !f.collapsed() {
		return "", ""
	}
	return "has lost all its members", "last move: " + f.LastMove.Cause
}

func findPastEnd(f *Facts) (what, why string) {
	names := rowNames(f, func(r *Row) bool { return r.Lag != nil && *r.Lag < 0 && !r.Unsubscribed })
	if names == "" {
		return "", ""
	}
	return "has an offset past the end of the log", names + ": the log has lost records, or the offset is from another log"
}

func findMissingTopic(f *Facts) (what, why string) {
	if len(f.Description.Waiting) == 0 {
		return "", ""
	}
	if f.Description.denied {
		return "lacks a permission in Kafka", kafkagroup.Names(f.Description.Waiting)
	}
	return "waits for a topic that does not exist", kafkagroup.Names(f.Description.Waiting)
}

func findTooCostly(f *Facts) (what, why string) {
	if f.Description.TooCostly == nil {
		return "", ""
	}
	what, why, _ = strings.Cut(*f.Description.TooCostly, ": ")
	return "is " + what, why
}

// lagText separates the thousands of a lag, which is not negative.
func lagText(lag int64) string {
	digits := fmt.Sprint(lag)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return "lag " + digits
}

// rowNames names the first few partitions that match, and counts the others.
func rowNames(f *Facts, match func(*Row) bool) string {
	var names []string
	for i := range f.Description.Partitions {
		if r := &f.Description.Partitions[i]; match(r) {
			names = append(names, safetext.Partition(r.Topic, r.Partition))
		}
	}
	return kafkagroup.Names(names)
}

// worstFirst sorts groups by their gravest trouble, and the others by their trend. Lag
// orders only those that are behind, so that healthy groups keep their places.
func worstFirst(list []*Facts, symptoms []symptom) {
	rank := func(f *Facts) (class int, lag int64) {
		if f.Lag != nil {
			lag = *f.Lag
		}
		n, own := len(symptoms), slices.IndexFunc(f.Troubles, f.isOwn)
		switch {
		case own >= 0:
			return slices.IndexFunc(symptoms, func(s symptom) bool { return s.kind == f.Troubles[own].Kind }), lag
		case f.State == StateUnknown || len(f.Troubles) > 0:
			return n + 2, 0
		case f.Trend == TrendStandingStill && f.Members > 0:
			return n, lag
		case f.Trend == TrendFallingBehind:
			return n + 1, lag
		case f.Trend == TrendCatchingUp, f.Trend == "" && lag > 0 && f.Members > 0:
			return n + 3, lag
		case f.Members > 0:
			return n + 4, 0
		case f.Trend == TrendKeepingUp:
			return n + 5, 0
		}
		return n + 5, lag
	}
	slices.SortFunc(list, func(a, b *Facts) int {
		classA, lagA := rank(a)
		classB, lagB := rank(b)
		return cmp.Or(cmp.Compare(classA, classB), cmp.Compare(lagB, lagA), strings.Compare(a.Group, b.Group))
	})
}
