package copier

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// A fact changes the facts of a group.
type fact func(*facts)

type given []fact

var partition = registry.TopicPartition{Topic: "t"}

// The revisions of a group's life in the registry.
const revKey, revTake, revLater, revNow = 3, 5, 7, 9

// facts returns those of a group that Muster has just taken, and that Kafka does not know. The group
// rests at offset 50 of its only partition, whose log starts at 10 and ends at 100.
func (g given) facts() facts {
	f := facts{
		name:     "g",
		now:      time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC),
		revision: revNow,
		takenAt:  revTake,
		phase:    registry.StorageRegistry,
		idOf:     func(string) string { return "id" },
		rows: []row{{
			TopicPartition: partition,
			key:            registry.KV{CreateRevision: revKey, ModRevision: revKey},
			here:           50,
			log:            bounds{10, 100},
		}},
	}
	for _, change := range g {
		change(&f)
	}
	for _, r := range f.rows {
		if r.key.ModRevision != 0 {
			f.keys = append(f.keys, r.key)
		}
		if r.inKafka != nil {
			f.Offsets = append(f.Offsets, *r.inKafka)
		}
	}
	return f
}

func (g given) plan() plan {
	f := g.facts()
	return f.decide(f.observe())
}

// Facts of the registry.

func committedHere(offset int64) fact {
	return func(f *facts) {
		f.rows[0].here = offset
		f.rows[0].key.ModRevision = revLater
	}
}

func noKey(f *facts) {
	f.rows[0].here = none
	f.rows[0].key = registry.KV{}
}

func emptyKey(f *facts)     { f.rows[0].here = none }
func members(f *facts)      { f.members = true }
func kafkaMembers(f *facts) { f.members, f.kafkaGroup = true, true }
func dual(f *facts)         { f.phase = registry.StorageDual }
func topic(f *facts)        { f.phase = registry.StorageTopic }
func born(f *facts)         { f.born = true }
func unrecorded(f *facts)   { f.born, f.takenAt = true, 0 }
func ignored(f *facts)      { f.ignored = true }
func owned(f *facts)        { f.members, f.rows[0].owned = true, true }
func unserved(f *facts)     { f.unserved = true }

// Facts of Kafka.

func inKafka(o holds.Offset) fact {
	o.TopicPartition = partition
	return func(f *facts) { f.rows[0].inKafka = new(o) }
}

func copyOf(offset int64) fact {
	return inKafka(holds.Offset{Offset: offset, Lasting: true, Copy: true})
}
func lastingAt(offset int64) fact { return inKafka(holds.Offset{Offset: offset, Lasting: true}) }
func ordinary(offset int64) fact  { return inKafka(holds.Offset{Offset: offset, Metadata: "own"}) }
func logOf(start, end int64) fact {
	return func(f *facts) { f.rows[0].log = bounds{start, end} }
}

func noOffset(f *facts)   { f.rows[0].inKafka = nil }
func unknownLog(f *facts) { f.rows[0].log = bounds{none, none} }
func held(f *facts)       { f.Held = true }
func taken(f *facts)      { f.Taken = true }
func joined(f *facts)     { f.Joined = true }

func takenFor(topics ...string) fact {
	return func(f *facts) { f.Taken, f.Topics = true, topics }
}

func membersOf(topics ...string) fact {
	return func(f *facts) {
		f.members = true
		f.subscribes = func(topic string) bool { return slices.Contains(topics, topic) }
	}
}

// Facts of earlier passes.

// inspected says that an earlier pass has dealt with the key.
func inspected(f *facts) {
	f.before = cutover.Copies{Version: 1, Inspected: true, Revision: revKey, Seen: revKey, Keys: 1, RestingSince: f.now}
}

// seen says that this daemon's last pass saw the facts that precede it in the list.
func seen(f *facts) { f.last = f.sightingOf(f.rows) }

// copied says that this daemon's last pass has left a copy of the key.
func copied(f *facts) {
	inspected(f)
	copyOf(50)(f)
	seen(f)
	f.before.Lasting = true
	f.before.Topics = map[string]cutover.KnownTopic{"t": {ID: "id", Partitions: 1}}
}

// passed says that an earlier pass has stored its state for the facts that precede it in the list.
func passed(f *facts) {
	f.before = given{func(earlier *facts) { *earlier = *f }}.plan().after
}

func recreated(f *facts) { f.idOf = func(string) string { return "new" } }

func forgotten(f *facts)  { f.last = nil }
func wasHeld(f *facts)    { f.last.held = true }
func wasAhead(f *facts)   { f.before.Ahead = true }
func failed(f *facts)     { f.before.Problem = "denied" }
func overtaken(f *facts)  { f.before.Passing = true }
func namesake(f *facts)   { f.before.Namesake = true }
func ran(f *facts)        { f.before.RestingSince = time.Time{} }
func withdrawn(f *facts)  { f.before.Withdrawn = true }
func stillDue(f *facts)   { f.before.Revision = 0 }
func neverKeyed(f *facts) { f.before.Keys = 0 }

func movedOnce(f *facts) {
	f.before.Moves = []cutover.Handover{{From: cutover.Muster, To: cutover.Kafka}}
}

func wasAtKafka(f *facts) {
	movedOnce(f)
	f.before.AtKafka = true
}

func doubted(cause cutover.Cause) fact {
	return func(f *facts) { f.before.Doubts.Add(f.rows[0].span(50, none, cause)) }
}

func unlistedDoubt(f *facts) { f.before.Doubts.Add(cutover.Range{Cause: cutover.NoOffset}) }

func hadNoPartitions(f *facts) { f.before.Topics = map[string]cutover.KnownTopic{"t": {ID: "id"}} }

// outsideFor says that the preceding facts, in which the log has overtaken a running group, have lasted for the duration d.
func outsideFor(d time.Duration) fact {
	return func(f *facts) {
		f.before.RestingSince = time.Time{}
		f.last = nil
		seen(f)
		f.now = f.now.Add(d)
		seen(f)
	}
}

