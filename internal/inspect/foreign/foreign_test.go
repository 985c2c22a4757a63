package foreign_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/muster-io/muster/internal/inspect/foreign"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

type counting struct {
	registry.Store
	keys int
}

func (c *counting) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	res, err := c.Store.Range(ctx, r)
	c.keys += len(res.KVs)
	return res, err
}

func TestFindSkipsLargeBranches(t *testing.T) {
	st := &counting{Store: memory.New()}
	all := []string{"/", "/registry", "/registry-2", "/registry/\xff\xff", "/z"}
	for i := range 3000 {
		all = append(all, fmt.Sprint("/consumers/", i), fmt.Sprint("/registry/", i))
	}
	for _, key := range all {
		if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, nil, 0)}}); err != nil {
			t.Fatal(err)
		}
	}
	found, err := foreign.Find(t.Context(), st, "", 10)
	want := []foreign.Branch{{Path: "/", First: "/"}, {Path: "/registry", First: "/registry"}, {Path: "/registry-2", First: "/registry-2"}, {Path: "/z", First: "/z"}}
	if err != nil || !slices.Equal(found, want) || st.keys > 1000 {
		t.Errorf("got %q, %v after reading %d keys; want %q", found, err, st.keys, want)
	}
}
