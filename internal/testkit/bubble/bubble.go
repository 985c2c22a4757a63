// Package bubble runs tests in virtual time.
package bubble

import (
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/muster-io/muster/internal/testkit/race"
)

// Test is synctest.Test, but runs on one processor while the race detector is on. The
// timers of a bubble share one context of the detector, which only one thread may use at
// a time, and two goroutines that look at their timers at once are two: the process
// crashes in one way or another (golang/go#78156).
//
// Goroutines that f leaves blocked fail the test, instead of ending the package's run with a panic.
func Test(t *testing.T, f func(*testing.T)) {
	t.Helper()
	if race.Enabled {
		narrow()
		defer widen()
	}
	defer reportLeftovers(t)
	synctest.Test(t, f)
}

// reportLeftovers recovers from the panic with which synctest reports blocked goroutines.
func reportLeftovers(t *testing.T) {
	r := recover()
	switch {
	case r == nil:
		return
	case !strings.Contains(fmt.Sprint(r), "blocked goroutines remain"):
		panic(r)
	case t.Failed(): // it has ended early, and has said why
		t.FailNow()
	}
	stacks := make([]byte, 1<<20)
	t.Fatalf("%v\n%s", r, stacks[:runtime.Stack(stacks, true)])
}

// processors counts the bubbles of parallel tests, the last of which gives back what the
// first has taken.
var processors struct {
	sync.Mutex
	bubbles, before int
}

func narrow() {
	processors.Lock()
	defer processors.Unlock()
	processors.bubbles++
	if processors.bubbles == 1 {
		processors.before = runtime.GOMAXPROCS(1)
	}
}

func widen() {
	processors.Lock()
	defer processors.Unlock()
	processors.bubbles--
	if processors.bubbles == 0 {
		runtime.GOMAXPROCS(processors.before)
	}
}
