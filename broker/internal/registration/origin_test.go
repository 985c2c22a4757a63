package registration

import (
	"errors"
	"testing"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/zkport"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestClusterKnowsTheOriginOfItsGroups(t *testing.T) {
	put := func(key string) registry.Op { return registry.Put(key, []byte("{}"), 0) }
	port := zkport.Prefix("") + "1"
	for name, c := range map[string]struct {
		history []registry.Op
		told    bool
		want    error
	}{
		"new":                           {want: ErrOriginUnknown},
		"has served only Kafka clients": {history: []registry.Op{put("/consumers/g/offsets/t/1-0")}, want: ErrOriginUnknown},
		"told":                          {told: true},
		"0.9 in a cut-over":             {history: []registry.Op{put(cutover.In("").Sources() + "1")}},
		"0.9 after a cut-over":          {history: []registry.Op{put(cutover.In("").Ended())}},
		"0.9 with ZooKeeper clients":    {history: []registry.Op{put(keys.ZooKeeperPrefix("") + "x")}},
		"0.9 with a port, just stopped": {history: []registry.Op{put(port), registry.Delete(port), put("/other")}},
	} {
		st := memory.New()
		r := newRegistration(t, st)
		for _, op := range c.history {
			if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{op}}); err != nil {
				t.Fatal(err)
			}
		}
		if c.told {
			if err := r.RememberOrigin(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if err := r.CheckOrigin(t.Context()); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}