// recordedLoss says that the previous pass has recorded a move with a finding in the partition.
func recordedLoss(from int64, cause cutover.Cause) fact {
	return func(f *facts) {
		var found cutover.Findings
		found.Add(f.rows[0].span(from, none, cause))
		f.before.Moves = append(f.before.Moves, f.handover(cutover.Muster, cutover.Kafka, found))
	}
}

// bypassedUpTo says that the first pass has recorded a run at Kafka before the take, from the offset 50 up to the given one.
func bypassedUpTo(offset int64) fact {
	return func(f *facts) {
		var found cutover.Findings
		found.AddBypassed("t", 0, 50, offset)
		f.before.Moves = []cutover.Handover{f.handover(cutover.ZooKeeper, cutover.Kafka, found)}
	}
}

func outdated(f *facts) { f.before.Outdated = revLater }

// describeWrites words the writes of a plan. "Over" names the offset that a commit expects.
func describeWrites(p plan) string {
	var list []string
	for _, o := range p.commits {
		kind := "commit"
		if o.Copy {
			kind = "copy"
		}
		if !o.Lasting {
			kind = "expiring " + kind
		}
		list = append(list, strings.TrimSpace(fmt.Sprintf("%s %d over %d %s", kind, o.Offset, o.Expected, o.Metadata)))
	}
	for range p.deletes {
		list = append(list, "delete the copy")
	}
	for _, r := range p.rescues {
		list = append(list, fmt.Sprintf("set the key to %d", r.there()))
	}
	for _, r := range p.lowered {
		list = append(list, fmt.Sprintf("lower the key to %d", r.there()))
	}
	return strings.Join(list, "; ")
}

