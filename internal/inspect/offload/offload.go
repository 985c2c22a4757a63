// Package offload moves slow groups out of a loop over all groups, so that they do not delay the
// others.
package offload

import (
	"maps"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/contain"
)

const (
	// Patience is how long Run waits for a group. One that takes longer counts as slow.
	Patience = 50 * time.Millisecond
	// maxAside bounds the processors and the memory of the work that Run has left behind.
	maxAside = 4
	// restRatio keeps a slow group at about a tenth of a processor.
	restRatio = 10
	// forgetAfter is how long a group without work counts as slow.
	forgetAfter = 10 * time.Minute
)

// Workers runs the work of groups. Slow groups take turns in one worker, and each rests after its
// work. Only the loop's goroutine may call the methods.
type Workers struct {
	maxRest time.Duration
	work    sync.WaitGroup
	done    chan func()

	busy     map[string]bool
	slow     map[string]time.Time // until when each rests
	slowBusy bool
	waited   time.Duration
}

// New returns Workers in which a group rests for maxRest at most. The caller must Close them.
func New(maxRest time.Duration) *Workers {
	return &Workers{maxRest: maxRest, done: make(chan func(), maxAside), busy: map[string]bool{}, slow: map[string]time.Time{}}
}

// Busy reports whether the group has work that is not finished.
func (w *Workers) Busy(group string) bool { return w.busy[group] }

// Free reports whether Run may be called for the group now.
func (w *Workers) Free(group string) bool {
	until, slow := w.slow[group]
	return !w.busy[group] && len(w.busy) < maxAside && !(slow && (w.slowBusy || time.Now().Before(until)))
}

// Run calls work in another goroutine, and then finish in the loop's: before it returns if the
// work is quick, and otherwise in a later Run or through Done. A panic of work continues there.
func (w *Workers) Run(group string, work, finish func()) {
	_, slow := w.slow[group]
	w.busy[group], w.slowBusy = true, w.slowBusy || slow
	w.work.Go(func() {
		began := time.Now()
		p := contain.Catch(work)
		took := time.Since(began)
		w.done <- func() {
			w.slowBusy = w.slowBusy && !slow
			w.release(group, took)
			p.Resume()
			finish()
		}
	})
	if slow {
		return
	}
	for late := time.After(Patience); w.busy[group]; {
		select {
		case finish := <-w.done:
			finish()
		case <-late:
			w.waited += Patience
			return
		}
	}
}

// Waited returns how long Run has waited for work that it then left behind, in all.
func (w *Workers) Waited() time.Duration { return w.waited }

func (w *Workers) release(group string, took time.Duration) {
	delete(w.busy, group)
	delete(w.slow, group)
	if now := time.Now(); took > Patience {
		maps.DeleteFunc(w.slow, func(_ string, until time.Time) bool { return now.Sub(until) > forgetAfter })
		w.slow[group] = now.Add(min(restRatio*took, w.maxRest))
	}
}

// Done delivers a function for each work that Run has left behind. The loop must call it.
func (w *Workers) Done() <-chan func() { return w.done }

// Close waits for the work under way, and drops its results.
func (w *Workers) Close() { w.work.Wait() }

// Each calls work for the numbers below n, a few at a time, so that slow groups do not add up
// for those who look once.
func Each(n int, work func(i int)) {
	contain.Each(n, maxAside, work)
}
