package registry

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

// ErrTakenAway means that someone else has deleted or replaced the key of an ownership or
// registration, or bound it to another lease.
var ErrTakenAway = errors.New("key was taken away")

const (
	minWatchPause  = 20 * time.Millisecond
	maxWatchPause  = time.Second
	watchCallLimit = 20 * time.Second
)

// waitFree waits until the key is deleted, its watch ends or ctx ends; the caller then reads
// the key again. The watch starts right after seen.ModRevision, so it misses no deletion.
func waitFree(ctx context.Context, st Store, seen KV) {
	watch, cancel := context.WithCancel(ctx)
	defer cancel()
	for r := range st.WatchKey(watch, seen.Key, seen.ModRevision+1, WatchHints{NoPrevious: true}) {
		if r.Err != nil {
			break
		}
		for _, e := range r.Events {
			// A new create revision means that the key was deleted in between.
			if e.Deleted || e.CreateRevision != seen.CreateRevision {
				return
			}
		}
	}
	pause.Sleep(ctx, minWatchPause)
}

// watchHeld waits until the key no longer has the given create revision and lease, and then
// returns an error that wraps ErrTakenAway. If ctx ends or the store closes first, it returns the cause.
func watchHeld(ctx context.Context, st Store, key string, created int64, lease LeaseID) error {
	from := created + 1
	lost := func(kv KV) error {
		switch {
		case kv.CreateRevision == 0:
			return fmt.Errorf("%w: %s was deleted", ErrTakenAway, key)
		case kv.CreateRevision != created:
			return fmt.Errorf("%w: %w", ErrTakenAway, &HeldError{KV: kv})
		case kv.Lease != lease:
			return fmt.Errorf("%w: %s was bound to lease %s", ErrTakenAway, key, LeaseText(kv.Lease))
		}
		return nil
	}
	backoff := pause.Backoff{Min: minWatchPause, Max: maxWatchPause, Jitter: true}
	for {
		next, err := watchOnce(ctx, st, key, from, lost)
		if err != nil {
			return err
		}
		if next > from {
			backoff.Reset()
		}
		from = next
		if !backoff.Wait(ctx) {
			return context.Cause(ctx)
		}
		// The history may have been compacted, so check the key's current state.
		limited, cancel := context.WithTimeout(ctx, watchCallLimit)
		kv, revision, err := GetKey(limited, st, key)
		cancel()
		if errors.Is(err, ErrStoreClosed) {
			return err
		}
		if err != nil {
			continue
		}
		if kv == nil {
			kv = &KV{Key: key}
		}
		if err := lost(*kv); err != nil {
			return err
		}
		from = max(from, revision+1)
	}
}

// watchOnce follows a key until the watch ends or lost returns an error. It returns the
// revision from which to continue.
func watchOnce(ctx context.Context, st Store, key string, from int64, lost func(KV) error) (int64, error) {
	watch, cancel := context.WithCancel(ctx)
	defer cancel()
	for r := range st.WatchKey(watch, key, from, WatchHints{NoPrevious: true}) {
		if r.Err != nil {
			break
		}
		for _, e := range r.Events {
			kv := e.KV
			if e.Deleted {
				kv = KV{Key: key}
			}
			if err := lost(kv); err != nil {
				return from, err
			}
		}
		from = max(from, r.Revision+1)
	}
	if ctx.Err() != nil {
		return from, context.Cause(ctx)
	}
	return from, nil
}