func TestWrites(t *testing.T) {
	for _, c := range []struct {
		name  string
		given given
		want  string
	}{
		{"a taken group gets a copy", nil, "copy 50 over -1"},
		{"a copy that is gone stays away while the group rests", given{inspected}, ""},
		{"a copy that is gone comes back with a member", given{inspected, members}, "copy 50 over -1"},
		{"a copy that is gone comes back with a commit", given{inspected, committedHere(60)}, "copy 60 over -1"},
		{"an equal copy stays", given{copied}, ""},
		{"a copy rises with its key", given{copied, committedHere(60)}, "copy 60 over -1"},
		{"a copy falls with its key", given{copied, committedHere(20)}, "copy 20 over -1"},
		{"a copy follows its key in phase dual", given{copied, dual, committedHere(60)}, "copy 60 over -1"},
		{"nothing is written beside Kafka's clients", given{taken}, ""},
		{"nothing is written for Kafka clients at Muster", given{kafkaMembers}, ""},

		{"a hold in phase dual fills a missing offset", given{dual, held}, "commit 50 over -1"},
		{"phase dual alone fills none", given{dual}, ""},
		{"a hold in phase topic fills none", given{topic, held}, ""},

		{"a larger offset is never lowered", given{ordinary(70)}, ""},
		{"a larger offset is not lowered after a commit", given{inspected, lastingAt(70), committedHere(60)}, ""},
		{"a smaller offset rises after a commit", given{inspected, ordinary(30), committedHere(60)}, "commit 60 over 30"},
		{"a smaller offset rises if the log has dropped it", given{ordinary(5)}, "commit 50 over 5"},
		{"a smaller offset does not rise to a key from before the take", given{ordinary(30)}, "commit 30 over 30 own"},
		{"a smaller offset does not rise to a key that Kafka's clients have outdated", given{inspected, outdated, lastingAt(30), committedHere(60)}, ""},
		{"a smaller offset does not rise in phase dual", given{dual, ordinary(30), committedHere(60)}, ""},

		{"an equal offset is made to last", given{ordinary(50)}, "commit 50 over 50 own"},
		{"an equal offset that lasts stays", given{lastingAt(50)}, ""},
		{"an equal offset stays if its key is not due", given{inspected, ordinary(50)}, ""},
		{"an equal offset stays while the group is at Kafka", given{inspected, stillDue, wasAtKafka, ordinary(50)}, ""},
		{"an equal offset from a held client stays", given{inspected, held, committedHere(60), ordinary(60)}, ""},
		{"an equal offset from a client in phase dual stays", given{inspected, dual, committedHere(60), ordinary(60)}, ""},
		{"an equal offset in phase dual is made to last at the first pass", given{dual, ordinary(50)}, "commit 50 over 50 own"},

		{"an offset without a key is made to last at the first pass", given{noKey, ordinary(30)}, "commit 30 over 30 own"},
		{"an offset without a key is made to last after a return", given{inspected, withdrawn, emptyKey, ordinary(30)}, "commit 30 over 30 own"},
		{"an offset without a key is made to last after a failure", given{inspected, failed, emptyKey, ordinary(30)}, "commit 30 over 30 own"},
		{"an offset without a key is made to last after a race", given{inspected, overtaken, emptyKey, ordinary(30)}, "commit 30 over 30 own"},
		{"an offset without a key stays at later passes", given{inspected, emptyKey, ordinary(30)}, ""},
		{"an offset without a key stays if members have committed it", given{noKey, joined, ordinary(30)}, ""},
		{"an offset without a key stays if it lasts", given{noKey, lastingAt(30)}, ""},
		{"a partition with older records and no offset gets none", given{noKey}, ""},

		{"a group that began at Muster gets a copy", given{unrecorded}, "copy 50 over -1"},
		{"it leaves a namesake's smaller offset", given{inspected, born, ordinary(30), committedHere(60)}, ""},
		{"it leaves a namesake's equal offset", given{unrecorded, ordinary(50)}, ""},
		{"it leaves a namesake's offset without a key", given{unrecorded, emptyKey, ordinary(30)}, ""},
		{"it leaves a namesake's offset that was made to last", given{inspected, born, namesake, lastingAt(30), committedHere(60)}, ""},
		{"it raises its own lasting offset", given{inspected, born, lastingAt(30), committedHere(60)}, "commit 60 over 30"},
		{"an ignored group gets no copy", given{ignored}, ""},
		{"an ignored group's copy still falls with its key", given{copied, ignored, committedHere(20)}, "copy 20 over -1"},

		{"a key follows a rewind at Kafka", given{copied, wasAtKafka, dual, ordinary(30)}, "lower the key to 30"},
		{"a key follows a rewind before the first claim", given{copied, wasAtKafka, dual, members, ordinary(30)}, "lower the key to 30"},
		{"a key follows a rewind while its owner waits", given{copied, wasAtKafka, dual, owned, taken, ordinary(30)}, "lower the key to 30"},
		{"a key follows Kafka's tool", given{copied, dual, ordinary(30)}, "lower the key to 30"},
		{"a key follows a rewind that no daemon saw", given{copied, forgotten, ordinary(30)}, "lower the key to 30"},
		{"a key follows such a rewind in phase dual", given{copied, forgotten, dual, ordinary(30)}, "lower the key to 30"},
		{"a key stays if Kafka's offset was smaller before the daemons stopped", given{copied, dual, ordinary(30), seen, passed, forgotten}, ""},
		{"a key stays if its members ran when the daemons stopped", given{copied, ran, forgotten, dual, ordinary(30)}, ""},
		{"a key follows a rewind after its claim", given{copied, wasAtKafka, dual, owned, ordinary(30)}, "lower the key to 30"},
		{"a key stays if its owner has read all along", given{copied, wasAtKafka, owned, ordinary(30), seen}, "commit 30 over 30 own"},
		{"a key stays while both sides read", given{copied, wasAtKafka, members, taken, ordinary(30)}, ""},
		{"a key stays if it is newer", given{copied, wasAtKafka, dual, ordinary(30), committedHere(60)}, ""},
		{"a key stays if the log has dropped Kafka's offset", given{copied, wasAtKafka, dual, ordinary(5)}, ""},
		{"a rewind beyond the log is not undone", given{copied, wasAtKafka, ordinary(5)}, ""},
		{"a key stays if Kafka has no offset", given{copied, wasAtKafka, dual, noOffset}, ""},
		{"a key stays beside a namesake", given{copied, born, namesake, wasAtKafka, ordinary(30)}, ""},

		{"a deleted key takes its copy along", given{copied, noKey}, "delete the copy"},
		{"a deleted key leaves its copy beside Kafka's clients", given{copied, noKey, taken}, ""},
		{"an empty key keeps its copy", given{copied, emptyKey}, ""},
		{"a key that a restore has lost comes from its copy", given{copied, neverKeyed, noKey}, "set the key to 50"},
		{"a key outside the log comes from its copy", given{copied, copyOf(70), logOf(60, 100)}, "set the key to 70"},
		{"a key outside the log comes from Kafka's clients", given{copied, taken, ordinary(70), logOf(60, 100)}, "set the key to 70"},
		{"a key outside the log comes from Kafka's clients on the way back", given{copied, wasAtKafka, members, ordinary(70), logOf(60, 100)}, "set the key to 70"},
		{"a key outside the log does not come from a namesake", given{ordinary(70), logOf(60, 100)}, ""},
		{"a key outside the log stays in phase dual", given{copied, dual, taken, ordinary(70), logOf(60, 100)}, ""},
		{"a key outside the log stays if Kafka's offset is outside too", given{copied, taken, ordinary(55), logOf(60, 100)}, ""},
	} {
		if got := describeWrites(c.given.plan()); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestRenewalsOfPlainMarks(t *testing.T) {
	plain := func(f *facts) { f.rows[0].inKafka.PlainMark = true }
	busyNeighbour := func(f *facts) {
		p := registry.TopicPartition{Topic: "t", Number: 1}
		f.rows = append(f.rows, row{TopicPartition: p, here: none, inKafka: &holds.Offset{Offset: 20}})
		f.last.rows[p] = sighted{here: none, there: 19}
	}
	const ofCopy, ofLasting = "copy 50 over -1", "commit 50 over 50 bAAAbXVzdGVyOjUw"
	for _, c := range []struct {
		name  string
		given given
		want  string
	}{
		{"a copy stays a copy", given{copied, plain}, ofCopy},
		{"a lasting offset stays one", given{inspected, lastingAt(50), seen, plain}, ofLasting},
		{"a lasting offset does not follow its key", given{inspected, topic, lastingAt(50), seen, plain, committedHere(60)}, ofLasting},
		{"a group rests at Kafka", given{copied, wasAtKafka, plain}, ofCopy},
		{"an encoded mark stays", given{copied}, ""},
		{"a new copy has its own mark", given{copied, plain, committedHere(60)}, ""},
		{"a deleted copy does not come back", given{copied, plain, noKey}, ""},
		{"Kafka's clients are members", given{copied, plain, taken}, ""},
		{"Kafka clients are members at Muster", given{copied, plain, kafkaMembers}, ""},
		{"a client without membership commits", given{copied, plain, busyNeighbour}, ""},
		{"the daemon cannot tell whether one commits", given{copied, plain, forgotten}, ""},
		{"all commits go through the holder", given{copied, plain, busyNeighbour, held}, ofCopy},
	} {
		if got := describeWrites(plan{commits: c.given.plan().renewals}); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestOnlyAdvancesWait(t *testing.T) {
	for _, c := range []struct {
		name  string
		given given
		want  bool
	}{
		{"nothing has changed", given{copied}, true},
		{"the key has advanced", given{copied, committedHere(60)}, true},
		{"the key was set back", given{copied, committedHere(20)}, false},
		{"the copy is missing", given{inspected, committedHere(60)}, false},
		{"the log has dropped the copy", given{copied, members, committedHere(70), logOf(60, 100)}, false},
		{"Kafka's offset would expire", given{inspected, ordinary(50), committedHere(60)}, false},
		{"the key was deleted", given{copied, noKey}, false},
		{"the key has left the log", given{copied, copyOf(70), logOf(60, 100)}, false},
		{"the group has moved", given{copied, taken}, false},
		{"a key was rescued while the group is at Kafka", given{copied, wasAtKafka, wasAhead, ordinary(70), committedHere(60)}, false},
		{"a failure has ended", given{copied, failed}, false},
	} {
		if got := c.given.plan().routine; got != c.want {
			t.Errorf("%s: routine is %v, want %v", c.name, got, c.want)
		}
	}
}

func TestMoves(t *testing.T) {
	const (
		toKafka  = "from muster to kafka, "
		toMuster = "from kafka to muster, "
	)
	for _, c := range []struct {
		name    string
		given   given
		atKafka bool
		want    string
	}{
		// Whether the group has moved.
		{"a group rests", given{copied}, false, ""},
		{"a group rests with more doubts than are listed", given{copied, unlistedDoubt}, false, ""},
		{"a group runs at Muster", given{copied, members, committedHere(60)}, false, ""},
		{"members come at Kafka", given{copied, taken}, true, toKafka + "intact"},
		{"members come at Kafka beside those at Muster", given{copied, members, taken}, true, toKafka + "intact"},
		{"a job has run at Kafka between two passes", given{copied, joined, ordinary(70)}, true, toKafka + "intact"},
		{"a job has run at Kafka since a hold in phase dual", given{copied, wasHeld, joined, dual, ordinary(70)}, true, toKafka + "intact"},
		{"a larger offset follows a hold in phase registry", given{copied, wasHeld, ordinary(70)}, false, ""},
		{"a larger offset follows a hold in phase topic", given{copied, wasHeld, topic, ordinary(70)}, false, ""},
		{"a larger offset comes under a hold", given{copied, held, ordinary(70)}, false, ""},
		{"a larger offset is Muster's own", given{copied, lastingAt(70)}, false, ""},
		{"a larger offset is not new", given{copied, wasAhead, ordinary(70)}, false, ""},
		{"a namesake precedes the first pass", given{ordinary(70)}, false, ""},
		{"a migrated group has left before the first pass", given{dual, ordinary(70)}, true, toKafka + "unknown: t:0 offsets 50 to 69 (unseen)"},
		{"a migrated group is held at the first pass", given{dual, held, ordinary(70)}, false, ""},
		{"a group without offsets hands nothing over", given{noKey, taken}, true, ""},
		{"a group rests at Kafka", given{copied, wasAtKafka, ordinary(70)}, true, ""},
		{"members at Muster wait for those at Kafka", given{copied, wasAtKafka, taken, members}, true, ""},
		{"members come back", given{copied, wasAtKafka, members}, false, toMuster + "intact"},
		{"a hold brings the group back", given{copied, wasAtKafka, held}, false, toMuster + "intact"},
		{"a commit brings the group back", given{copied, wasAtKafka, committedHere(60)}, false, toMuster + "intact"},
		{"the key of a topic that is created again does not", given{copied, wasAtKafka, noOffset, recreated, committedHere(10)}, true, ""},
		{"members start before the copier has seen a rewind", given{copied, forgotten, ordinary(30), members}, false, toMuster + "unknown: t:0 offsets 30 to 49 (unseen)"},
		{"a commit behind Kafka's offset does not", given{copied, wasAtKafka, ordinary(70), committedHere(60)}, true, ""},
		{"a group rests outside the log", given{copied, doubted(cutover.OutsideLog)}, false, ""},
		{"a group starts outside the log", given{copied, doubted(cutover.OutsideLog), members}, false, "after a rest at muster, gap: t:0 from offset 50 (outside-log)"},
		{"a key outside the log is written", given{copied, doubted(cutover.OutsideLog), committedHere(20)}, false, "after a rest at muster, gap: t:0 from offset 50 (outside-log)"},

		{"one offset has left an empty log", given{copied, doubted(cutover.OutsideLog), members, logOf(51, 51)}, false, "after a rest at muster, unknown: t:0 offsets 50 to 50 (one-offset)"},
		{"one offset has left a log with records", given{copied, doubted(cutover.OutsideLog), members, logOf(51, 60)}, false, "after a rest at muster, gap: t:0 from offset 50 (outside-log)"},
		{"a group starts without an offset", given{inspected, noKey, doubted(cutover.NoOffset), members}, false, "after a rest at muster, unknown: t:0 from offset 10 (no-offset)"},
		{"a group runs on without an offset", given{inspected, ran, noKey, doubted(cutover.NoOffset), members}, false, ""},
		{"a partition is reset to its start", given{inspected, doubted(cutover.NoOffset), committedHere(10)}, false, ""},
		{"members at Kafka have preceded the take", given{joined, ordinary(70)}, false, "from zookeeper to kafka, unknown: t:0 offsets 50 to 69 (no-copy)"},
		{"a client commits without ever joining", given{copied, ordinary(70)}, true, toKafka + "unknown: t:0 offsets 50 to 69 (no-member)"},
		{"a job commits to a partition without an offset", given{inspected, noKey, doubted(cutover.NoOffset), seen, joined, ordinary(70)}, true, toKafka + "unknown: t:0 offsets 10 to 69 (no-offset)"},
		{"a job commits to a new partition while no daemon runs", given{inspected, noKey, taken, ordinary(70), hadNoPartitions}, true, toKafka + "unknown: t:0 offsets 10 to 69 (no-offset)"},
		{"members start at Kafka after its offset has expired", given{inspected, wasAtKafka, doubted(cutover.NoCopy), taken}, true, "after a rest at kafka, unknown: t:0 from offset 50 (no-copy)"},
		{"a job has run at Kafka after its offset has expired", given{inspected, wasAtKafka, doubted(cutover.NoCopy), ordinary(90)}, true, "after a rest at kafka, unknown: t:0 from offset 50 (no-copy)"},
		{"a recommit restores an expired offset", given{inspected, wasAtKafka, doubted(cutover.NoCopy), lastingAt(50), taken}, true, ""},
		{"members start just after the log has overtaken them", given{copied, members, logOf(60, 100)}, false, "after a rest at muster, gap: t:0 from offset 50 (outside-log)"},
		{"members start at Kafka just after a deletion", given{copied, wasAtKafka, noOffset, taken}, true, "after a rest at kafka, unknown: t:0 from offset 50 (no-copy)"},
		{"a partition shows just after a start", given{inspected, noKey, members, seen, ran, hadNoPartitions}, false, "after a rest at muster, unknown: t:0 from offset 10 (no-offset)"},
		{"a partition is added long after a start", given{inspected, ran, noKey, members, seen, hadNoPartitions}, false, ""},
		{"a job has met a new partition at Kafka while no daemon ran", given{inspected, wasAtKafka, noKey, ordinary(70), hadNoPartitions}, true, "after a rest at kafka, unknown: t:0 from offset 10 (no-offset)"},
		{"the loss of an arrival is not recorded again", given{inspected, noKey, taken, seen, ran, wasAtKafka, hadNoPartitions, recordedLoss(10, cutover.NoOffset)}, true, ""},
		{"the loss of a return to ZooKeeper is not recorded again", given{inspected, withdrawn, doubted(cutover.NoOffset), committedHere(70)}, false, ""},
		{"a take is no return from Kafka", given{copied, wasAtKafka, withdrawn, forgotten, ordinary(55), committedHere(60)}, false, ""},
		{"a running group stays outside the log", given{copied, ran, members, logOf(60, 100), doubted(cutover.OutsideLog)}, false, ""},
		{"a running group jumps after a long stall", given{copied, ran, members, logOf(60, 100), doubted(cutover.OutsideLog), committedHere(100)}, false,
			"while it ran at muster, gap: t:0 offsets 50 to 59 or beyond (outside-log)"},
		{"a group at Kafka jumps after a long stall", given{copied, ran, wasAtKafka, taken, logOf(60, 100), doubted(cutover.OutsideLog), ordinary(100)}, true,
			"while it ran at kafka, gap: t:0 offsets 50 to 59 or beyond (outside-log)"},
		{"a running group commits soon after the log has overtaken it", given{copied, members, logOf(60, 100), outsideFor(time.Second), committedHere(100)}, false,
			"while it ran at muster, unknown: t:0 offsets 50 to 59 or beyond (overtaken)"},
		{"a group that is always overtaken has one such move", given{copied, members, logOf(60, 100), recordedLoss(30, cutover.Overtaken), outsideFor(time.Second), committedHere(100)}, false, ""},
		{"the jump after a start outside the log is on record", given{copied, members, logOf(60, 100), recordedLoss(50, cutover.OutsideLog), outsideFor(time.Second), committedHere(100)}, false, ""},
		{"the log drops what a running group has committed", given{copied, ran, members, seen, logOf(60, 100), committedHere(70)}, false, ""},
		{"clients at Kafka read other topics", given{takenFor("u")}, false, ""},
		{"clients at Kafka read this topic too", given{copied, takenFor("t", "u")}, true, toKafka + "intact"},
		{"clients at Kafka precede the first pass", given{taken, joined, ordinary(70)}, true, toKafka + "unknown: t:0 offsets 50 to 69 (no-copy)"},

		// What Kafka's clients may have skipped, if they have not committed yet.
		{"arrival without a copy", given{taken}, true, toKafka + "unknown: t:0 from offset 50 (no-copy)"},
		{"arrival without a copy at the log's end", given{taken, logOf(10, 50)}, true, toKafka + "intact"},
		{"arrival without any offset", given{inspected, noKey, taken}, true, toKafka + "unknown: t:0 from offset 10 (no-offset)"},
		{"arrival without any offset at an empty log", given{inspected, noKey, taken, logOf(10, 10)}, true, toKafka + "intact"},
		{"arrival at an unknown log", given{copied, taken, unknownLog}, true, toKafka + "unknown: t:0 from offset 50 (unseen)"},
		{"arrival outside the log", given{copied, taken, logOf(60, 100)}, true, toKafka + "gap: t:0 offsets 50 to 59 or beyond (outside-log)"},
		{"arrival at a smaller offset", given{copied, taken, committedHere(60)}, true, toKafka + "intact"},
		{"arrival at a larger copy", given{copied, taken, committedHere(20)}, true, toKafka + "gap: t:0 offsets 20 to 49 (larger-offset)"},
		{"second arrival at a larger copy", given{copied, movedOnce, taken, committedHere(20)}, true, toKafka + "gap: t:0 offsets 20 to 49 (larger-offset)"},
		{"second arrival at the offset of the first stay", given{inspected, movedOnce, ordinary(70), seen, taken}, true, toKafka + "intact"},
		{"arrival at a larger offset in phase topic", given{inspected, topic, lastingAt(70), taken}, true, toKafka + "intact"},
		{"arrival at an offset that only Kafka has", given{inspected, noKey, lastingAt(70), taken}, true, toKafka + "intact"},
		{"arrival at a larger offset after a hold", given{inspected, lastingAt(70), seen, wasHeld, taken}, true, toKafka + "unknown: t:0 offsets 50 to 69 (unseen)"},
		{"arrival at a namesake's offset", given{inspected, ordinary(70), seen, taken}, true, toKafka + "gap: t:0 offsets 50 to 69 (larger-offset)"},

		// What they may have skipped, if they have committed since.
		{"commits follow a copy that another daemon saw", given{copied, forgotten, ordinary(70)}, true, toKafka + "unknown: t:0 offsets 50 to 69 (unseen)"},
		{"commits follow a failure", given{inspected, failed, ordinary(70)}, true, toKafka + "unknown: t:0 offsets 50 to 69 (no-copy)"},
		{"commits follow a failure in phase dual", given{inspected, dual, failed, ordinary(70)}, true, toKafka + "unknown: t:0 offsets 50 to 69 (unseen)"},
		{"commits follow a doubt", given{inspected, doubted(cutover.NoCopy), ordinary(70)}, true, toKafka + "unknown: t:0 offsets 50 to 69 (no-copy)"},
		{"commits follow a missing copy", given{inspected, seen, ordinary(70)}, true, toKafka + "unknown: t:0 offsets 50 to 69 (no-copy)"},
		{"commits follow a copy that has left the log", given{copied, ordinary(70), logOf(60, 100)}, true, toKafka + "unknown: t:0 offsets 50 to 69 (unseen)"},
		{"commits follow an offset that may have expired", given{inspected, ordinary(40), seen, ordinary(70)}, true, toKafka + "unknown: t:0 offsets 40 to 69 (unseen)"},
		{"commits follow an offset that was held", given{inspected, dual, ordinary(50), seen, wasHeld, joined, ordinary(70)}, true, toKafka + "intact"},
		{"commits follow a namesake's offset", given{inspected, doubted(cutover.Larger), ordinary(60), seen, taken, ordinary(70)}, true, toKafka + "gap: t:0 offsets 50 to 59 (larger-offset)"},

		// What consumers at Muster may have skipped.
		{"return after a rewind", given{copied, wasAtKafka, dual, members, ordinary(30)}, false, toMuster + "intact"},
		{"a claim precedes the lower key", given{copied, wasAtKafka, dual, owned, ordinary(30)}, false, toMuster + "unknown: t:0 offsets 30 to 49 (unseen)"},
		{"return after a rewind beyond the log", given{copied, wasAtKafka, dual, members, ordinary(5)}, false, toMuster + "gap: t:0 offsets 5 to 49 (larger-offset)"},
		{"return after what may be a namesake", given{copied, born, namesake, wasAtKafka, members, ordinary(30)}, false, toMuster + "gap: t:0 offsets 30 to 49 (larger-offset)"},
		{"return of members that have read all along", given{copied, wasAtKafka, owned, ordinary(30), seen}, false, toMuster + "intact"},
		{"return that no daemon saw", given{copied, wasAtKafka, forgotten, members}, false, toMuster + "unknown: t:0 from offset 0 (unseen)"},
		{"return outside the log", given{inspected, wasAtKafka, ordinary(70), seen, members, logOf(60, 100)}, false, toMuster + "unknown: t:0 from offset 70 (unseen)"},
		{"return at Kafka's offset in phase dual", given{inspected, wasAtKafka, dual, ordinary(70), seen, members, logOf(60, 100)}, false, toMuster + "intact"},
		{"return at the key in phase dual", given{inspected, wasAtKafka, dual, seen, members}, false, toMuster + "intact"},
		{"return without any offset", given{inspected, wasAtKafka, noKey, seen, members}, false, toMuster + "unknown: t:0 from offset 10 (no-offset)"},
		{"members return to an offset that only Kafka has", given{inspected, wasAtKafka, noKey, ordinary(70), seen, members}, false, toMuster + "intact"},
		{"members return to such an offset outside the log", given{inspected, wasAtKafka, noKey, ordinary(5), seen, members}, false, toMuster + "unknown: t:0 from offset 5 (unseen)"},
		{"a reader that never registers gets no offset from Kafka", given{inspected, wasAtKafka, noKey, ordinary(70), seen, committedHere(90)}, false,
			toMuster + "unknown: t:0 from offset 10 (no-offset)"},
		{"return without any offset at an empty log", given{inspected, wasAtKafka, noKey, seen, members, logOf(10, 10)}, false, toMuster + "intact"},
	} {
		after := c.given.plan().after
		var moves []string
		for _, h := range after.Moves[len(c.given.facts().before.Moves):] {
			moves = append(moves, h.Summary())
		}
		if got := strings.Join(moves, "; "); got != c.want || after.AtKafka != c.atKafka {
			t.Errorf("%s: got %q and AtKafka %v, want %q and %v", c.name, got, after.AtKafka, c.want, c.atKafka)
		}
	}
}

func TestDoubts(t *testing.T) {
	const (
		missing    = "t:0 from offset 50 (no-copy)"
		larger     = "t:0 offsets 50 to 69 (larger-offset)"
		offsetless = "t:0 from offset 0 (no-offset)"
		outside    = "t:0 from offset 50 (outside-log)"
	)
	for _, c := range []struct {
		name  string
		given given
		// The copier stores the first if its writes fail, and the second if they succeed.
		unwritten, written string
	}{
		{"a copy is there", given{copied}, "", ""},
		{"a copy is due", nil, missing, ""},
		{"a copy is gone", given{copied, noOffset}, missing, missing},
		{"neither side has an offset", given{noKey}, offsetless, offsetless},
		{"neither side has an offset of an empty log", given{noKey, logOf(10, 10)}, "", ""},
		{"neither side has an offset since the group is at Kafka", given{inspected, wasAtKafka, noKey}, offsetless, offsetless},
		{"an operator has deleted a stopped group's offsets", given{copied, noKey}, "", ""},
		{"an operator has deleted a running group's offsets", given{copied, noKey, members}, "", offsetless},
		{"Kafka's clients read other topics", given{takenFor("u")}, missing, missing},
		{"Kafka's clients have come already", given{taken}, "", ""},
		{"a namesake is ahead", given{ordinary(70)}, larger, larger},
		{"a copy is ahead", given{copied, committedHere(20)}, "", ""},
		{"a migrated group is ahead", given{dual, lastingAt(70)}, "", ""},
		{"a held group is ahead", given{held, ordinary(70)}, "", ""},
		{"a group is ahead since its stay at Kafka", given{inspected, movedOnce, wasAhead, ordinary(70)}, "", ""},
		{"the log has overtaken a resting group", given{copied, logOf(60, 100)}, outside, outside},
		{"the log has overtaken the copy of a reset group", given{copied, committedHere(70), logOf(60, 100)}, outside, ""},
		{"the log has overtaken a running group", given{copied, members, logOf(60, 100)}, "", ""},
		{"a running group may not have committed yet", given{copied, members, logOf(60, 100), outsideFor(time.Minute)}, "", ""},
		{"a running group stays outside the log", given{copied, members, logOf(60, 100), outsideFor(70 * time.Second)}, outside, outside},
		{"a running group stays outside the log at Kafka", given{copied, wasAtKafka, taken, logOf(60, 100), outsideFor(70 * time.Second)}, outside, outside},
		{"another daemon has seen it stay outside", given{copied, ran, forgotten, members, logOf(60, 100), doubted(cutover.OutsideLog)}, outside, outside},
		{"a running group commits to Kafka alone", given{copied, members, held, ordinary(70), logOf(60, 100), outsideFor(70 * time.Second)}, "", ""},
		{"a running group waits before the end of a transaction", given{copied, members, logOf(51, 51), outsideFor(70 * time.Second)}, "", ""},
		{"the log has overtaken a held group", given{copied, held, logOf(60, 100)}, "", ""},
		{"the log has overtaken a group at Kafka", given{copied, wasAtKafka, logOf(60, 100)}, outside, outside},
	} {
		unwritten, written := c.given.facts().observe().Doubts.Text(1), c.given.plan().after.Doubts.Text(1)
		if unwritten != c.unwritten || written != c.written {
			t.Errorf("%s: got %q and then %q, want %q and then %q", c.name, unwritten, written, c.unwritten, c.written)
		}
	}
}

func TestStoredState(t *testing.T) {
	type state = cutover.Copies
	for _, c := range []struct {
		name  string
		given given
		want  state
	}{
		{"the first copy", nil, state{Revision: revKey, Seen: revKey, Keys: 1}},
		{"a later copy", given{copied, committedHere(60)}, state{Revision: revLater, Seen: revLater, Keys: 1}},
		{"a copy ends a failure and a withdrawal", given{inspected, stillDue, failed, overtaken, withdrawn}, state{Revision: revKey, Seen: revKey, Keys: 1}},
		{"a key stays due while its topic is not served", given{unserved}, state{Seen: revKey, Keys: 1}},
		{"a key stays due behind a namesake", given{ordinary(70)}, state{Seen: revKey, Keys: 1, Ahead: true}},
		{"a key is not due behind a migrated group", given{dual, lastingAt(70)}, state{Revision: revKey, Seen: revKey, Keys: 1}},
		{"a key is not due behind a group at Kafka", given{copied, stillDue, ordinary(70)}, state{Revision: revKey, Seen: revKey, Keys: 1, Ahead: true, AtKafka: true}},
		{"Kafka's clients outdate the keys", given{copied, taken, committedHere(60)}, state{Revision: revKey, Seen: revLater, Keys: 1, Outdated: revLater, AtKafka: true}},
		{"a return makes all keys due", given{copied, wasAtKafka, kafkaMembers}, state{Seen: revKey, Keys: 1}},
		{"a deletion is carried out", given{copied, noKey}, state{Revision: revKey, Seen: revKey}},
		{"a deletion is remembered", given{copied, noKey, kafkaMembers}, state{Revision: revKey, Seen: revKey, Deleted: true}},
	} {
		got := c.given.plan().after
		got.Moves, got.Doubts = nil, cutover.Findings{}                     // they have their own tables
		got.Lasting, got.RestingSince, got.Topics = false, time.Time{}, nil // likewise
		c.want.Version, c.want.Inspected = 1, true
		if !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s:\n got %+v\nwant %+v", c.name, got, c.want)
		}
	}
}

func TestUsage(t *testing.T) {
	former := func(f *facts) { f.before.Reading.Former = []string{"t"} }
	readInThisRun := func(f *facts) {
		f.before.Reading = cutover.Reading{Since: f.now.Add(-time.Hour), Began: map[string]time.Time{"t": f.now.Add(-time.Hour)}}
	}
	rested := func(f *facts) { f.before.RestingSince = f.now.Add(-time.Hour) }
	for _, c := range []struct {
		name  string
		given given
		want  string
	}{
		{"a group rests", given{copied}, "lasting, resting"},
		{"Kafka has only an ordinary offset", given{inspected, ordinary(50)}, "resting"},
		{"members read the topic", given{copied, membersOf("t")}, "lasting"},
		{"members read another topic", given{copied, membersOf("u")}, "former, lasting"},
		{"members do not name their topics", given{copied, members}, "lasting"},
		{"the last member of a run reads another topic", given{copied, readInThisRun, membersOf("u")}, "lasting"},
		{"members come back to a former topic", given{copied, former, membersOf("t")}, "lasting"},
		{"a former topic stays one during a rest", given{copied, former}, "former, lasting, resting"},
		{"a commit shows that a topic is read", given{copied, former, committedHere(60)}, "lasting, resting"},
		{"Kafka's clients rebalance", given{copied, former, taken}, "former, lasting"},
		{"Kafka's clients give the topic up", given{copied, wasAtKafka, takenFor("u")}, "former, lasting"},
		{"Kafka's clients only share the name", given{copied, takenFor("u")}, "lasting"},
		{"members end a rest", given{copied, rested, members}, "lasting, rested 1h0m0s"},
		{"a commit ends a rest", given{copied, rested, committedHere(60)}, "lasting, resting, rested 1h0m0s"},
	} {
		after, found := c.given.plan().after, []string(nil)
		note := func(holds bool, word string) {
			if holds {
				found = append(found, word)
			}
		}
		note(len(after.Reading.Former) > 0, "former")
		note(after.Lasting, "lasting")
		note(!after.RestingSince.IsZero(), "resting")
		note(after.LongestRestMs > 0, fmt.Sprint("rested ", time.Duration(after.LongestRestMs)*time.Millisecond))
		if got := strings.Join(found, ", "); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestWithdrawals(t *testing.T) {
	clientsOffset := func(f *facts) { f.Offsets = append(f.Offsets, holds.Offset{Offset: 1}) }
	for _, c := range []struct {
		name  string
		given given
		want  []holds.Offset
	}{
		{"a copy is withdrawn", given{copied}, []holds.Offset{{TopicPartition: partition, Offset: none, Epoch: -1}}},
		{"Kafka has nothing", given{inspected}, nil},
		{"a client has committed to another partition", given{copied, clientsOffset}, nil},
		{"Kafka's clients have the group", given{copied, taken}, nil},
		{"Kafka's clients had the group last", given{copied, wasAtKafka}, nil},
	} {
		if got := c.given.facts().withdrawals(); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %+v, want %+v", c.name, got, c.want)
		}
	}
}

func TestWhatFinishMustName(t *testing.T) {
	for _, c := range []struct {
		name       string
		given      given
		subscribed bool
		empty      int
	}{
		{"a group is taken while it rests", given{copied}, false, 0},
		{"members name their topics", given{copied, membersOf("t")}, true, 0},
		{"members at Kafka do not show their patterns", given{copied, takenFor("t")}, false, 0},
		{"an empty partition has no offset", given{inspected, noKey, logOf(10, 10)}, false, 1},
		{"members at Kafka read that partition", given{inspected, noKey, taken, logOf(10, 10)}, false, 0},
		{"an empty partition has an offset", given{copied, logOf(50, 50)}, false, 0},
	} {
		if after := c.given.plan().after; after.Subscribed != c.subscribed || after.Empty.Count() != c.empty {
			t.Errorf("%s: got %v and %d empty partitions, want %v and %d", c.name, after.Subscribed, after.Empty.Count(), c.subscribed, c.empty)
		}
	}
}

func TestAnOffsetPastTheEndOfTheLog(t *testing.T) {
	const past = "t:0 before offset 50, which was past the end of the log (outside-log)"
	cut, regrown := logOf(10, 20), logOf(10, 100)
	warned := func(earlier ...fact) fact {
		return func(f *facts) {
			for _, change := range slices.Concat(given{copied}, earlier, given{cut, seen, passed}) {
				change(f)
			}
		}
	}
	for _, c := range []struct {
		name        string
		given       given
		doubt, move string
	}{
		{"the offset is the log's end", given{copied, logOf(10, 50)}, "", ""},
		{"the log is unknown, as during an election", given{copied, unknownLog}, "", ""},
		{"a group rests at Muster", given{copied, cut}, past, ""},
		{"a group rests at Kafka", given{copied, wasAtKafka, ordinary(50), cut}, past, ""},
		{"only a key that no longer counts is past the end", given{inspected, topic, ordinary(15), seen, cut}, "", ""},
		{"a group runs at Muster", given{copied, ran, members, cut}, past, ""},
		{"a group runs at Kafka", given{copied, ran, wasAtKafka, taken, cut}, past, ""},
		{"the log grows over the offset", given{warned(), regrown}, past, ""},
		{"the log is unknown for a while", given{warned(), unknownLog}, past, ""},
		{"a reset to the log's start", given{warned(), committedHere(10)}, "", ""},
		{"such a reset at Kafka", given{warned(wasAtKafka), ordinary(10)}, "", ""},
		{"members follow that reset at once", given{warned(), committedHere(10), members}, "", ""},
		{"members start at Muster", given{warned(), members}, "", "after a rest at muster, gap: " + past},
		{"members start before the warning", given{copied, cut, members}, "", "after a rest at muster, gap: " + past},
		{"members start at Kafka again", given{warned(wasAtKafka), taken}, "", "after a rest at kafka, gap: " + past},
		{"members move to Kafka", given{warned(), regrown, taken}, "", "from muster to kafka, gap: " + past},
		{"members move to Kafka and commit", given{warned(), taken, ordinary(20)}, "", "from muster to kafka, gap: " + past},
		{"members come back", given{warned(wasAtKafka), regrown, members}, "", "from kafka to muster, gap: " + past},
		{"members come back before the warning", given{copied, wasAtKafka, cut, members}, "", "from kafka to muster, gap: " + past},
		{"an unseen job commits at Muster", given{warned(), committedHere(20)}, "", "after a rest at muster, gap: " + past},
		{"an unseen job commits at Kafka", given{warned(), ordinary(20)}, "", "after a rest at muster, gap: " + past},
		{"a running group goes on at the end", given{warned(ran, members), committedHere(20)}, "", "while it ran at muster, gap: " + past},
	} {
		f := c.given.facts()
		after := f.decide(f.observe()).after
		var moves []string
		for _, h := range after.Moves[len(f.before.Moves):] {
			moves = append(moves, h.Summary())
		}
		if doubt, move := after.Doubts.Text(3), strings.Join(moves, "; "); doubt != c.doubt || move != c.move {
			t.Errorf("%s: got the doubt %q and the move %q, want %q and %q", c.name, doubt, move, c.doubt, c.move)
		}
	}
}

func TestTheRecordsOfABypassAreReportedOnce(t *testing.T) {
	for offset, want := range map[int64]string{70: "", 80: "t:0 offsets 50 to 79 (larger-offset)"} {
		moves := given{copied, ordinary(offset), seen, bypassedUpTo(70), taken}.plan().after.Moves
		if got := moves[1].Text(3); got != want {
			t.Errorf("a start at %d: got %q, want %q", offset, got, want)
		}
	}
}

func TestCommitsToKafkaCarryTheEpochOfTheirOffset(t *testing.T) {
	for name, c := range map[string]struct {
		write
		inKafka *holds.Offset
		want    int32
	}{
		"a copy":                          {copyKey, nil, 3},
		"a commit":                        {commitKey, &holds.Offset{Offset: 40, Epoch: 1}, 3},
		"Kafka's offset":                  {makeLasting, &holds.Offset{Offset: 40, Epoch: 1}, 1},
		"Kafka's offset without an epoch": {makeLasting, &holds.Offset{Offset: 40, Epoch: -1}, -1},
		"the same offset without one":     {makeLasting, &holds.Offset{Offset: 50, Epoch: -1}, 3},
	} {
		r := row{here: 50, epoch: offsets.EpochOf(3), inKafka: c.inKafka}
		if got := r.commitOf(c.write).Epoch; got != c.want {
			t.Errorf("%s gets epoch %d, want %d", name, got, c.want)
		}
	}
}
