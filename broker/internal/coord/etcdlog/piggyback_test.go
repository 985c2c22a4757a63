package etcdlog_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
)

func TestRecordsDoNotDependOnAPiggyback(t *testing.T) {
	for name, c := range map[string]struct {
		err    error // of a transaction that has one
		lead   string
		stored bool
	}{
		"stored":       {nil, "led", true},
		"earlier lead": {nil, "before", false},
		"too large":    {registry.ErrTxnLimit, "led", false},
		"denied":       {registry.ErrPermission, "led", false},
		"lost":         {errors.New("lost"), "led", false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				j := newJudged(t)
				log := j.open(0)
				lead := log.Lead()
				lead.State = []byte(c.lead)
				var told []bool
				j.piggyback = registry.Txn{If: []registry.Cond{lead.Holds()}, Then: []registry.Op{registry.Put("/other", nil, 0)}}
				j.done = func(revision int64) { told = append(told, revision != 0) }
				j.judge.Store(new(func(t registry.Txn) error {
					if slices.ContainsFunc(t.Then, func(op registry.Op) bool { return op.Kind == registry.OpTxn }) {
						return c.err
					}
					return nil
				}))
				j.add(log, 1, 1)
				j.must(log.AwaitHighWatermark(t.Context(), 1))
				j.wantKeys(0, 1)
				other, _, err := registry.GetKey(t.Context(), j.Store, "/other")
				if err != nil || (other != nil) != c.stored || !slices.Equal(told, []bool{c.stored}) {
					t.Errorf("the other key is %v (%v), and its writer was told %v", other, err, told)
				}
			})
		})
	}
}
