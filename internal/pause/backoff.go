package pause

import (
	"context"
	"math/rand/v2"
	"time"
)

// A Backoff gives the delays between attempts: Min at first, then twice the last one, up to Max.
type Backoff struct {
	Min, Max time.Duration
	// Jitter makes Wait sleep for a random part of the delay, from half to all of it. Callers
	// that have failed at the same moment then do not return at the same moment.
	Jitter bool
	last   time.Duration
}

// Next returns the next delay.
func (b *Backoff) Next() time.Duration {
	b.last = b.After(b.last)
	return b.last
}

// After returns the delay that follows last, for a caller that stores the delays itself.
func (b Backoff) After(last time.Duration) time.Duration { return min(max(2*last, b.Min), b.Max) }

// Wait sleeps for the next delay and reports true, or reports false as soon as ctx is done.
func (b *Backoff) Wait(ctx context.Context) bool {
	delay := b.Next()
	if b.Jitter {
		delay -= rand.N(delay/2 + 1)
	}
	return Sleep(ctx, delay)
}

// Last returns the delay that Next last returned, or 0 if there is none since Reset.
func (b *Backoff) Last() time.Duration { return b.last }

// Reset makes Min the next delay.
func (b *Backoff) Reset() { b.last = 0 }
