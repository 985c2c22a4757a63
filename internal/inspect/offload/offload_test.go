package offload_test

import (
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/offload"
	"github.com/muster-io/muster/internal/testkit/bubble"
)

func TestSlowGroupsTakeTurnsAndRest(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l, finished, began := offload.New(time.Minute), "", time.Now()
		defer l.Close()
		run := func(group string, takes time.Duration) {
			t.Helper()
			if !l.Free(group) {
				t.Fatalf("%s is not free after %s", group, time.Since(began))
			}
			l.Run(group, func() { time.Sleep(takes) }, func() { finished += group })
		}
		run("a", time.Second)
		run("b", time.Second)
		if run("q", 0); finished != "q" || time.Since(began) != 2*offload.Patience || l.Free("a") {
			t.Fatalf("finished %q after %s", finished, time.Since(began))
		}
		(<-l.Done())()
		(<-l.Done())()
		if time.Sleep(9 * time.Second); l.Free("a") {
			t.Fatal("a slow group does not rest")
		}
		time.Sleep(time.Second)
		began = time.Now()
		run("a", time.Millisecond)
		if run("q", 0); l.Free("b") || time.Since(began) != 0 {
			t.Fatal("two slow groups run at once, or Run has waited for one")
		}
		(<-l.Done())()
		if run("a", time.Millisecond); finished != "qabqaa" || !l.Free("b") {
			t.Fatalf("finished %q; a group that has become quick must be waited for", finished)
		}
	})
}
