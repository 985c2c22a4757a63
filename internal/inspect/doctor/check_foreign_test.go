package doctor_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestForeignKeysAreNamed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w, st := newWorld(t), memory.New()
		put := func(key, value string) {
			if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte(value), 0)}}); err != nil {
				t.Fatal(err)
			}
		}
		for i := range 1200 { // more than a page
			put(fmt.Sprint("/app/", i), "")
			put(fmt.Sprint("/zookeeper/stats/app/", i), "{}")
		}
		put("/storm/clicks/partition_0", `{"offset":7,"partition":0,"topic":"t"}`)
		d := w.doctor()
		d.Root, d.Store = "", st
		if r := w.examine(d); len(r.Findings) > 0 {
			t.Errorf("without foreign keys: found %q", found(r))
		}
		for i := range 1200 {
			put(fmt.Sprint("/registry/secrets/", i), "secret")
		}
		put("/app/password", "secret")
		put("/cluster/nodes/1", "secret")
		put("/token", "secret")
		r := w.examine(d)
		const want = "foreign-keys /app, foreign-keys /cluster/nodes, foreign-keys /registry, foreign-keys /token"
		if strings.Join(found(r), ", ") != want || !r.Healthy || !strings.Contains(r.Findings[0].What, "/app/password") {
			t.Errorf("found %+v, healthy %v", r.Findings, r.Healthy)
		}
		for i := range 100 {
			put(fmt.Sprint("/z", i), "secret")
		}
		if list := found(w.examine(d)); len(list) != 21 || list[0] != "foreign-keys /" {
			t.Errorf("with many: found %q", list)
		}
	})
}
