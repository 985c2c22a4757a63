package groups_test

import (
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry/memory"
)

// An Observer that nobody watches reads a second apart, and shows a group only after its first poll.
func TestCurrentHasWhatHappenedBeforeTheQuestion(t *testing.T) {
	for _, age := range []time.Duration{time.Millisecond, 200 * time.Millisecond, 500 * time.Millisecond} {
		for phase := time.Duration(0); phase < 3*time.Second; phase += 300 * time.Millisecond {
			bubble.Test(t, func(t *testing.T) {
				st := memory.New()
				o := observe(t, st)
				time.Sleep(10*time.Second + phase)
				for i, step := range []struct {
					change          func()
					groups, members int
				}{
					{func() { put(t, st, root.Group("g").ID("a"), registration) }, 1, 1},
					{func() { put(t, st, root.Group("h").ID("a"), registration) }, 2, 2},
					{func() { put(t, st, root.Group("h").ID("b"), registration) }, 2, 3},
					{func() { remove(t, st, root.Group("h").Prefix()) }, 1, 1},
				} {
					step.change()
					time.Sleep(age)
					list, members := o.Current(t.Context(), ""), 0
					for _, f := range list {
						members += f.Members
					}
					if counted := *o.Latest().Status().Groups; counted != step.groups || members != step.members {
						t.Fatalf("%s after change %d, at %s: %d groups with %d members, want %d with %d", age, i, phase, counted, members, step.groups, step.members)
					}
				}
			})
		}
	}
}
