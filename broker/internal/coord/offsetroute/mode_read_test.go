package offsetroute

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// slowReads delays transactions, and fails the first that can be shared.
type slowReads struct {
	registry.Store
	calls atomic.Int32
}

func (s *slowReads) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	time.Sleep(time.Millisecond)
	if s.calls.Add(1) == maxModeReads+1 {
		return registry.TxnResult{}, errors.New("given up")
	}
	return s.Store.Txn(ctx, t)
}

func TestModeReadsShareTransactions(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const groups = 500
		st := &slowReads{Store: memory.New()}
		for i := 0; i < groups; i += 3 {
			op := registry.Put(fmt.Sprint("/config/groups/", i), []byte(`{"version":1,"config":{"offsets.dual.commit":"true"}}`), 0)
			if _, err := st.Store.Txn(t.Context(), registry.Txn{Then: []registry.Op{op}}); err != nil {
				t.Fatal(err)
			}
		}
		modes := newModeCache(&Options{Store: st})
		var failed atomic.Int32
		var wg sync.WaitGroup
		for i := range groups {
			wg.Go(func() {
				if known, err := modes.read(t.Context(), fmt.Sprint(i)); err != nil {
					failed.Add(1)
				} else if known.dualCommit != (i%3 == 0) {
					t.Errorf("group %d: %+v", i, known)
				}
			})
		}
		if wg.Wait(); failed.Load() != 1 || st.calls.Load() > groups/10 {
			t.Errorf("%d reads failed in %d transactions", failed.Load(), st.calls.Load())
		}
	})
}
