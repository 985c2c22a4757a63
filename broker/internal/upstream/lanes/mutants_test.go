package lanes

import (
	"regexp"
	"testing"

	"github.com/muster-io/muster/internal/testkit/mutate"
	"github.com/muster-io/muster/internal/testkit/soak"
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

func TestMutantsApply(t *testing.T) {
	for _, m := range mutants {
		m.Source(t)
	}
}

// TestMutantsAreCaught requires that the random runs fail without each guard.
func TestMutantsAreCaught(t *testing.T) {
	soak.Only(t, "it compiles the package once for each mutant")
	violation := regexp.MustCompile(`seed \d+: .{1,100}`)
	for _, m := range mutants {
		t.Run(m.Name, func(t *testing.T) {
			out, err := m.Test(t, "(TestOldProducersSurviveChangesOfLeader|TestAnswersAreTrueWhateverKafkaDoes)", "SOAK=1", "SEED=1") // the short run misses the rarest faults
			if !violation.Match(out) {
				t.Fatalf("no run fails (%v):\n%s", err, out)
			}
			t.Logf("%s", violation.Find(out))
		})
	}
}
