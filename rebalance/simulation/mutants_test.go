//go:build !race

package simulation

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/soak"
)

// With a guard switched off something goes wrong in one of the first schedules.
// That says nothing of data races, and would take the detector ten minutes.
func TestMutants(t *testing.T) {
	for off := none + 1; off < numGuards; off++ {
		t.Run(off.String(), func(t *testing.T) {
			if off > none+3 { // the first three show that the simulation can fail
				soak.Only(t, "searches up to 10,000 schedules")
			}
			_, failed := runAll(1, 10_000, off) // The rarest fault shows in about one schedule of 1,000.
			if failed == nil {
				t.Fatal("nothing goes wrong without it")
			}
			if r := simulate(failed.seed, none, nil); r.failure != "" {
				t.Fatalf("seed %d fails with all guards on: %s", r.seed, r.failure)
			}
			t.Logf("seed %d: %.300s\nreplay with: %s", failed.seed, failed.failure, replay(failed.seed, off))
		})
	}
}
