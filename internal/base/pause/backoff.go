package pause

import (
	"context"
	"math/rand/v2"
	"time"
)

// A Backoff gives the delays between attempts: Min at first, then twice the last one, up to Max.
type Backoff struct {
	Min, Max time.Duration
	// Jitter shortens each delay by a random part, up to half. Callers
	// that have failed at the same moment then do not return at the same moment.
	Jitter bool
	last   time.Duration
}

// Next returns the next delay.
func (b *Backoff) Next() time.Duration {
	b.last = b.After(b.last)
	if b.Jitter {
		return b.last - rand.N(b.last/2+1)
	}
	return b.last
}

// After returns the delay that follows last, for a caller that stores the delays itself.
func (b Backoff) After(last time.Duration) time.Duration { return min(max(2*last, b.Min), b.Max) }

// Wait sleeps for the next delay and reports true, or reports false as soon as ctx is done.
func (b *Backoff) Wait(ctx context.Context) bool { return Sleep(ctx, b.Next()) }

// Last returns the delay that Next last returned, without jitter, or 0 if there is none since Reset.
func (b *Backoff) Last() time.Duration { return b.last }

// Reset makes Min the next delay.
func (b *Backoff) Reset() { b.last = 0 }
