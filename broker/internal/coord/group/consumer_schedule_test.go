package group_test

import (
	"math/rand/v2"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets"
)

// The topics of a schedule with consumer members, and what the members subscribe to.
var (
	topicNames = []string{"t", "t2", "u"}
	nameLists  = [][]string{{"t"}, {"t"}, {"t"}, {"t", "u"}, {"u"}, {"t2", "t", "u"}, {}}
	regexes    = map[string]*regexp.Regexp{"t.*": regexp.MustCompile("^t.*$"), "u": regexp.MustCompile("^u$"), "none": regexp.MustCompile("^none$")}
)

// A mixedWorld has clients of both protocols, and topics that change.
type mixedWorld struct {
	*world
	settings group.Settings
	topics   map[string]assignor.Topic
	names    map[uuid.UUID]string // of all topics there have been
	version  uint64
	readers  []*reader
	calm     bool // no member has a reason to lose its place
	mixedHistory
}

// TestConsumerSchedules is like TestSchedules for a group that changes its type.
func TestConsumerSchedules(t *testing.T) { runSchedules(t, soak.Rounds(20, 10_000), runMixedSchedule) }

func TestConsumerSchedulesReachEveryCase(t *testing.T) {
	soak.Only(t, "plays 80 schedules")
	counts := map[string]int{}
	for seed := range uint64(80) {
		runMixedSchedule(t, seed, counts)
	}
	for _, what := range []string{
		"crash", "torn write", "compaction", "write fails", "write times out", "response lost", "claim refused", "upgrade", "downgrade", "held", "news", "assignment in the background",
		"previous epoch", "FENCED_MEMBER_EPOCH", "UNKNOWN_MEMBER_ID", "UNRELEASED_INSTANCE_ID", "FENCED_INSTANCE_ID", "GROUP_MAX_SIZE_REACHED", "GROUP_ID_NOT_FOUND",
		"commit", "commit with an older epoch", "commit: STALE_MEMBER_EPOCH",
		"target: joined", "target: left", "target: expired", "target: rejoined", "target: topics", "target: coordinator",
	} {
		if counts[what] == 0 {
			t.Errorf("no schedule has %q", what)
		}
	}
}

func pick[T any](w *world, list ...T) T { return list[w.rand.IntN(len(list))] }

func runMixedSchedule(t *testing.T, seed uint64, counts map[string]int) {
	w := &mixedWorld{world: &world{t: t, seed: seed, rand: rand.New(rand.NewPCG(seed, 1)), now: start, counts: counts}, topics: map[string]assignor.Topic{}, names: map[uuid.UUID]string{}}
	w.judge, w.removed, w.handovers = w, map[string]bool{}, map[assignor.Partition]handover{}
	defer w.reportPanic()
	w.faults = pick(w.world, 2, 10, 25)
	w.settings = group.Settings{SessionTimeout: 10 * time.Second, HeartbeatInterval: 2 * time.Second, AssignmentInterval: pick(w.world, 0, time.Second)}
	w.cfg = group.Config{Consumer: group.ConsumerConfig{
		MaxSize: 3 + w.rand.IntN(5), RebalanceHeartbeatInterval: pick(w.world, 0, 300*time.Millisecond), HeartbeatHold: pick(w.world, 0, 2*time.Second),
		MigrationPolicy: pick(w.world, "", "", "", group.MigrationUpgrade, group.MigrationDowngrade, group.MigrationDisabled),
	}}
	w.env = group.Env{Settings: func(string) group.Settings { return w.settings }, TopicName: w.topicName, TopicsVersion: func() uint64 { return w.version },
		Topic: func(name string) (t assignor.Topic, ok bool) { t, ok = w.topics[name]; return t, ok }, MaxRecordBytes: func() int { return 1 << 20 }}
	w.env.BackgroundFrom = pick(w.world, 2, 50, 50)
	if seed%3 == 1 {
		w.addConnections()
	}
	w.changeTopic("t")
	w.changeTopic("u")
	w.reload(0)
	for i := range 2 + w.rand.IntN(5) {
		w.readers = append(w.readers, &reader{w: w, name: string(rune('a' + i)), instance: pick(w.world, nil, nil, nil, new("one"), new("two")), stopped: true})
	}
	pace, classics := pick(w.world, 300*time.Millisecond, time.Second, 4*time.Second), pick(w.world, 0, 30, 70)
	for range 80 {
		w.after(0, func() { w.disturb(classics) })
		w.advance(w.upTo(w.upTo(pace)))
	}
	w.faults, w.registered = 0, false
	if w.keyLost {
		w.audit()
	}
	w.checkRecovery()
	w.checkCalmChanges()
	for _, r := range w.readers {
		r.stop()
	}
	w.advance(longestDelay)
	w.checkNothingLeft()
	w.checkNoRecords()
}

// disturb makes one random thing happen. classics is the percentage of classic clients.
func (w *mixedWorld) disturb(classics int) {
	r := pick(w.world, w.readers...)
	switch n := w.rand.IntN(100); {
	case n < 26:
		if w.rand.IntN(2) == 0 {
			r.leave()
		}
		r.restart(w.rand.IntN(100) < classics)
	case n < 38:
		r.leave()
	case n < 40:
		r.stop()
	case n < 44: // it hangs
		r.pause(w.upTo(2 * longestTimeout))
	case n < 46: // it is confused
		if !r.classic && r.epoch > 0 {
			r.epoch = max(pick(w.world, r.epochBefore, r.epochBefore, r.epoch-3, r.epoch+9), 1)
		}
	case n < 54:
		r.resubscribe()
	case n < 64:
		w.lateCommit(r)
	case n < 66:
		w.commitAs(-1, "", assignor.Partition{})
	case n < 68:
		for _, r := range w.readers {
			r.leave()
		}
	case n < 75:
		w.crash()
	case n < 81:
		w.crashDuringWrite = true
	case n < 88:
		w.changeTopic(pick(w.world, topicNames...))
	case n < 91:
		w.deleteGroup()
	case n < 92:
		w.carryOut(w.machine.Expire(name, w.now))
	case n < 95:
		w.registered = !w.registered && !w.key && w.rand.IntN(2) == 0
	case n < 99:
		w.audit()
	default:
		w.key, w.keyLost, w.registered = false, true, w.rand.IntN(2) == 0
	}
}

