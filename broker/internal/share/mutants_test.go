//go:build !race

package share

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/mutate"
)

type mutant mutate.Mutant

var mutants = []mutant{
	{"held record is acquired", "acquire.go", "if f.v.is(available) &&", "if !f.v.finished() &&"},
	{"no window", "acquire.go", "settings: s,", "settings: &Settings{MaxLocks: 1e6, DeliveryLimit: s.DeliveryLimit, LockDuration: s.LockDuration},"},
	{"batch exceeds the snapshot", "acquire.go", "int64(MaxRecordLocks)", "int64(1e9)"},
	{"window ignores memory", "acquire.go", "limit = tightLocks", ""},
	{"acquired after a failed write", "acquire.go", "w.paused.IsZero()", "true"},
	{"aborted records are delivered", "acquire.go", "first = last + 1", ""},
	{"holes stay", "acquire.go", "a.w.skip(&a.skipped, a.next.first, first-1)", ""},
	{"no record limit", "acquire.go", "if a.want.Exact {", "if false {"},
	{"no portions", "acquire.go", "halvings <= 0", "true"},
	{"suspect has company", "acquire.go", "if len(a.ranges) > 0 {", "if false {"},
	{"no lock", "acquire.go", "a.w.set(locked)", ""},
	{"any holder", "acknowledge.go", "f.v.holder != h", "false"},
	{"acknowledged twice", "acknowledge.go", "!f.v.is(acquired) ||", ""},
	{"reversed range", "acknowledge.go", "a.LastOffset < a.FirstOffset", "false"},
	{"overlapping ranges", "acknowledge.go", "a.FirstOffset < last", "false"},
	{"touching ranges", "acknowledge.go", "a.FirstOffset == last", "false"},
	{"no renewal", "acknowledge.go", "w.set(renewed)", ""},
	{"fragments ignore memory", "acknowledge.go", "w.memory.tight()", "false"},
	{"effect before the log", "window.go", "w.setWriting(c, true)", "w.set(c.targets)"},
	{"failed write counts", "window.go", "if !stored {", "if false {"},
	{"failed write stays reserved", "window.go", "w.setWriting(c, false)", ""},
	{"lock expires during its write", "window.go", "f.v.is(acquired) && !now", "f.v.state == acquired && !now"},
	{"all holders are released", "window.go", "f.holder == h", "f.holder != nil"},
	{"one delivery too many", "window.go", ">= s.DeliveryLimit", "> s.DeliveryLimit"},
	{"archived before its copy", "window.go", `s.DeadLetterTopic == ""`, "true"},
	{"held record is skipped", "window.go", "if f.v.is(available) {", "if !f.v.writing {"},
	{"start passes a held record", "spans.go", "list[0].first == start &&", ""},
	{"start passes a dead letter", "spans.go", "m.state == archived", "m.state >= archiving"},
	{"start survives a loss", "stored.go", "min(s.start, end)", "s.start"},
	{"marks survive a loss", "stored.go", "s.start, end-1))", "s.start, maxOffset))"},
	{"no state fence", "table.go", "c.epochs.State != e.current.State", "false"},
	{"no leader fence", "table.go", "c.epochs.Leader != e.current.Leader", "false"},
	{"same epoch resets", "table.go", "stateEpoch > e.State", "stateEpoch >= e.State"},
	{"repeated setup resets", "table.go", "offset >= 0 &&", ""},
	{"update has only the last change", "table.go", "covering(e.snapshot.marks", "covering(e.current.marks"},
	{"update of another snapshot", "table.go", " || e.snapshotEpoch != v.SnapshotEpoch", ""},
	{"no revert", "table.go", "t.set(t.undo[n].key, t.undo[n].before)", ""},
	{"update outlives the deletion", "table.go", ", {Key: k.encode(true)}}", "}"},
}

func TestMutantsAreCaught(t *testing.T) {
	mutate.Run(t, mutate.CaughtBy("Test[^M].*", mutants), `--- FAIL: \w+`)
}
