package registry

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

// A RecoveryWait holds a recovery or a restore back until the former owners have stopped.
//
// Both forget all leases. A member that hears nothing of that works on until its own deadline, so a
// registry that served at once would give its partitions a second owner. The zero value outlasts any session.
type RecoveryWait struct {
	// For is the longest session timeout of the members. Zero means [MaxTTL]; see also [NoWait].
	For time.Duration
	// Begins, if set, is called with the length of the wait when it begins.
	Begins func(time.Duration)
}

// NoWait, as the length of a [RecoveryWait], says that no former owner can still run.
const NoWait time.Duration = -1

// recoveryCheckPause is the pause between two checks of a wait.
const recoveryCheckPause = time.Second

// Await waits. The wait counts only while nothing can renew a lease. So Await keeps calling check, last
// when the time is over, and ends with the first error.
func (w RecoveryWait) Await(ctx context.Context, check func(context.Context) error) error {
	if w.For == NoWait {
		return nil
	}
	length := cmp.Or(max(w.For, 0), MaxTTL)
	end := time.Now().Add(length)
	if w.Begins != nil {
		w.Begins(length)
	}
	for over := false; !over; {
		if !pause.Sleep(ctx, min(recoveryCheckPause, time.Until(end))) {
			return fmt.Errorf("wait %gs for the former owners: %w", length.Seconds(), ctx.Err())
		}
		over = !time.Now().Before(end)
		if err := check(ctx); err != nil {
			return err
		}
	}
	return nil
}
