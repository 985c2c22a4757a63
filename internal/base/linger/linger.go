// Package linger wakes a loop that writes requests in batches.
//
// Clients that wait for each answer tend to split into two batches that take turns, so each
// request waits for two writes. A Signal merges them: after a write, the loop lingers until the
// clients that it has answered are back. If they stay away, it stops lingering for a while.
package linger

import (
	"context"
	"sync/atomic"
	"time"
)

const (
	// limit is the usual bound on the delay of a request.
	limit = time.Millisecond
	// maxSkips bounds the batches between two attempts that fail.
	maxSkips = 255
)

// A Signal connects any number of clients with one loop.
type Signal struct {
	limit   time.Duration
	wake    chan struct{}
	missing atomic.Int64 // requests that the loop lingers for

	// These belong to the loop.
	skips, backoff int
}

// New returns a signal that has seen no request.
func New() *Signal { return NewWithLimit(limit) }

// NewWithLimit is New for a loop with slow writes, which may delay a request for longer.
func NewWithLimit(d time.Duration) *Signal { return &Signal{limit: d, wake: make(chan struct{}, 1)} }

// Arrived is called after a request has been queued.
func (s *Signal) Arrived() {
	if s.missing.Add(-1) <= 0 {
		select {
		case s.wake <- struct{}{}:
		default:
		}
	}
}

// Wait is called when the queue is empty. It returns when it may no longer be, or ctx ends.
func (s *Signal) Wait(ctx context.Context) {
	select {
	case <-s.wake:
	case <-ctx.Done():
	}
}

// Answer calls answer, which completes n requests, and may then linger for as many new ones.
// It lingers no longer than their write took, which is all that it could save. The loop must
// look at its queue before it calls Wait.
func (s *Signal) Answer(n int, took time.Duration, answer func()) {
	if s.skips > 0 || n <= 1 { // a timer would slow a lone client down
		s.skips = max(s.skips-1, 0)
		answer()
		return
	}
	s.missing.Store(int64(n))
	defer s.missing.Store(0)
	answer()
	timeout := time.NewTimer(min(took, s.limit))
	defer timeout.Stop()
	for s.missing.Load() > 0 {
		select {
		case <-s.wake:
		case <-timeout.C:
			s.backoff = min(2*s.backoff+1, maxSkips)
			s.skips = s.backoff
			return
		}
	}
	s.backoff = max(s.backoff-1, 0) * 7 / 8
}
