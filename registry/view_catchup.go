package registry

import (
	"context"
	"fmt"
	"time"

	"github.com/muster-io/muster/internal/pause"
)

// maxCatchUpPause bounds the pause between two requests for progress in CatchUp.
const maxCatchUpPause = 100 * time.Millisecond

// CatchUp waits until the View shows the given revision or a later one, and fails if ctx ends
// first. To see every write so far, pass the revision that a read of the store has just returned.
func (v *View) CatchUp(ctx context.Context, revision int64) error {
	backoff := pause.Backoff{Min: time.Millisecond, Max: maxCatchUpPause}
	for v.Revision() < revision {
		// A write outside the View's prefixes causes no watch event, so only a progress report
		// can bring the View to that write's revision.
		_ = v.store.RequestProgress(ctx) // after an error, the next round asks again
		if !backoff.Wait(ctx) {
			return fmt.Errorf("at revision %d of %d: %w", v.Revision(), revision, context.Cause(ctx))
		}
	}
	return nil
}
