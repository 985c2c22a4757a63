package survey

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
)

// This file has the cases of groups that have not run since their take, or that an operator has deleted.

const ignore, resetToStart = "muster cutover ignore g", "muster offsets reset --topic t:0 --to-earliest --execute g"

func startedTake(w *world) { w.estate.Moves["g"][0].Started = true }

func outsideLogAtTake(w *world) {
	w.estate.Moves["g"][0].Findings = findings(cutover.OutsideLog)
	copies(func(c *cutover.Copies) { c.Topics = map[string]cutover.KnownTopic{"t": {Partitions: 1}} })(w)
}

// resumedOutsideLog is the copier's record of an offset that has moved from outside the log, with or without members.
func resumedOutsideLog(started bool) fact {
	return all(noDoubt, copies(func(c *cutover.Copies) {
		h := cutover.Handover{Time: time.Unix(1, 0), Revision: 9, From: cutover.Muster, To: cutover.Muster, Started: started}
		h.Findings = findings(cutover.OutsideLog)
		c.Moves = append(c.Moves, h)
	}))
}

var (
	// deadGroup has had an offset outside the log since before its take, at which it had no consumers.
	deadGroup = all(taken, idleTake, outsideLogAtTake, doubt(cutover.OutsideLog))
	// offsetsDeleted and groupDeleted are what "muster offsets delete" and "muster groups delete" leave of a taken group.
	offsetsDeleted = all(brokerInZooKeeper, func(w *world) { clear(w.muster) }, copies(func(c *cutover.Copies) { c.Topics = nil }))
	groupDeleted   = all(offsetsDeleted, func(w *world) { clear(w.estate.Moves) })
)

func TestATakeWithoutConsumersLosesNothing(t *testing.T) {
	const outside = "has offsets that have left"
	pastEndAtTake := func(w *world) { w.estate.Moves["g"][0].Ranges[0].PastEnd = true }
	manyAtTake := func(w *world) { w.estate.Moves["g"][0].Causes[cutover.OutsideLog] += 5 }
	furtherPartition := copies(func(c *cutover.Copies) {
		c.Doubts.Add(cutover.Range{Topic: "t", Partition: 1, From: 50, Cause: cutover.OutsideLog})
	})
	both := OutsideLog + " " + Skipped
	checkVerdicts(t, []verdict{
		{name: "before the log", given: deadGroup, at: AtMuster, kinds: OutsideLog, says: ignore, next: resetToStart, needs: outside, idle: true, moves: "intact unknown?"},
		{name: "past the log", given: all(deadGroup, pastEndAtTake, pastEnd), at: AtMuster, kinds: OutsideLog, next: resetToStart, needs: outside, idle: true, moves: "intact unknown?"},
		{name: "many partitions", given: all(deadGroup, manyAtTake, unlisted(cutover.OutsideLog, ofDoubts)), at: AtMuster, kinds: OutsideLog,
			next: "muster offsets reset --shift-by 0 --clamp --execute g", needs: outside, idle: true, moves: "intact unknown?"},
		{name: "consumers waited for the take", given: all(taken, startedTake, outsideLogAtTake, doubt(cutover.OutsideLog)), at: AtMuster, kinds: both,
			next: resetToStart, needs: outside, idle: true, moves: "gap! gap?!"},
		{name: "consumers were in ZooKeeper", given: all(taken, outsideLogAtTake, doubt(cutover.OutsideLog)), at: AtMuster, kinds: both,
			next: resetToStart, needs: outside, idle: true, moves: "gap! gap?!"},
		{name: "a larger offset", given: all(taken, idleTake, func(w *world) { w.estate.Moves["g"][0].Findings = findings(cutover.Larger) }),
			at: AtMuster, kinds: Skipped, next: migrate, idle: true, moves: "gap!"},
		{name: "overtaken after the take", given: all(taken, idleTake, doubt(cutover.OutsideLog)), at: AtMuster, kinds: OutsideLog,
			next: resetToStart, needs: outside, idle: true, moves: "intact gap?!"},
		{name: "a further partition is overtaken", given: all(deadGroup, furtherPartition), at: AtMuster, kinds: OutsideLog,
			next: "muster offsets reset --topic t:0,1 --to-earliest --execute g", needs: outside, idle: true, moves: "intact gap?!"},
		{name: "a consumer stalls", given: all(deadGroup, member("")), at: AtMuster, kinds: OutsideLog, next: "stop all, then " + resetToStart, needs: consumers, moves: "intact gap?!"},
		{name: "a later start", given: all(deadGroup, resumedOutsideLog(true)), at: AtMuster, kinds: Skipped, next: migrate, idle: true, moves: "intact gap!"},
		{name: "a later commit without members", given: all(deadGroup, resumedOutsideLog(false)), at: AtMuster, kinds: Skipped, next: migrate, idle: true, moves: "intact gap!"},
		{name: "a start whose first offset the copier has missed", given: all(deadGroup, noDoubt, movedToKafka(cutover.Unseen)), at: AtKafka, kinds: Skipped,
			next: verify, idle: true, moves: "gap! unknown"},
		{name: "a start that the copier has missed", given: all(deadGroup, noDoubt), at: AtMuster, kinds: Skipped, next: migrate, idle: true, moves: "gap!"},
	})
}

