package cutovercoord_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	groupkeys "github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/mutate"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

// Members come and go on both sides, while requests are delayed and lost, coordinators die or lose
// their sessions unawares, and the old ZooKeeper is cut off. The members check that no partition has
// two owners, and that each starts at the last commit. After quiet, a side with members must read.
func TestSchedules(t *testing.T) {
	for _, seed := range soak.Seeds(t, soak.Rounds(6, 1500)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) { playSchedule(newWorld(t, seed, 3)) })
		})
	}
}

func playSchedule(w *world) {
	w.do(func() {
		w.txn(nil, registry.Put(keys.Offset(partition(0)), []byte("7"), 0)) // of an early import
		w.startDaemon()
		w.startDaemon()
	})
	for range 3 {
		w.do(func() { w.faults = true })
		for range 60 {
			var wait time.Duration
			w.do(func() {
				w.disturb()
				wait = time.Duration(w.rand.IntN(1<<(5+w.rand.IntN(8)))) * time.Millisecond
			})
			w.run(wait, nil)
		}
		w.do(func() { w.faults, w.old.down = false, false })
		w.run(20*time.Second, nil) // the delayed requests arrive
		w.await("the group is at rest", w.atRest)
	}
}

func (w *world) disturb() {
	if len(w.members) > 0 && w.rand.IntN(4) == 0 {
		w.members[w.rand.IntN(len(w.members))].busyUntil = time.Now().Add(2 * time.Second)
	}
	switch n := w.rand.IntN(100); {
	case n < 40 && len(w.members) < 3:
		w.start(kind(w.rand.IntN(kindsToDraw)))
	case n < 70 && len(w.members) > 0:
		if m := w.members[w.rand.IntN(len(w.members))]; n%4 == 0 {
			m.crash()
		} else {
			m.stopping = true
		}
	case n < 70:
	case n < 76:
		w.request(cutover.ActionTake)
	case n < 82:
		w.request(cutover.ActionReturn)
	case n < 86:
		w.resetInZooKeeper()
		w.resetAtMuster()
	case n < 89 || w.old.down:
		w.old.down = !w.old.down
		w.logf("ZooKeeper is down: %v", w.old.down)
	case w.coordinator() == nil:
	case n < 94:
		w.kill(w.coordinator())
	default:
		w.logf("the session of the coordinator expires")
		w.store.Expire(w.get(paths.Coordinator()).Lease)
	}
}

// resetInZooKeeper moves an offset back, in a group that has returned.
func (w *world) resetInZooKeeper() {
	if rec := w.record(); rec.State == cutover.There && rec.Returned && w.readers[0] == nil {
		w.committed[0] -= 5
		w.old.put(offsetPath(0), fmt.Sprint(w.committed[0]), 0)
		w.logf("partition 0 is reset to %d", w.committed[0])
	}
}

// resetAtMuster moves an offset back, if a tool may do so.
func (w *world) resetAtMuster() {
	f, _ := groupkeys.ReadAuthority(w.ctx, w.store, root, name, 0)
	conds, objection := f.Decide(authority.Reset)
	reset := registry.Put(keys.Offset(partition(1)), registry.FormatOffset(w.committed[1]-3), 0)
	if objection == nil && w.txn(append(conds, registry.Absent(keys.Owner(partition(1)))), reset) {
		w.committed[1] -= 3
		w.logf("partition 1 is reset to %d at Muster", w.committed[1])
	}
}

// atRest reports whether a side with members reads, and both stores show that and nothing else.
func (w *world) atRest() bool {
	rec, report := w.record(), w.report()
	here, there := rec.State == cutover.Here, rec.State == cutover.There
	waiting := len(w.members) > w.count(false) // a Kafka client that waits is not registered
	answered, _ := w.answer()
	reported := 0
	if here || waiting {
		reported = w.count(false)
	}
	switch {
	case !here && !there, w.old.has(blockerPath) != here, !answered:
		return false
	case report.Members != reported || report.Blocked != "":
		return false
	case len(w.members) == 0:
		return here || len(w.old.children(groupPath+"/owners/orders")) == 0
	}
	return w.reads(here)
}

