package groups

import (
	"context"
	"time"
)

// catchUpLimit bounds the wait for an Observer to catch up. It covers the pause before a read, and
// that before the first poll of a new group.
const catchUpLimit = maxReadPause + urgentPoll

// awaitChanges returns when the latest Observation shows the changes that the watch has delivered
// so far. Without subscribers an Observer is in no hurry, and would miss a group that has just joined.
func (o *Observer) awaitChanges(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, catchUpLimit)
	defer cancel()
	asked := time.Now()
	changed, unsubscribe := o.Subscribe("")
	defer unsubscribe()
	var noted time.Time // when the watcher first looked for changes after the question
	for {
		latest := o.Latest()
		if latest.At.IsZero() || latest.Err != nil {
			return
		}
		if b := latest.behind; noted.IsZero() && !b.noted.Before(asked) {
			noted = b.noted
		}
		if !noted.IsZero() && latest.behind.isPast(noted) {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// isPast reports whether the facts show all changes that were noted up to a time.
func (b backlog) isPast(noted time.Time) bool {
	allRead := b.oldestUnread.IsZero() || b.oldestUnread.After(noted)
	return allRead && !b.undecided
}
