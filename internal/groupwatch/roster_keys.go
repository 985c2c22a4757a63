package groupwatch

import (
	"context"
	"time"

	"github.com/muster-io/muster/registry"
)

// keysWait bounds how long Keys waits for the Roster's first read of the registry.
const keysWait = 5 * time.Second

// Keys returns the topics (prefix 0), the keys of groups (1) and the ZooKeeper sessions (2)
// from memory. With current, it first catches up with the registry, if that answers.
func (r *Roster) Keys(ctx context.Context, current bool) (registry.Snapshot, error) {
	select {
	case <-r.opened:
	default:
		limited, cancel := context.WithTimeout(ctx, keysWait)
		defer cancel()
		if err := r.await(limited); err != nil {
			return registry.Snapshot{}, err
		}
	}
	if current {
		r.catchUp(ctx)
	}
	return r.follower.view.Snapshot(), nil
}
