package transfer_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// joinBefore creates a key before its nth transaction.
type joinBefore struct {
	registry.Store
	w   *world
	n   int
	key string
}

func (s *joinBefore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if s.n--; s.n == 0 {
		s.w.put(s.key, `{"version":1,"type":"classic"}`)
	}
	return s.Store.Txn(ctx, t)
}

func TestClassicMemberJoinsDuringAChange(t *testing.T) {
	reset := func(w *world) error { return w.execute(w.plan(transfer.Reset{Aim: transfer.ToEarliest}), 0) }
	for name, c := range map[string]struct {
		txn    int
		change func(*world) error
	}{
		"reset, saving":  {1, reset},
		"reset, writing": {2, reset},
		"import": {1, func(w *world) error {
			_, err := w.Import(t.Context(), transfer.Import{Lines: lines(t, "/consumers/g/offsets/orders/0:50\n")})
			return err
		}},
		"delete": {1, func(w *world) error {
			_, err := w.Delete(t.Context(), transfer.Deletion{Group: "g", From: transfer.Which{Registry: true}})
			return err
		}},
	} {
		for _, key := range []string{root.Group("g").Protocol(), root.Group("g").Mixed()} {
			w := newWorld(t)
			w.commit("g", partition(1, 0), "10")
			w.logs = logs{"orders/0": {0, 100}, "orders/1": {}, "orders/2": {}}
			w.Registry = &joinBefore{w.st, w, c.txn, key}
			if err := c.change(w); !errors.Is(err, registry.ErrGroupProtocol) || !strings.Contains(err.Error(), "or wait") || w.orders("g") != "10 none none" {
				t.Errorf("%s, %s: offsets %s, error %v", name, key, w.orders("g"), err)
			}
		}
	}
}
