package bubble_test

import (
	"os"
	"os/exec"
	"runtime"
	"strings"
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

func TestLeftoversFailOnlyTheirTest(t *testing.T) {
	const variable = "LEAVE_GOROUTINES"
	if os.Getenv(variable) != "" {
		for name, end := range map[string]func(*testing.T){"fatal": (*testing.T).FailNow, "leak": func(*testing.T) {}} {
			t.Run(name, func(t *testing.T) {
				bubble.Test(t, func(t *testing.T) {
					go func() { select {} }()
					end(t)
				})
			})
		}
		return
	}
	t.Setenv(variable, "1")
	out, _ := exec.CommandContext(t.Context(), os.Args[0], "-test.run="+t.Name()).CombinedOutput()
	for _, want := range []string{"FAIL: " + t.Name() + "/fatal", "FAIL: " + t.Name() + "/leak", "select (no cases)"} {
		if !strings.Contains(string(out), want) {
			t.Errorf("no %q in:\n%s", want, out)
		}
	}
}
