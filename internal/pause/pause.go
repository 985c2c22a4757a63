// Package pause provides a sleep that a context can interrupt.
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
