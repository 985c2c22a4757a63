package coordinator

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

func leadMemLog(t *testing.T, opts Options[*toy]) (*Runtime[*toy], *memLog) {
	opts.New = newToy
	r, log := New(opts), newMemLog()
	t.Cleanup(r.Close)
	r.Lead(0, log)
	synctest.Wait()
	return r, log
}

func isOpen(call *Call) bool {
	synctest.Wait()
	select {
	case <-call.Done():
		return false
	default:
		return true
	}
}

func TestHeldCallsEndByALaterEvent(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var held []*Call
		release := func(i int) Result { return Result{Once: true, Release: []*Call{held[i], held[i]}} }
		r, _ := leadMemLog(t, Options[*toy]{MaxQueued: 1, OnTimer: func(*toy, string, time.Time) Result { return release(1) }})
		for range 3 {
			call := r.Hold(0, func(_ *toy, call *Call, now time.Time) Result {
				held = append(held, call)
				return Result{Timers: []Timer{{Key: "t", At: now.Add(deadline / 2)}}}
			})
			if !isOpen(call) || r.Queued() != 0 {
				t.Fatalf("open: %v, queued: %d; want an open call that does not count", isOpen(call), r.Queued())
			}
		}
		r.Submit(0, func(*toy, time.Time) Result { return release(0) })
		for i, by := range []string{"a request", "a timer"} {
			if err := awaitCall(t, held[i]); err != nil || !isOpen(held[i+1]) {
				t.Errorf("released by %s: %v; the next call is open: %v", by, err, isOpen(held[i+1]))
			}
		}
		r.Resign(0)
		if err := awaitCall(t, held[2]); !errors.Is(err, ErrNotCoordinator) {
			t.Errorf("after Resign: %v", err)
		}
	})
}

func TestPostIgnoresTheQueueLimit(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r, _ := leadMemLog(t, Options[*toy]{MaxQueued: 1})
		r.Submit(0, put("a", "1"))
		if err := awaitCall(t, r.Submit(0, barrier)); !errors.Is(err, ErrOverloaded) {
			t.Fatalf("second call: %v", err)
		}
		ran := false
		r.Post(0, func(*toy, time.Time) Result { ran = true; return Result{} })
		if synctest.Wait(); !ran {
			t.Error("the posted operation did not run")
		}
	})
}

func TestOnceLearnsTheOutcomeOfItsWrite(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*memLog)
		size    int
		want    error
	}{
		"committed":                   {func(l *memLog) { l.following(true) }, 1, nil},
		"timed out":                   {func(*memLog) {}, 1, ErrTimedOut},
		"too large":                   {func(*memLog) {}, 2000, ErrTooLarge},
		"refused":                     {func(l *memLog) { l.refusing(kerr.KafkaStorageError) }, 1, ErrNotCoordinator},
		"refused after another batch": {func(l *memLog) { l.refusing(kerr.KafkaStorageError) }, 600, ErrNotCoordinator},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				r, log := leadMemLog(t, Options[*toy]{MaxBatchBytes: 1000})
				c.prepare(log)
				sameTurn := make(chan struct{})
				r.Submit(0, func(*toy, time.Time) Result { <-sameTurn; return Result{} })
				synctest.Wait()
				var ran []string
				var got error
				r.Submit(0, put("a", string(make([]byte, 600))))
				r.Submit(0, func(*toy, time.Time) Result { ran = append(ran, "change"); return Result{Once: true} })
				call := r.Hold(0, func(_ *toy, call *Call, _ time.Time) Result {
					ran = append(ran, "write")
					return Result{Records: []Record{{Key: []byte("b"), Value: make([]byte, c.size)}}, Written: func(err error, _ time.Time) Result {
						ran, got = append(ran, "written"), err
						return Result{Release: []*Call{call}}
					}}
				})
				close(sameTurn)
				if err := awaitCall(t, call); err != nil || !errors.Is(got, c.want) || !slices.Equal(ran, []string{"change", "write", "written"}) {
					t.Errorf("call: %v; ran %q; write: %v, want %v", err, ran, got, c.want)
				}
			})
		})
	}
}
