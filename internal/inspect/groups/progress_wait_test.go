package groups_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
)

// A member that never commits has 90 s, and the wait for a batch that its registration states.
func TestWaitForABatchDelaysAStall(t *testing.T) {
	for stated, wait := range map[string]time.Duration{"600000": 10 * time.Minute, "": 0, "soon": 0, "-5000": 0} {
		t.Run(stated, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				s, rec := newLossStage(t), reading("t")
				rec.BatchWait = stated
				s.setLog(0, 100)
				s.commit(10)
				s.register("a", rec)
				s.move(registry.ActionClaimed, "a", "t", 0, time.Now(), "joined")
				s.observe(nil)
				time.Sleep(5 * time.Second)
				want := fmt.Sprintf("a stall takes up to %.0f s to show", wait.Seconds()+90)
				if got := s.observer.Latest().Status().Unknown; len(got) != 1 || !strings.HasSuffix(got[0], want) {
					t.Errorf("the status says %q, want %q", got, want)
				}
				time.Sleep(wait + 80*time.Second)
				if got := s.observer.Latest().Status().Troubles; len(got) > 0 {
					t.Fatalf("within its time, the member has %+v", got)
				}
				time.Sleep(15 * time.Second)
				if got := s.observer.Latest().Status().Troubles; len(got) != 1 || got[0].Kind != groups.TroubleStalled {
					t.Errorf("after its time, the member has %+v", got)
				}
			})
		})
	}
}

func TestStallOfAMemberWithBatchesBlamesNoSingleRecord(t *testing.T) {
	for name, c := range map[string]struct{ records, failure, want string }{
		"no batches":               {"", "", `null`},
		"batches of one":           {"1", "", `null`},
		"a hang":                   {"50", "", `{"last_offset":null,"records":50}`},
		"less lag than a batch":    {"1000", "", `{"last_offset":null,"records":90}`},
		"a failure":                {"50", "at offset 10: batch of offsets 10 to 30 (5 records): no", `{"last_offset":30,"records":5}`},
		"a failure of release 0.7": {"", "at offset 10: batch of offsets 10 to 30: no", `{"last_offset":30,"records":21}`},
		"a failure of one record":  {"50", "at offset 10: no", `null`},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				s, rec := newLossStage(t), reading("t")
				rec.BatchRecords = c.records
				s.setLog(0, 100)
				s.commit(10)
				s.register("a", rec)
				s.move(registry.ActionClaimed, "a", "t", 0, time.Now(), "joined")
				if c.failure != "" {
					s.put(s.paths.Failing("a"), fmt.Sprintf(`{"version":1,"partitions":["t/0"],"failure":%q}`, c.failure), s.leases["a"])
				}
				s.observe(nil)
				time.Sleep(100 * time.Second)
				f := s.observer.Latest().Groups[0]
				if got, _ := json.Marshal(f.Stalls[0].Record().Batch); string(got) != c.want {
					t.Errorf("the stall has the batch %s, want %s", got, c.want)
				}
				if why := f.Troubles[0].Why; strings.Contains(why, "--batch 1") != (c.want != "null") {
					t.Errorf("the reason is %q", why)
				}
			})
		})
	}
}
