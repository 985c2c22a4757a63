package wait

import (
	"fmt"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

type panicking struct{ testing.TB }

func (panicking) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

func TestFailureSaysWhatIsMissing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		defer func() {
			if got, want := recover(), "after 45s: still waiting: a leader"; got != want {
				t.Errorf("got %v, want %s", got, want)
			}
		}()
		Until(panicking{t}, "a leader", func() bool { return false })
	})
}

func TestStallIsFollowedByAPoll(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		polls := 0
		Until(t, "the second poll", func() bool {
			time.Sleep(2 * Patience)
			polls++
			return polls == 2
		})
	})
}
