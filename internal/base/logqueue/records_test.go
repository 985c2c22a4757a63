package logqueue

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/muster-io/muster/internal/testkit/logtest"
)

func TestNilLoggerPassesWarningsToTheDefault(t *testing.T) {
	log, flush := OrDefault(nil)
	out := logtest.Default(t) // set after the logger was made
	log = log.With("group", "g").WithGroup("of")
	log.Info("joined")
	log.Warn("no topic", "topic", "t")
	log.Error("failed", "error", errors.New("cause"))
	flush()
	if out.Contains("joined") || !out.HasLine("WARN", "no topic", "group=g", "of.topic=t") || !out.HasLine("ERROR", "of.error=cause") {
		t.Errorf("the log is:\n%s", out)
	}
}

func TestBlockedHandlerHoldsNobodyUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := logtest.NewBlocked()
		log, flush := Unblocked(out.Logger())
		list := []string{"before"}
		log.Info("first")
		log.Warn("second", "list", list)
		list[0] = "after"
		for range 2 * Size >> 20 {
			log.Warn("long", "text", strings.Repeat("x", 1<<20))
		}
		log.Warn("last")
		flush() // gives up
		out.Release()
		flush()
		if !out.HasLine("INFO", "first") || !out.HasLine("second", "[before]") || !out.HasLine("were dropped", "dropped=5") || !out.HasLine("last") {
			t.Errorf("the log is:\n%s", strings.ReplaceAll(out.String(), "xx", ""))
		}
	})
}

// Otherwise each session of a member would wait for a blocked handler when it closes.
func TestOnlyTheCreatorOfAQueueFlushesIt(t *testing.T) {
	outer, _ := OrDefault(nil)
	outer = outer.With("member", "m")
	if inner, _ := Unblocked(outer); inner != outer {
		t.Error("a queue has got a second one")
	}
}
