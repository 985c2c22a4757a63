package consumer

import "github.com/muster-io/muster/registry"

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
