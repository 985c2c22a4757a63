package wire

import (
	"context"
	"sync"

	"github.com/muster-io/muster/internal/pause"
)

// storedWindows is how many times its size a window holds of requests that only wait for
// the disk. By default that exceeds a producer's buffer, so that reading and syncing overlap.
const storedWindows = 4

// Stored is like Reuse, for a request whose bytes are now in files. Such requests take little
// memory, so a connection may have four times Options.MaxInFlightBytes of them.
func (r *Request) Stored() {
	r.Reuse()
	if r.conn != nil && !r.stored {
		r.stored = true
		r.conn.window.store(r.bytes)
	}
}

// window bounds the requests of a connection that are read but not answered. The
// reader enters, the writer leaves; only the reader ever waits.
type window struct {
	maxCount, maxBytes int

	mu           sync.Mutex
	count, bytes int
	stored       int // bytes of stored requests, which bytes leaves out
	memory       int // of the requests, with what was decoded from them

	left chan struct{} // capacity 1: somebody has left since the reader last looked
}

func newWindow(maxCount, maxBytes int) window {
	return window{maxCount: maxCount, maxBytes: maxBytes, left: make(chan struct{}, 1)}
}

// enter waits until a request of n bytes fits. One that is larger than the whole
// window fits when all others are stored. stop ends the wait like ctx does, with errDraining.
func (w *window) enter(ctx context.Context, stop <-chan struct{}, n int) error {
	for !w.tryEnter(n) {
		select {
		case <-w.left:
		case <-stop:
			return errDraining
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

func (w *window) tryEnter(n int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.count >= w.maxCount || w.bytes > 0 && w.bytes+n > w.maxBytes || w.stored/storedWindows >= w.maxBytes {
		return false
	}
	w.count++
	w.bytes += n
	return true
}

// store notes that a request of n bytes is stored.
func (w *window) store(n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.bytes -= n
	w.stored += n
}

// hold notes that a request takes n bytes of memory more, and returns the sum.
func (w *window) hold(n int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.memory += n
	return w.memory
}

// leave makes room for another request.
func (w *window) leave(r *Request) {
	w.mu.Lock()
	w.count--
	if r.stored {
		w.stored -= r.bytes
	} else {
		w.bytes -= r.bytes
	}
	w.memory -= r.loan.bytes
	w.mu.Unlock()
	pause.Signal(w.left) // the reader has not looked since; one wake-up is enough
}

// empty tells whether every request has been answered.
func (w *window) empty() bool { return w.len() == 0 }

func (w *window) len() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.count
}
