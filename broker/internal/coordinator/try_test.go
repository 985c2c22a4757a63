package coordinator

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

func TestTryRunsOnlyBetweenTurns(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r, _ := leadMemLog(t, Options[*toy]{})
		check := func(when string, want bool) {
			synctest.Wait()
			ran := false
			if got := r.Try(0, func(*toy, time.Time) { ran = true }); got != want || ran != want {
				t.Errorf("%s: Try = %v, ran = %v", when, got, ran)
			}
		}
		check("at rest", true)
		letGo := hold(r)
		check("during a turn", false)
		letGo()
		check("after it", true)

		done := 0
		for i := range 1000 {
			r.Submit(0, func(*toy, time.Time) Result { done++; return Result{} })
			r.Try(0, func(*toy, time.Time) {
				if done <= i {
					t.Errorf("Try overtook operation %d", done)
				}
			})
		}
		r.Resign(0)
		check("after Resign", false)
	})
}
