// Package recoverywait lets a command hold a recovery or a restore back until the former owners have stopped.
//
// Both forget all leases. A member that hears nothing of that works on until its own deadline, so a
// registry that served at once would give its partitions a second owner.
//
// The wait travels in the context, because the signatures of the functions that recover are released.
package recoverywait

import (
	"context"
	"fmt"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

// A Wait is the time for which a member may still work.
type Wait struct {
	For time.Duration
	// Begins is called when the wait begins, unless For is 0. It may be nil.
	Begins func()
}

type key struct{}

// With returns a context that carries w.
func With(ctx context.Context, w Wait) context.Context { return context.WithValue(ctx, key{}, w) }

// checkPause is the pause between two checks of a wait.
const checkPause = time.Second

// Await waits as ctx says, which by default is not at all. The wait counts only while nothing can renew a
// lease. So Await keeps calling check, last when the time is over, and ends with the first error.
func Await(ctx context.Context, check func(context.Context) error) error {
	w, _ := ctx.Value(key{}).(Wait)
	if w.For <= 0 {
		return nil
	}
	end := time.Now().Add(w.For)
	if w.Begins != nil {
		w.Begins()
	}
	for over := false; !over; {
		if !pause.Sleep(ctx, min(checkPause, time.Until(end))) {
			return fmt.Errorf("wait for the former owners: %w", ctx.Err())
		}
		over = !time.Now().Before(end)
		if err := check(ctx); err != nil {
			return err
		}
	}
	return nil
}
