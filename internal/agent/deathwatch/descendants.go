package deathwatch

import (
	"context"
	"errors"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// The control group of a dead process is read after a pause that doubles between these bounds. The kernel
// delays a notification that follows another, and drops it if the group is removed meanwhile. The pause
// grows because a shared group never empties, and a host may have hundreds of such members.
const (
	minRecheckPause = 10 * time.Millisecond
	maxRecheckPause = 500 * time.Millisecond
)

var (
	errNoCgroup = errors.New("no populated control group of cgroup version 2 was passed")
	errMoved    = errors.New("the process has left its control group")
	errExited   = errors.New("the process has exited already")
)

// requireCgroup makes the watch wait for the control group that the process has passed.
func (w *watch) requireCgroup() error {
	if w.cgroup != nil { // only this goroutine sets it
		return nil
	}
	g, err := openCgroup(w.in.takeFile(), w.p.cgroupID())
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.exited { // awaitDescendants has found nothing to wait for
		g.close()
		return errExited
	}
	w.cgroup = g
	w.work.Go(func() {
		// An exiting process closes its files before it leaves its group, and its pidfd tells of the
		// exit only afterwards. So the connection shows whether it has died or has been moved.
		switch {
		case !g.awaitEmpty():
		case w.hasHungUp():
			close(g.emptied)
		default:
			w.withdraw(errMoved)
			w.forget()
			close(g.abandoned)
		}
	})
	return nil
}

func (w *watch) hasHungUp() bool {
	if isHungUp(w.conn) { // first, because hungUp is set before the connection is closed
		return true
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.hungUp
}

// awaitDescendants is called when the process has exited. It reports whether all that counts as its
// work has ended too, and gives up when the lease must have expired.
func (w *watch) awaitDescendants(ctx context.Context) bool {
	w.mu.Lock()
	w.exited = true
	g := w.cgroup
	w.mu.Unlock()
	if g == nil {
		return true
	}
	// A move goes unnoticed if other processes stay in the group, or if the death follows at once.
	if id := w.p.cgroupID(); id != 0 && g.id != 0 && id != g.id {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, registry.MaxTTL)
	defer cancel()
	backoff := pause.Backoff{Min: minRecheckPause, Max: maxRecheckPause}
	for {
		select {
		case <-g.emptied:
			return true
		case <-g.abandoned:
			return false
		case <-ctx.Done():
			return false
		case <-time.After(backoff.Next()):
			g.recheck()
		}
	}
}
