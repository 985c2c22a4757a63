package registry_test

import (
	"context"
	"slices"
	"testing"

	"github.com/muster-io/muster/internal/testkit/fault"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// fullStore fails transactions with a put. If applies is set, it applies them first, as
// etcd does with the write that crosses its quota.
type fullStore struct {
	registry.Store
	applies bool
	full    *fault.Switch
}

func (s fullStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if !slices.ContainsFunc(t.Then, func(op registry.Op) bool { return op.Kind == registry.OpPut }) || !s.full.Fire() {
		return s.Store.Txn(ctx, t)
	}
	if s.applies {
		s.Store.Txn(ctx, t)
	}
	return registry.TxnResult{}, registry.ErrNoSpace
}

func TestDeleteTopicInAFullStore(t *testing.T) {
	p := registry.Partition{Topic: "t", Home: 1}
	offset := root.Group("g").Offset(p)
	for _, applies := range []bool{false, true} {
		for _, keep := range []bool{false, true} {
			st := memory.New()
			create(t, st, "t", 2)
			put(t, st, root.Group("g").Owner(p), "c-0")
			put(t, st, offset, "7")
			d, err := registry.DeleteTopic(t.Context(), fullStore{st, applies, fault.On(t)}, root, "t", registry.DeleteOptions{KeepOffsets: keep})
			if _, kept := everything(t, st)[offset]; err != nil || kept != keep || d.Partitions != 2 || d.Groups != 1 || d.Owners != 1 {
				t.Errorf("applies %t, keep %t: %+v, %v", applies, keep, d, err)
			}
			if !keep {
				nothingOf(t, st, "t")
			}
		}
	}
}

func TestCommitDuringDeletionInAFullStore(t *testing.T) {
	st := memory.New()
	create(t, st, "t", 2)
	deletesRecord := func(t registry.Txn) bool { return conditional(t) && t.Then[0].Key == root.Topic("t") }
	b := &between{st, deletesRecord, func() { put(t, st, root.Group("g").Offset(registry.Partition{Topic: "t", Home: 1}), "7") }}
	if d, err := registry.DeleteTopic(t.Context(), fullStore{Store: b, full: fault.On(t)}, root, "t", registry.DeleteOptions{}); err != nil || d.Offsets != 1 {
		t.Errorf("%+v, %v", d, err)
	}
	nothingOf(t, st, "t")
}

// The history entry must not keep a member from leaving.
func TestReleaseInAFullStore(t *testing.T) {
	for _, applies := range []bool{false, true} {
		st := memory.New()
		res, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/owner", nil, 0)}})
		do(t, "claim", err, nil)
		note := func([]string) (string, []byte) { return "/history", nil }
		_, err = registry.Release(t.Context(), fullStore{st, applies, fault.On(t)}, 0, []registry.OwnerRelease{{Key: "/owner", Token: res.Revision}}, note)
		if kv, _, _ := registry.GetKey(t.Context(), st, "/owner"); err != nil || kv != nil {
			t.Errorf("applies %t: owner key %v, error %v", applies, kv, err)
		}
	}
}