func TestOnlyADeletedGroupHasNoStaleNode(t *testing.T) {
	topicDeleted := copies(func(c *cutover.Copies) { c.Topics = map[string]cutover.KnownTopic{"t": {Deleted: true}} })
	checkVerdicts(t, []verdict{
		{name: "groups delete", given: all(taken, groupDeleted), at: AtMuster, idle: true},
		{name: "before the copier has seen it", given: all(deadGroup, groupDeleted), at: AtMuster, idle: true},
		{name: "after a reset", given: all(deadGroup, resumedOutsideLog(false), groupDeleted), at: AtMuster, idle: true},
		{name: "after a consumer's loss", given: all(deadGroup, resumedOutsideLog(true), groupDeleted), at: AtMuster, kinds: Skipped, idle: true, moves: "gap!"},
		{name: "offsets delete", given: all(deadGroup, offsetsDeleted, noDoubt), at: AtMuster, kinds: StaleNode, says: ignore, idle: true, moves: "intact"},
		{name: "a deleted topic after an unrecorded take", given: all(taken, groupDeleted, topicDeleted), at: AtMuster, kinds: StaleNode, idle: true, moves: "unknown"},
	})
	if g := newWorld(taken, groupDeleted, oldConsumer("", "t")).standingOf("g").judge(); !g.Has(StaleNode) {
		t.Errorf("a consumer waits in ZooKeeper, and the obstacles are %v", g.BlockedBy)
	}
	r, err := newWorld(deadGroup, groupDeleted).result(Options{})
	if err != nil {
		t.Fatal(err)
	}
	if e := r.ending(); len(e.Reasons) > 0 || strings.Contains(strings.Join(e.Unseen, "\n"), "group g") {
		t.Errorf("finish names a deleted group: %q, %q", e.Reasons, e.Unseen)
	}
}

func TestAdviceNamesIgnoreOnlyForAGroupThatMayBeDead(t *testing.T) {
	for name, obstacle := range map[string]fact{
		OutsideLog:     doubt(cutover.OutsideLog),
		NoOffset:       doubt(cutover.NoOffset),
		MissingAtKafka: doubt(cutover.NoCopy),
	} {
		for situation, c := range map[string]struct {
			given fact
			want  bool
		}{
			"has not run":       {idleTake, true},
			"ran at its take":   {startedTake, false},
			"runs":              {all(idleTake, member("")), false},
			"has run at Muster": {all(idleTake, func(w *world) { beganToRead(w.now.Add(time.Second))(w) }), false},
			"has had a reader":  {all(idleTake, reader), false},
			"has run at Kafka":  {all(idleTake, movedToKafka("")), false},
		} {
			g := newWorld(taken, obstacle, c.given).standingOf("g").judge()
			if got := strings.Contains(g.BlockedBy[0].Do, ignore); got != c.want {
				t.Errorf("%s of a group that %s: %s", name, situation, g.BlockedBy[0].Do)
			}
		}
	}
	for given, want := range map[*world]bool{
		newWorld(oldOffset(5)):                       true,
		newWorld(resting, addedPartition(7)):         true,
		newWorld(oldOffset(5), oldConsumer("", "t")): false,
	} {
		g := given.standingOf("g").judge()
		if got := slices.ContainsFunc(g.BlockedBy, func(o Obstacle) bool { return strings.Contains(o.Do, ignore) }); got != want {
			t.Errorf("in ZooKeeper: got %+v, want ignore: %t", g.BlockedBy, want)
		}
	}
}
