package oldclients

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// fullStore refuses writes while full is set.
type fullStore struct {
	registry.Store
	full atomic.Bool
}

func (s *fullStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if s.full.Load() {
		return registry.TxnResult{}, registry.ErrNoSpace
	}
	return s.Store.Txn(ctx, t)
}

func TestKeeperLosesNoClientToAFailureOrAStop(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := &fullStore{Store: memory.New()}
		var failing atomic.Bool
		k := New(Options{Store: st, NoteAttempt: func(_ retrylog.Subject, err error) { failing.Store(err != nil) }})
		wantStored := func(want int, when string) {
			t.Helper()
			synctest.Wait()
			if list, err := cutover.ReadOldClients(t.Context(), st, ""); err != nil || len(list) != want {
				t.Fatalf("%s, the registry has %v, %v", when, list, err)
			}
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go k.Run(ctx)

		st.full.Store(true)
		k.Note("job", "10.0.0.1:5000")
		k.Note("job", "10.0.0.1:5001")
		synctest.Wait()
		if err := k.Save(ctx); !errors.Is(err, registry.ErrNoSpace) || !failing.Load() {
			t.Errorf("Save returns %v; the failure is reported: %v", err, failing.Load())
		}
		st.full.Store(false)
		time.Sleep(savePause)
		wantStored(1, "after the failure")

		k.Note("job", "[::1]:5000")
		stop()
		wantStored(2, "after the stop")
	})
}
