package groups

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// A group without members may count as waiting for them between these two times.
const noMembersAfter, abandonedAfter = 30 * time.Second, 24 * time.Hour

// symptom is a condition that becomes a Trouble when it has lasted for grace. find returns
// empty texts unless the group has it.
type symptom struct {
	kind  TroubleKind
	grace time.Duration
	find  func(*Facts) (what, why string)
}

// symptoms returns them all, the gravest first. Every rebalance and every restart of a
// daemon shows some of them for a moment.
func symptoms() []symptom {
	return []symptom{
		{TroubleKafka, 10 * time.Second, findKafka},
		cutoverSymptom(TroubleCutoverBlocked),
		{TroubleCutoverStuck, unexplainedAfter, findUnexplainedWait},
		{TroubleChildrenFailing, 0, findFailingWork},
		{TroubleOrdersUnreadable, 0, findUnreadableOrders},
		{TroubleOrderIgnored, 10 * time.Second, findIgnoredOrders},
		{TroublePausedButOwned, 30 * time.Second, findPausedButOwned},
		{TroublePausedRecordsLost, 0, findPausedRecordsLost},
		{TroubleOnlyDrained, 10 * time.Second, findOnlyDrained},
		shareSymptom(TroubleDeadLettersStuck, 10*time.Second),
		shareSymptom(TroubleWindowFull, 0),
		{TroubleStalled, 0, findStalled},
		{TroubleTransaction, 0, findTransaction},
		{TroubleUnknown, 10 * time.Second, findUnknown},
		{TroubleShared, 10 * time.Second, findState(StateShared, StandingShared, "has partitions with several owners")},
		{TroubleRefused, 0, findState(StateRefused, "", "cannot assign its partitions")},
		{TroubleRebalancing, 30 * time.Second, findRestless},
		{TroubleOwnerless, 10 * time.Second, findState(StateOwnerless, StandingOwnerless, "has partitions without an owner")},
		{TroubleMoving, 30 * time.Second, findState(StateMoving, StandingMoving, "is stuck in a rebalance")},
		cutoverSymptom(TroubleCutoverSplit),
		cutoverSymptom(TroubleCutoverStray),
		shareSymptom(TroubleRecordFailing, 0),
		shareSymptom(TroubleDeadLetters, 0),
		{TroubleNoMembers, noMembersAfter, findNoMembers},
		{TroubleMembersLost, noMembersAfter, findCollapse},
		{TroublePastEnd, 10 * time.Second, findPastEnd},
		{TroubleMissingTopic, 0, findMissingTopic},
		{TroubleFallingBehind, time.Minute, findFallingBehind},
		{TroubleTooCostly, 10 * time.Second, findTooCostly},
	}
}

// explains reports whether one trouble is the cause of another, which is then not reported.
func explains(cause, effect TroubleKind) bool {
	switch cause {
	case TroubleDeadLettersStuck:
		return effect == TroubleWindowFull || effect == TroubleDeadLetters || explains(TroubleWindowFull, effect)
	case TroubleChildrenFailing, TroubleWindowFull:
		return effect == TroubleStalled || effect == TroubleFallingBehind
	case TroubleOrderIgnored:
		return effect == TroublePausedButOwned || effect == TroubleMoving
	case TroublePausedButOwned:
		return effect == TroubleMoving
	case TroubleOnlyDrained:
		return effect == TroubleOwnerless || effect == TroubleFallingBehind
	case TroubleStalled:
		return effect == TroubleNoMembers || effect == TroubleMembersLost || effect == TroubleFallingBehind
	case TroubleNoMembers:
		return effect == TroubleMembersLost
	case TroubleTransaction:
		return effect == TroubleFallingBehind
	case TroubleRebalancing:
		return slices.Contains([]TroubleKind{TroubleOwnerless, TroubleMoving, TroubleNoMembers, TroubleMembersLost, TroubleFallingBehind}, effect)
	}
	return false
}

// troubles remembers since when a group has had each symptom. It is a state machine.
type troubles struct {
	since  map[TroubleKind]time.Time
	active time.Time // when the group last had members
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
	for _, s := range symptoms {
		what, why := s.find(f)
		abandoned := (s.kind == TroubleNoMembers || s.kind == TroubleMembersLost || s.kind == TroubleRecordFailing) && now.Sub(active) > abandonedAfter
		if what == "" || abandoned || f.Description.readInZooKeeper() && judgesProgress(s.kind) {
			delete(t.since, s.kind)
			continue
		}
		if t.since == nil {
			t.since = map[TroubleKind]time.Time{}
		}
		since := cmp.Or(t.since[s.kind], now)
		t.since[s.kind] = since
		if now.Sub(since) < s.grace || slices.ContainsFunc(found, func(t Trouble) bool { return explains(t.Kind, s.kind) }) {
			continue
		}
		switch s.kind {
		case TroubleStalled:
			since = slices.MinFunc(f.latestStalls(), func(a, b Stall) int { return a.Since.Compare(b.Since) }).Since
		case TroubleTransaction:
			since = f.longestWait().Since
		case TroubleNoMembers, TroubleMembersLost:
			since = active
		case TroubleCutoverBlocked, TroubleCutoverSplit, TroubleCutoverStray:
			p := f.cutoverProblem(s.kind)
			if now.Before(p.Due) {
				continue
			}
			since = cmp.Or(p.Since, since)
		}
		trouble := Trouble{Kind: s.kind, What: what, Why: why, Since: since}
		trouble.addRecord(f)
		found = append(found, trouble)
	}
	return found
}

func findFailingWork(f *Facts) (what, why string) {
	if f.Description.failing == "" {
		return "", ""
	}
	return "has work that keeps failing", f.Description.failing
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
	return f.silence.stalls
}

func findStalled(f *Facts) (what, why string) {
	switch {
	case f.Kind == KindShare && len(f.latestStalls()) > 0:
		_, partitions, lag := sumStalls(f.latestStalls())
		return "is stalled", "no member acknowledges a record of " + partitions + "; " + lag
	case len(f.latestStalls()) > 0: // with only Stalls, a crash loop would look healthy between its owners
		why = stallsText(f.latestStalls())
		if _, ambiguous := f.likeliestStall(); ambiguous {
			why += keys.CulpritUnknown
		}
		return "is stalled", why
	}
	return "", ""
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
	const noCoordinator = "has a coordinator that does not answer"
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
		return "reads partitions that Kafka does not serve", "the end of " + names + " is unknown"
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

func findNoMembers(f *Facts) (what, why string) {
	what = "has lag but no members"
	if f.State == StateEmpty && len(f.silence.deserted) > 0 {
		return what, stallsText(f.silence.deserted)
	}
	// Clients that choose their own partitions commit without being members.
	if f.State != StateEmpty || f.Trend != TrendStandingStill || *f.Lag == 0 || f.byJob && f.longestWait() != nil {
		return "", ""
	}
	why = lagText(*f.Lag)
	if f.byJob {
		why += "; a client without membership has stopped committing"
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

func findFallingBehind(f *Facts) (what, why string) {
	if f.Trend != TrendFallingBehind || len(f.Stalls) > 0 {
		return "", ""
	}
	why = "records arrive faster than it commits them"
	overdue := func(r *Row) bool {
		_, found := slices.BinarySearchFunc(f.silence.overdue, r.partition(), registry.ComparePartitions)
		return found
	}
	if names := rowNames(f, overdue); names != "" {
		why = "nobody commits " + names
	}
	return "is falling behind", why + "; " + lagText(*f.Lag)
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
