// Package pause provides waits that a context can interrupt, delays between attempts, and wakeups.
package pause

import (
	"context"
	"time"
)

// Sleep waits for d and reports true, or reports false as soon as ctx is done.
func Sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// UntilTick is like Sleep, but waits for the clock's next multiple of period. Waking an idle process
// costs more than most periodic checks do, and loops that use this share their wakeups.
func UntilTick(ctx context.Context, period time.Duration) bool {
	now := time.Now()
	return Sleep(ctx, now.Truncate(period).Add(period).Sub(now))
}

// WhileHeld calls acquire until it no longer reports that a port or file lock is held, for
// about a second at most or until ctx is done. Both can outlive their owner for a moment:
// in a killed process that is still exiting, or in a child between fork and exec.
func WhileHeld(ctx context.Context, acquire func() (held bool)) {
	// Counting attempts keeps a stalled machine from using up the time.
	for left := 100; acquire() && left > 0; left-- {
		if !Sleep(ctx, 10*time.Millisecond) {
			return
		}
	}
}

// Signal wakes the goroutine that waits on c, and never blocks. If c has a buffer of one, a signal
// is kept for the next wait, and further ones merge with it.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
