//go:build integration

package broker

import (
	"context"
	"errors"
	"testing"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcd"
	"github.com/muster-io/muster/registry/memory"
)

// cutOff is a store that loses its leader during the next transactions.
type cutOff struct {
	registry.Store
	left    int
	effects bool // they take effect nevertheless
}

func (s *cutOff) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if s.left--; s.left < 0 {
		return s.Store.Txn(ctx, t)
	}
	if s.effects {
		if _, err := s.Store.Txn(ctx, t); err != nil {
			return registry.TxnResult{}, err
		}
	}
	return registry.TxnResult{}, etcd.ErrUnknown
}

// Members that are started together may change their leader once more: a start that this
// cuts off goes on, whether its transaction took effect or not.
func TestStartWhileTheLeaderChanges(t *testing.T) {
	for _, effects := range []bool{false, true} {
		st := &cutOff{Store: memory.New(), effects: effects}
		d := assembled(t, st, registry.MaxTTL)
		for _, step := range []func(context.Context) error{d.registration.Identify, d.registration.Register} {
			st.left = 2
			if err := d.retryStep(t.Context(), step); err != nil {
				t.Fatalf("transactions that are cut off take effect: %v: %v", effects, err)
			}
			if st.left > 0 {
				t.Fatalf("%d transactions were not cut off", st.left)
			}
		}
		id, _, err := registry.GetKey(t.Context(), st, registry.Root("").ClusterID())
		if err != nil || id == nil || string(id.Value) != d.dir.ClusterID() {
			t.Errorf("the cluster is %q, the registry has %+v, %v", d.dir.ClusterID(), id, err)
		}
		kv, _, err := registry.GetKey(t.Context(), st, "/brokers/ids/1")
		if err != nil || kv == nil || kv.Lease != d.registration.Lease() {
			t.Errorf("the record is %+v, %v", kv, err)
		}
		if err := errors.Join(d.registration.Close(), d.dir.Close()); err != nil {
			t.Error(err)
		}
	}
}
