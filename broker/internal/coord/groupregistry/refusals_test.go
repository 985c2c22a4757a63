package groupregistry

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// strictStore takes few operations at a time, and none for the group "refused".
type strictStore struct {
	registry.Store
	err  error
	open chan struct{}
}

func touchesRefused(op registry.Op) bool {
	return strings.HasPrefix(op.Key, root.Group("refused").Prefix()) || op.Txn != nil && slices.ContainsFunc(op.Txn.Then, touchesRefused)
}

func (s strictStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	<-s.open
	switch {
	case len(t.Then) > 8:
		return registry.TxnResult{}, registry.ErrTxnLimit
	case slices.ContainsFunc(t.Then, touchesRefused):
		return registry.TxnResult{}, s.err
	}
	return s.Store.Txn(ctx, t)
}

func TestRefusalFailsOnlyItsGroup(t *testing.T) {
	for _, cause := range []error{registry.ErrTxnLimit, registry.ErrPermission} {
		bubble.Test(t, func(t *testing.T) {
			st := strictStore{memory.New(), cause, make(chan struct{})}
			w, _ := start(t, st, nil)
			claims := map[string]<-chan error{}
			for i := range 40 {
				name := fmt.Sprint("g", i)
				if i == 20 {
					name = "refused"
				}
				claims[name] = call(w.Claim, name)
				w.Record(group.Rebalance{Group: name, Generation: 1})
			}
			close(st.open)
			for name, result := range claims {
				if err := <-result; (err != nil) != (name == "refused") || err != nil && !errors.Is(err, cause) {
					t.Errorf("%v: the claim of %s: %v", cause, name, err)
				}
			}
			synctest.Wait()
			if n := len(keysUnder(t, st, root.Groups())); n != 2*39 {
				t.Errorf("%v: %d keys, want a protocol key and an entry for each of 39 groups", cause, n)
			}
		})
	}
}
