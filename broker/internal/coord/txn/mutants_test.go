//go:build !race

package txn

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/mutate"
)

type mutant mutate.Mutant

var mutants = []mutant{
	{"reply before the log", "requests.go", "Barrier: true", "Barrier: false"},
	{"zombie keeps the previous epoch", "requests.go", "t.Previous = txnrecord.NoProducer()", ""},
	{"late init aborts", "requests.go", " || e.State == txnrecord.Ongoing):", "):"},
	{"init without markers", "requests.go", "if t.State == txnrecord.Ongoing {", "if false {"},
	{"add before the markers", "requests.go", "if e.State.Preparing() {", "if false {"},
	{"any epoch", "requests.go", "case !m.isCurrent(e, p):", "case false:"},
	{"same number", "requests.go", "(t.Number+1)", "t.Number"},
	{"late end", "requests.go", "req.Connected.Before(e.connected)", "false"},
	{"commit after a timeout", "requests.go", "e.Cause != txnrecord.ByEndTxn", "false"},
	{"init past the last epoch", "requests.go", "e == nil || t.Producer.Epoch > m.maxEpoch", "e == nil"},
	{"end past the last epoch", "requests.go", "if t.Producer.Epoch > m.maxEpoch {", "if false {"},
	{"epoch overflows", "requests.go", "min(t.Producer.Epoch, math.MaxInt16-1)", "t.Producer.Epoch"},
	{"markers before the log", "machine.go", "m.undo.commit(offset,", "m.undo.commit(offset+1,"},
	{"no markers after a load", "machine.go", "m.decided(e.Transaction)", ""},
	{"old sender completes", "machine.go", " || MarkerOf(&e.Transaction) != MarkerOf(&t)", ""},
	{"timeout keeps the epoch", "machine.go", "raiseEpoch(t)", "t"},
	{"no revert", "machine.go", "m.replace(after, before)", ""},
	{"offset after its marker", "offsets.go", "o.hasEnded(v.ProducerID, v.Number)", "false"},
	{"old verification", "offsets.go", "v.Asked.Before(o.older.since)", "false"},
	{"old marker is remembered", "offsets.go", " || o.hasEnded(m.ProducerID, m.Number)", ""},
	{"old marker ends offsets", "offsets.go", "partition.Later(p.Number, m.Number)", "false"},
	{"overtaken offset counts", "offsets.go", "m.Commit && !p.Overtaken", "m.Commit"},
	{"tombstone first", "offsets.go", "return records, ended", "slices.Reverse(records); return records, ended"},
	{"stable before the log", "offsets.go", "return o.slotOf(k) != nil", "return o.slotOf(k) != nil && len(o.slotOf(k).live) > 0"},
}

func TestMutantsAreCaught(t *testing.T) {
	mutate.Run(t, mutate.CaughtBy("Test(Random|Late|Last).*", mutants), `violation: `)
}
