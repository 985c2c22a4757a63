package groupwatch

import (
	"maps"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/bubble"
	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestRoster(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st, updates := memory.New(), make(chan Update, 10)
		r := NewRoster(st, "", registry.ViewOptions{}, func(u Update) { updates <- u })
		write := func(ops ...registry.Op) {
			if _, err := st.Txn(t.Context(), registry.Txn{Then: ops}); err != nil {
				t.Fatal(err)
			}
		}
		lease, err := st.Grant(t.Context(), time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		put := func(key, value string) registry.Op { return registry.Put(key, []byte(value), lease.ID) }
		check := func(want map[string]groups.State) {
			t.Helper()
			if got, err := r.Active(t.Context()); err != nil || !maps.Equal(got, want) {
				t.Errorf("active groups are %v (%v), want %v", got, err, want)
			}
		}
		const member = `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1","strategy":["range"]}`
		write(put("/brokers/topics/t", `{"version":1,"partitions":{"0":[1]}}`),
			put("/consumers/g/ids/a", member), put("/consumers/g/owners/t/1-0", "a-0"),
			put("/consumers/classic/protocol", "{}"), put("/consumers/classic/history/1", "{}"))
		go r.Run(t.Context())
		if time.Sleep(time.Minute); len(updates) > 0 {
			t.Error("the Roster started before it was asked")
		}
		check(map[string]groups.State{"g": groups.StateStable})
		if n := r.follower.view.Snapshot().Len(1); n != 2 || len(updates) != 1 {
			t.Errorf("%d keys and %d updates, want only those of g", n, len(updates))
		}
		write(registry.Delete("/consumers/g/ids/a"), put("/consumers/h/ids/a", member))
		check(map[string]groups.State{"h": groups.StateOwnerless})
	})
}
