package etcd

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/registry"
)

// A View of a filtered Store shows what a client would list.
func TestFiltered(t *testing.T) {
	t.Parallel()
	server, st := ownServer(t)
	ctx := within(t, time.Minute)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	keep := func(key string) bool { return strings.HasSuffix(key, "00") }
	local := server.Filtered(st, keep)
	lease, err := st.Grant(ctx, time.Hour)
	check(err)
	var ops []registry.Op
	for i := range scanPage + 200 {
		ops = append(ops, registry.Put(fmt.Sprintf("/a/%04d", i), []byte("v"), lease.ID))
	}
	for batch := range slices.Chunk(ops, registry.MaxTxnOps) {
		_, err := st.Txn(ctx, registry.Txn{Then: batch})
		check(err)
	}
	page, err := local.Range(ctx, registry.RangeRequest{Key: "/a/", Prefix: true, After: "/a/0100", Limit: 2, KeysOnly: true})
	if check(err); !page.More || len(page.KVs) != 2 || page.KVs[1].Key != "/a/0300" {
		t.Errorf("page: %+v", page)
	}

	// The second prefix stays silent, so the View depends on its progress.
	view, err := registry.OpenView(ctx, local, []string{"/a/", "/b/"}, registry.ViewOptions{Stall: time.Hour}, nil)
	check(err)
	defer view.Close()
	res, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Delete("/a/0100"),
		registry.Put("/a/0200", []byte("new"), 0), registry.Put("/a/0201", []byte("new"), 0)}})
	check(err)
	for view.Revision() < res.Revision {
		select {
		case <-view.Changed():
		case <-ctx.Done():
			t.Fatal("the View has not seen the change")
		}
	}
	want, _, err := registry.List(ctx, st, "/a/", 0)
	check(err)
	want = slices.DeleteFunc(want, func(kv registry.KV) bool { return !keep(kv.Key) })
	if got := view.Snapshot().Under(0); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}

	st.Compact(res.Revision)
	if _, _, err := registry.List(ctx, local, "/a/", 2); !errors.Is(err, registry.ErrCompacted) {
		t.Errorf("list of a compacted revision: %v", err)
	}
	if r := <-local.Watch(ctx, "/a/", 2); !errors.Is(r.Err, registry.ErrCompacted) {
		t.Errorf("watch of a compacted revision: %+v", r)
	}
}