// crash keeps any prefix of the records that are not durable, and may compact the log.
func (w *mixedWorld) crash() {
	w.note("crash")
	live := w.describe()
	stored, _ := w.stored().Describe(name)
	n := w.durable + w.rand.IntN(len(w.log)-w.durable+1)
	if n > w.durable && n < len(w.log) {
		w.note("torn write")
	}
	if w.log = w.log[:n]; w.rand.IntN(2) == 0 {
		w.note("compaction")
		w.log = compact(w.log, func() bool { return w.rand.IntN(4) > 0 })
	}
	w.reload(len(w.log))
	for _, id := range memberIDs(stored) {
		if memberOf(live, id) != nil && memberOf(w.describe(), id) == nil && !w.removed[id] {
			w.failf("the crash has removed %s", id)
		}
	}
}

// compact removes those of the replaced records for which drop returns true.
func compact(log []offsets.Record, drop func() bool) (kept []offsets.Record) {
	seen := map[string]bool{}
	for _, r := range slices.Backward(log) {
		if !seen[string(r.Key)] || !drop() {
			kept = append(kept, r)
		}
		seen[string(r.Key)] = true
	}
	slices.Reverse(kept)
	return kept
}

// changeTopic creates, grows, deletes or replaces a topic.
func (w *mixedWorld) changeTopic(topic string) {
	w.version++
	t, exists := w.topics[topic]
	switch n := w.rand.IntN(4); {
	case !exists || n == 0:
		w.topics[topic] = assignor.Topic{Name: topic, ID: uuid.UUID{byte(w.rand.Uint32()), byte(w.version)}, Partitions: 1 + w.rand.Int32N(6)}
		w.names[w.topics[topic].ID] = topic
	case n == 1:
		delete(w.topics, topic)
	default:
		t.Partitions++
		w.topics[topic] = t
	}
	if w.note("topic", w.topics[topic]); w.machine == nil {
		return
	}
	w.unlessReloaded(w.delay(), func() {
		for name := range w.machine.Outdated() {
			w.carryOut(w.machine.TopicsChanged(name, w.now))
		}
	})
}

func (w *mixedWorld) topicName(id uuid.UUID) string {
	for _, t := range w.topics {
		if t.ID == id {
			return t.Name
		}
	}
	return ""
}

func (w *mixedWorld) resolve(r *group.Resolution) {
	for _, expr := range r.Regexes {
		r.Matches = append(r.Matches, slices.DeleteFunc(slices.Clone(topicNames), func(name string) bool {
			return w.topics[name].Partitions == 0 || !regexes[expr].MatchString(name)
		}))
	}
	w.unlessReloaded(w.delay(), func() { w.carryOut(w.machine.Resolved(name, r, w.now)) })
}

// checkRecovery checks that the clients that still run come to share all their partitions.
func (w *mixedWorld) checkRecovery() {
	w.crashDuringWrite = false
	instances, running := map[string]bool{}, 0
	for _, r := range w.readers {
		twin := r.instance != nil && instances[*r.instance]
		if r.stopped || twin || running == w.cfg.Consumer.MaxSize-1 || r.classic && w.cfg.Consumer.MigrationPolicy != "" && w.cfg.Consumer.MigrationPolicy != group.MigrationUpgrade {
			r.stop()
			continue
		}
		if running++; r.instance != nil {
			instances[*r.instance] = true
		}
	}
	w.advance(4 * longestTimeout)
	w.checkSettled()
}

// checkCalmChanges checks that a reload moves nothing, and that neither a new member nor a lost
// response costs a member its place.
func (w *mixedWorld) checkCalmChanges() {
	w.calm = true
	before := w.describe()
	w.crash()
	w.advance(longestTimeout)
	if after := w.describe(); after.Kind == groupkind.Consumer && after.Generation != before.Generation {
		w.failf("a reload has raised the epoch from %d", before.Generation)
	}
	newcomer := &reader{w: w, name: "z"}
	w.readers = append(w.readers, newcomer)
	newcomer.restart(false)
	unlucky := map[*reader]bool{} // more losses could outlast a member's rebalance timeout
	for range 5 {
		w.advance(w.upTo(time.Second))
		if r := pick(w.world, w.readers...); !r.classic && !unlucky[r] {
			r.lose, unlucky[r] = 2, true
		}
		w.changeTopic("t")
	}
	w.advance(longestTimeout)
	w.checkSettled()
	// Each of these must take effect without the help of a later change.
	for _, change := range []func(){
		func() { newcomer.assignor = new(assignor.Range) },
		func() { newcomer.names, newcomer.regex = []string{}, pick(w.world, "t.*", "u") },
		func() { newcomer.regex = "none" },
		func() { newcomer.names, w.crashDuringWrite = []string{"t", "u"}, true },
	} {
		if w.rand.IntN(2) == 0 {
			change()
			newcomer.full = true
			w.advance(longestTimeout)
			w.checkSettled()
		}
	}
	w.crashDuringWrite = false
	w.changeTopic("t")
	w.advance(w.upTo(2 * time.Second))
	newcomer.leave()
	w.advance(longestTimeout)
	w.checkSettled()
	w.calm = false
}
