package produce

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/mutate"
)

var mutants = []mutate.Mutant{
	{Name: "a batch without a sequence is repeated", File: "outcome.go", Guard: "q.head.doubt && !q.head.repeatable", Replacement: "false"},
	{Name: "a deposed leader has stored nothing", File: "outcome.go", Guard: "o.BaseOffset >= 0 && o.LogStartOffset >= 0", Replacement: "false"},
	{Name: "a refusal ends the doubt", File: "outcome.go", Guard: "case q.head.doubt && !tooLarge", Replacement: "case false && !tooLarge"},
	{Name: "a large set is not split", File: "outcome.go", Guard: "NumRecords > 1", Replacement: "NumRecords < 0"},
	{Name: "an abandoned sequence is used again", File: "machine.go", Guard: "q.head.stamped && q.producer == m.producer", Replacement: "false"},
	{Name: "a sweep keeps the epoch", File: "machine.go", Guard: "minSweep\n\tm.raiseEpoch()", Replacement: "minSweep"},
	{Name: "the leader alone acknowledges", File: "machine.go", Guard: "return AcksAll, relaxAt", Replacement: "return AcksLeader, relaxAt"},
	{Name: "a head goes with its first entry", File: "machine.go", Guard: " || open < q.head.count", Replacement: ""},
}

func TestMutantsAreCaught(t *testing.T) {
	mutate.Run(t, mutate.CaughtBy("(TestOldProducersSurviveChangesOfLeader|TestAnswersAreTrueWhateverKafkaDoes)", mutants), `seed \d+: .{1,100}`,
		"SOAK=1", "SEED=1") // the short run misses the rarest faults
}