// A group rolls to Muster and back, and the coordinator dies right after its n-th write, for each n.
func TestCrashAfterEachWrite(t *testing.T) {
	for _, partitions := range []int{3, soak.Choose(0, 620)} { // the second needs several multis
		for n, crashed := 1, partitions > 0; crashed; n++ {
			bubble.Test(t, func(t *testing.T) {
				w, writes := newWorld(t, 1, partitions), 0
				w.onWrite = func(d *daemon) {
					if writes++; writes == n {
						w.kill(d)
					}
				}
				w.do(w.startDaemon)
				w.roll(oldJVM, newJVM, oldJVM, newKafka)
				w.do(func() { crashed = writes >= n })
			})
		}
	}
}

// roll replaces the group's only member with one of each kind in turn.
func (w *world) roll(kinds ...kind) {
	w.t.Helper()
	var former *member
	for _, k := range kinds {
		var m *member
		w.do(func() { m = w.start(k) })
		if former != nil {
			w.await("the split is reported", w.atRest)
			w.do(func() { former.stopping = true })
		}
		w.await("the new member reads", func() bool { return len(m.position) == len(w.readers) && w.atRest() })
		w.run(time.Second, nil)
		former = m
	}
}

var mutants = []mutate.Mutant{
	{"write without the record", "steps.go", ", registry.ModifiedAt(t.paths.Record(t.name), t.recordAt)}", "}"},
	{"block among consumers", "blocker.go", "{Kind: oldzk.RequireEmpty, Path: t.idsPath()}, ", ""},
	{"no owner nodes", "blocker.go", "range topics[topic]", "range 0"},
	{"take beside an owner", "blocker.go", "	return foreign", "	_ = foreign\n	return nil"},
	{"offsets from before the blocker", "steps.go", "if nodes, err = t.readOffsetNodes(); err != nil {", "if err != nil {"},
	{"keep larger offsets after a return", "steps.go", "returned: t.record.Returned, m", "m"},
	{"return beside a member", "steps.go", "return t.setRecord(rec, conds)", "return t.setRecord(rec, conds[:0])"},
	{"return beside a job", "turn.go", "t.Reader, t.Guards = found.Reader, found.Guards", "t.Guards = found.Guards"},
	{"return without offsets", "writeback.go", "	return t.writeOld(w.ops)", "	return nil"},
	{"owner nodes stay", "blocker.go", "if string(n.Value) == cutover.BlockerThread(t.name) {", "if string(n.Value) == t.name {"},
}

// Random schedules seldom reach these.
var directedMutants = []struct{ Name, File, Guard, Replacement, Test string }{
	{"write without the version", "steps.go", "Version: t.version}}, part...)...); err != nil {", "Version: t.version}}, part...)...); err != nil && t.old.Multi(append([]oldzk.Op{{Kind: oldzk.Set, Path: t.path}}, part...)...) != nil {", "TestOvertakenCoordinatorWritesNothing"},
	{"write offsets again", "steps.go", "if registered && !t.record.Undo {", "if !t.record.Undo {", "TestRepeatedReturnWritesNoOffsets"},
	{"undo writes offsets", "steps.go", "if registered && !t.record.Undo {", "if registered {", "TestAbandonedTakeWritesNoOffsets"},
	{"return beside an owner", "decide.go", "f.record.Undo || !f.Owned", "f.known", "TestForcedMoveEndsIfAnOwnerStays"},
	{"force Muster's consumers", "turn.go", " || len(rec.Strategy) > 0", " || len(rec.Strategy) > 9", "TestForcedMoves"},
}

func TestMutantsAreCaught(t *testing.T) {
	mutate.Run(t, append(mutate.CaughtBy("TestSchedules", mutants), directedMutants...), "violation: .*", "SEEDS=300")
}
