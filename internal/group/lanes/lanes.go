// Package lanes moves slow groups out of a loop over all groups, so that they do not delay the
// others.
package lanes

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/monitor/contain"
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

// Lanes runs the work of groups. Slow groups take turns in one lane, and each rests after its
// work. Only the loop's goroutine may call the methods.
type Lanes struct {
	maxRest time.Duration
	work    sync.WaitGroup
	done    chan func()

	busy     map[string]bool
	slow     map[string]time.Time // until when each rests
	slowBusy bool
	waited   time.Duration
}

// New returns Lanes in which a group rests for maxRest at most. The caller must Close them.
func New(maxRest time.Duration) *Lanes {
	return &Lanes{maxRest: maxRest, done: make(chan func(), maxAside), busy: map[string]bool{}, slow: map[string]time.Time{}}
}

// Busy reports whether the group has work that is not finished.
func (l *Lanes) Busy(group string) bool { return l.busy[group] }

// Free reports whether Run may be called for the group now.
func (l *Lanes) Free(group string) bool {
	until, slow := l.slow[group]
	return !l.busy[group] && len(l.busy) < maxAside && !(slow && (l.slowBusy || time.Now().Before(until)))
}

// Run calls work in another goroutine, and then finish in the loop's: before it returns if the
// work is quick, and otherwise in a later Run or through Done. A panic of work continues there.
func (l *Lanes) Run(group string, work, finish func()) {
	_, slow := l.slow[group]
	l.busy[group], l.slowBusy = true, l.slowBusy || slow
	l.work.Go(func() {
		began := time.Now()
		p := contain.Catch(work)
		took := time.Since(began)
		l.done <- func() {
			l.slowBusy = l.slowBusy && !slow
			l.release(group, took)
			p.Resume()
			finish()
		}
	})
	if slow {
		return
	}
	for late := time.After(Patience); l.busy[group]; {
		select {
		case finish := <-l.done:
			finish()
		case <-late:
			l.waited += Patience
			return
		}
	}
}

// Waited returns how long Run has waited for work that it then left behind, in all.
func (l *Lanes) Waited() time.Duration { return l.waited }

func (l *Lanes) release(group string, took time.Duration) {
	delete(l.busy, group)
	delete(l.slow, group)
	if now := time.Now(); took > Patience {
		maps.DeleteFunc(l.slow, func(_ string, until time.Time) bool { return now.Sub(until) > forgetAfter })
		l.slow[group] = now.Add(min(restRatio*took, l.maxRest))
	}
}

// Done delivers a function for each work that Run has left behind. The loop must call it.
func (l *Lanes) Done() <-chan func() { return l.done }

// Close waits for the work under way, and drops its results.
func (l *Lanes) Close() { l.work.Wait() }

// Each calls work for the numbers below n, a few at a time, so that slow groups do not add up
// for those who look once.
func Each(n int, work func(i int)) {
	var next atomic.Int64
	var workers contain.Group
	for range min(n, maxAside) {
		workers.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				work(i)
			}
		})
	}
	workers.Wait()
}
