package wire

import (
	"context"
	"sync"

	"github.com/muster-io/muster/internal/base/pause"
)

// storedFactor is how many times its size a pipeline holds of requests that only wait for
// the disk. By default that exceeds a producer's buffer, so that reading and syncing overlap.
const storedFactor = 4

// Stored is like Reuse, for a request whose bytes are now in files. Such requests take little
// memory, so a connection may have four times Options.MaxInFlightBytes of them.
func (r *Request) Stored() {
	r.Reuse()
	if r.conn != nil && !r.stored {
		r.stored = true
		r.conn.pipeline.store(r.bytes)
	}
}

// pipeline bounds the requests of a connection that are read but not answered. The
// reader enters, the writer leaves; only the reader ever waits.
type pipeline struct {
	maxCount, maxBytes int

	mu           sync.Mutex
	count, bytes int
	stored       int // bytes of stored requests, which bytes leaves out
	memory       int // of the requests, with what was decoded from them

	left chan struct{} // capacity 1: somebody has left since the reader last looked
}

func newPipeline(maxCount, maxBytes int) pipeline {
	return pipeline{maxCount: maxCount, maxBytes: maxBytes, left: make(chan struct{}, 1)}
}

// enter waits until a request of n bytes fits. One that is larger than the whole
// pipeline fits when all others are stored. stop ends the wait like ctx does, with errDraining.
func (p *pipeline) enter(ctx context.Context, stop <-chan struct{}, n int) error {
	for !p.tryEnter(n) {
		select {
		case <-p.left:
		case <-stop:
			return errDraining
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

func (p *pipeline) tryEnter(n int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.count >= p.maxCount || p.bytes > 0 && p.bytes+n > p.maxBytes || p.stored/storedFactor >= p.maxBytes {
		return false
	}
	p.count++
	p.bytes += n
	return true
}

// store notes that a request of n bytes is stored.
func (p *pipeline) store(n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.bytes -= n
	p.stored += n
}

// hold notes that a request takes n bytes of memory more, and returns the sum.
func (p *pipeline) hold(n int) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.memory += n
	return p.memory
}

// leave makes room for another request.
func (p *pipeline) leave(r *Request) {
	p.mu.Lock()
	p.count--
	if r.stored {
		p.stored -= r.bytes
	} else {
		p.bytes -= r.bytes
	}
	p.memory -= r.loan.bytes
	p.mu.Unlock()
	pause.Signal(p.left) // the reader has not looked since; one wake-up is enough
}

// empty tells whether every request has been answered.
func (p *pipeline) empty() bool { return p.len() == 0 }

func (p *pipeline) len() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.count
}
