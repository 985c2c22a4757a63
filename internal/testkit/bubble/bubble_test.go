package bubble_test

import (
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

// Timers that several goroutines wait for at once are no reason to crash. With the race
// detector, two processors and synctest.Test they are, within a second.
func TestTimersOfManyGoroutines(t *testing.T) {
	before := runtime.GOMAXPROCS(0)
	bubble.Test(t, func(*testing.T) {
		var all sync.WaitGroup
		for range 8 {
			all.Go(func() {
				for range 20_000 {
					<-time.NewTimer(0).C
				}
			})
		}
		all.Wait()
	})
	if after := runtime.GOMAXPROCS(0); after != before {
		t.Errorf("%d processors in place of %d", after, before)
	}
}
