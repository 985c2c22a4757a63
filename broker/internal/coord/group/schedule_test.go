package group_test

import (
	"flag"
	"math/rand/v2"
	"runtime/debug"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
)

var logSteps = flag.Bool("steps", false, "run only the schedule of SEED, and log its steps")

// TestSchedules runs a group through random faults, and checks the invariants after each event.
func TestSchedules(t *testing.T) { runSchedules(t, soak.Rounds(300, 50_000), runSchedule) }

func runSchedules(t *testing.T, n int, run func(t *testing.T, seed uint64, counts map[string]int)) {
	if race.Enabled {
		n /= 20 // a schedule has one goroutine
	}
	if *logSteps {
		n = 1
	}
	counts := map[string]int{}
	for _, seed := range soak.Seeds(t, n, 30497015830769) {
		run(t, seed, counts)
	}
	t.Log(counts)
}

// In this schedule, an audit misses the key while the record of the empty group is being written.
func TestLostKeyOfAGroupThatJustEmptied(t *testing.T) {
	runSchedule(t, 16786101982524, map[string]int{})
}

func TestSchedulesReachEveryCase(t *testing.T) {
	counts := map[string]int{}
	for seed := range uint64(100) {
		runSchedule(t, seed, counts)
	}
	for _, what := range []string{
		"crash", "partition lost", "write fails", "write times out", "response lost", "registry fails", "claim refused", "takeover", "deleted",
		"commit", "commit: ILLEGAL_GENERATION", "commit: FENCED_INSTANCE_ID", "commit: UNKNOWN_MEMBER_ID", "commit: REBALANCE_IN_PROGRESS",
		"rebalance: joined", "rebalance: left", "rebalance: expired", "rebalance: rejoined", "rebalance: coordinator",
		"rebalance: disconnected", "hold woken",
	} {
		if counts[what] == 0 {
			t.Errorf("no schedule has %q", what)
		}
	}
}

func runSchedule(t *testing.T, seed uint64, counts map[string]int) {
	w := &world{t: t, seed: seed, rand: rand.New(rand.NewPCG(seed, 0)), now: start, counts: counts}
	w.judge = w
	defer w.reportPanic()
	w.faults = []int{2, 10, 30}[w.rand.IntN(3)]
	w.cfg = group.Config{MaxSize: 2 + w.rand.IntN(6), InitialRebalanceDelay: time.Duration(w.rand.IntN(2)) * 3 * time.Second}
	if seed%3 == 1 {
		w.addConnections()
	}
	w.reload(0)
	for i := range 1 + w.rand.IntN(6) {
		c := &client{w: w, name: string(rune('a' + i)), stopped: true}
		c.join.InstanceID = []*string{nil, nil, new("one"), new("two")}[w.rand.IntN(4)]
		w.clients = append(w.clients, c)
	}
	pace := []time.Duration{time.Second, 4 * time.Second, 8 * time.Second}[w.rand.IntN(3)]
	for range 80 {
		w.after(0, w.disturb)
		w.advance(w.upTo(w.upTo(pace)))
	}
	w.faults, w.registered = 0, false
	if w.rand.IntN(2) == 0 {
		w.checkRecovery()
	}
	w.checkQuiet()
}

func (w *world) reportPanic() {
	if p := recover(); p != nil {
		w.failf("panic: %v\n%s", p, debug.Stack())
	}
}

// disturb makes one random thing happen.
func (w *world) disturb() {
	c := w.clients[w.rand.IntN(len(w.clients))]
	switch n := w.rand.IntN(100); {
	case n < 28:
		c.restart()
	case n < 40:
		c.leave()
	case n < 44:
		c.stopped = true
	case n < 52: // it hangs
		c.pause(w.upTo(2 * longestTimeout))
	case n < 58:
		c.resubscribe()
	case n < 68: // a late commit, perhaps of the generation before
		w.commit(w.generation-w.rand.Int32N(2), c.join.MemberID, c.join.InstanceID)
	case n < 71:
		w.commit(-1, "", nil)
	case n < 74:
		for _, c := range w.clients {
			c.leave()
		}
	case n < 78:
		w.note("crash")
		w.reload(w.durable + w.rand.IntN(len(w.log)-w.durable+1))
	case n < 81:
		w.note("partition lost")
		w.reload(len(w.log))
	case n < 87:
		w.deleteGroup()
	case n < 88:
		w.machine.Keep(name)
	case n < 90:
		w.carryOut(w.machine.Expire(name, w.now))
	case n < 95:
		w.registered = !w.registered && !w.key && w.rand.IntN(2) == 0
	case n < 99:
		w.audit()
	default:
		w.note("key lost")
		w.key, w.keyLost, w.registered = false, true, w.rand.IntN(2) == 0
	}
}

// stopClients stops all clients, and waits for what is under way.
func (w *world) stopClients() {
	for _, c := range w.clients {
		c.stopped = true
	}
	w.advance(longestDelay)
}

// checkRecovery checks that healthy clients come to share all partitions, and keep them.
func (w *world) checkRecovery() {
	w.stopClients()
	if w.keyLost {
		w.audit()
	}
	healthy := []*client{w.clients[0], {w: w, name: "z"}}
	w.clients = append(w.clients, healthy[1])
	for _, c := range healthy {
		c.restart()
	}
	w.advance(3 * longestTimeout)
	generation, held := w.generation, 0
	w.advance(longestTimeout)
	for _, c := range healthy {
		if c.joined == nil || !c.synced || c.joined.Generation != generation {
			w.failf("%s does not stay in generation %d", c.name, generation)
		}
		held += len(c.holds)
	}
	if d := w.describe(); d.State != "Stable" || len(d.Members) != len(healthy) || held != partitions || !w.key {
		w.failf("no recovery: %d partitions are held, claimed is %v", held, w.key)
	}
}

// checkQuiet checks that a group whose clients are gone leaves nothing behind.
func (w *world) checkQuiet() {
	w.stopClients()
	w.checkNothingLeft()
}

func (w *world) checkNothingLeft() {
	// A session starts only when a parked call is answered, so two timeouts can follow each other.
	w.advance(2*longestTimeout + time.Second)
	if s, _ := w.machine.Summary(name); s.State != group.Empty || s.Joining || len(w.open) > 0 || w.key || w.unconfirmed != 0 && w.unconfirmed != unknownWrite {
		w.failf("the group is stuck: %d open calls, claimed is %v, unconfirmed write %d", len(w.open), w.key, w.unconfirmed)
	}
	w.deleteGroup()
	w.advance(time.Second)
	w.checkNoMemory()
	w.reload(w.durable)
	w.checkNoMemory()
}
