package pause

import (
	"os/exec"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/isolate"
)

func TestTimedCountsAWait(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		if ran, stood := Timed(func() { time.Sleep(time.Second) }); ran != time.Second || stood != 0 {
			t.Errorf("ran for %s, stood for %s", ran, stood)
		}
	})
}

func TestTimedLeavesOutASuspension(t *testing.T) {
	if !isolate.Run(t, nil) {
		return
	}
	ran, stood := Timed(func() {
		if err := exec.Command("sh", "-c", "kill -STOP $PPID; sleep 0.3; kill -CONT $PPID").Run(); err != nil {
			t.Error(err)
		}
	})
	if stood < 200*time.Millisecond {
		t.Errorf("ran for %s, stood for %s", ran, stood)
	}
}
