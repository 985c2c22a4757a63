package consumer

import (
	"time"

	"github.com/muster-io/muster/registry"
)

// SetIdleWait sets how long the fetches of an idle consumer wait. Call it before Run.
func (c *Consumer) SetIdleWait(wait time.Duration) { c.idleWait = wait }

// Releasing reports whether the consumer owns p and has begun to release it. From then on it
// delivers no further record of p. No listener tells this: Rebalanced comes just before, and
// Revoked only after the handler has returned.
func (c *Consumer) Releasing(p registry.Partition) bool {
	o := c.driver.Load().table.get(p)
	if o == nil {
		return false
	}
	select {
	case <-o.Revoked():
		return true
	default:
		return false
	}
}

// BufferFull reports whether the consumer has stopped fetching p, which it must own.
func (c *Consumer) BufferFull(p registry.Partition) bool {
	return c.driver.Load().table.get(p).halted()
}

func (o *delivery) halted() bool {
	defer o.d.turns.lock().unlock()
	return o.seat.Halted()
}

// BufferedBytes returns the size of the undelivered fetches of partitions that the consumer owns.
func (c *Consumer) BufferedBytes(partitions ...registry.Partition) (n int) {
	for _, p := range partitions {
		q := c.driver.Load().table.get(p).queue
		q.mu.Lock()
		n += q.bytes + q.inHand
		q.mu.Unlock()
	}
	return n
}

// WithStopLimit returns the configuration with another time in place of DefaultLeaveTimeout.
func (c Config) WithStopLimit(limit time.Duration) Config {
	c.stopLimit = limit
	return c
}
