package groups_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/rebalance/groups"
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
