package storage_test

import (
	"errors"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/muster-io/muster/broker/internal/storage"
)

// Who follows a log and finds it readable hears of it once more when it is not, also if it
// had failed before: there may be another one in its place.
func TestFollowersHearOfTheEnd(t *testing.T) {
	for _, fails := range []bool{false, true} {
		f := newFaults(storage.NewMemFS(), storage.OpSync, ".log")
		l, _ := open(t, f, storage.Options{})
		appendDurably(t, l, plain(1, 0, 10))
		if fails {
			f.set(syscall.EIO)
			if err := l.AwaitDurable(t.Context(), appendTo(t, l, plain(1, 0, 10)).Next); err == nil {
				t.Fatal("the log has not failed")
			}
		}
		var told atomic.Int64
		defer l.Follow(func() { told.Add(1) })()
		if r, err := l.Region(l.Durable(), 1); r != nil || err != nil {
			t.Fatalf("read at the end: %v, %v", r, err)
		}
		before := told.Load()
		if err := l.Close(); err != nil != fails {
			t.Fatal(err)
		}
		if told.Load() == before {
			t.Errorf("failed: %v: nothing was told", fails)
		}
		if _, err := l.Region(l.Durable(), 1); !errors.Is(err, storage.ErrClosed) {
			t.Errorf("failed: %v: read after the end: %v", fails, err)
		}
	}
}
