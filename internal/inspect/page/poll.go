package page

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/pause"
)

// retryGap is the shortest time between the starts of two reads of a poll. It keeps a viewer
// who comes and goes from restarting the read without a limit.
const retryGap = 3 * time.Second

// A poll repeats a slow read while a stream watches it. Its watchers take turns, so there
// is one read at a time however many there are, and none without them.
type poll[T any] struct {
	interval time.Duration // from the end of one read to the start of the next
	read     func(context.Context) *T

	turn   chan struct{}
	next   time.Time     // guarded by turn
	began  time.Time     // likewise
	soon   chan struct{} // signalled by hurry
	busy   atomic.Bool
	latest atomic.Pointer[T] // nil until a read has ended
}

func newPoll[T any](interval time.Duration, read func(context.Context) *T) *poll[T] {
	return &poll[T]{interval: interval, read: read, turn: make(chan struct{}, 1), soon: make(chan struct{}, 1)}
}

// hurry cuts the wait for the next read down to retryGap.
func (p *poll[T]) hurry() { pause.Signal(p.soon) }

// await reports false if ctx ends before the next read is due.
func (p *poll[T]) await(ctx context.Context) bool {
	select {
	case <-time.After(time.Until(p.next)):
	case <-p.soon:
		pause.Sleep(ctx, time.Until(p.began.Add(retryGap)))
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// A watcher owns the goroutines of one stream's polls.
type watcher struct {
	ctx    context.Context
	cancel context.CancelFunc
	work   contain.Group
	wake   chan struct{} // signalled after each read; other watchers notice at their heartbeat
}

// watch keeps p fresh until the watcher's context ends.
func (p *poll[T]) watch(w *watcher) {
	w.work.Go(func() {
		defer w.cancel() // a panic must end the stream, in whose handler it continues
		select {
		case p.turn <- struct{}{}:
			defer func() { p.busy.Store(false); <-p.turn }()
		case <-w.ctx.Done():
			return
		}
		for p.await(w.ctx) {
			p.began = time.Now()
			p.next = p.began.Add(retryGap)
			p.busy.Store(true)
			if result := p.read(w.ctx); w.ctx.Err() == nil {
				p.latest.Store(result)
				p.next = time.Now().Add(p.interval)
				select {
				case <-p.soon: // it was about the result before
				default:
				}
			}
			p.busy.Store(false)
			pause.Signal(w.wake)
		}
	})
}
