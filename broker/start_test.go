//go:build integration

package broker

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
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
	return registry.TxnResult{}, etcdclient.ErrUnknown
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

// Nodes that start together may lose their quorum again. To exit would take away a vote that the others wait for.
func TestStartOutlastsALostQuorum(t *testing.T) {
	for name, c := range map[string]struct {
		outage  time.Duration
		granted bool // the quorum is lost when the lease has been granted, and otherwise before the registration's write
	}{
		"beyond the session":         {outage: 3 * registry.DefaultTTL},
		"with a late grant":          {outage: 3 * registry.DefaultTTL, granted: true},
		"beyond the limit of a step": {outage: 3 * startLimit},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				st := memory.New()
				var back atomic.Pointer[time.Time] // nil until the quorum is lost
				await := func(ctx context.Context) error {
					if at := back.Load(); at != nil && !pause.Sleep(ctx, time.Until(*at)) {
						return errors.Join(etcdclient.ErrNoQuorum, ctx.Err())
					}
					return nil
				}
				d := assembled(t, st, registry.DefaultTTL)
				if err := d.registration.Identify(t.Context()); err != nil {
					t.Fatal(err)
				}
				lose := func(ctx context.Context, op string) error {
					if op == "txn" || op == "grant" && c.granted {
						back.CompareAndSwap(nil, new(time.Now().Add(c.outage)))
					}
					return await(ctx)
				}
				hooks := memory.Hooks{Before: lose, KeepAlive: func(ctx context.Context, _ registry.LeaseID) error { return await(ctx) }}
				if c.granted {
					hooks.Before, hooks.After = nil, lose
				}
				st.SetHooks(hooks)
				var told error
				d.cfg.Waiting = func(err error) { told = err }
				if err := d.retryStep(t.Context(), d.registration.Register); err != nil || told == nil {
					t.Errorf("the start ends with %v, and the supervisor has heard %v", err, told)
				}
				if kv, _, err := registry.GetKey(t.Context(), st, "/brokers/ids/1"); err != nil || kv == nil || kv.Lease != d.registration.Lease() {
					t.Errorf("the record is %+v, %v", kv, err)
				}
				if err := errors.Join(d.registration.Close(), d.dir.Close()); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
