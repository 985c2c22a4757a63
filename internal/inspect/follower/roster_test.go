package follower

import (
	"errors"
	"maps"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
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

func TestRosterGivesNoOldAnswer(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st, lags := memory.New(), false
		r := NewRoster(st, "", registry.ViewOptions{Stall: time.Hour}, func(Update) {})
		r.Lags = func() bool { return lags }
		var ended int64
		r.TimesLagged = func() int64 { return ended }
		go r.Run(t.Context())
		check := func(current bool, want error, members int) {
			t.Helper()
			if keys, err := r.Keys(t.Context(), current); !errors.Is(err, want) || err == nil && keys.Len(1) != members {
				t.Errorf("current %v, lags %v: %v, want %v and %d members", current, lags, err, want, members)
			}
		}
		check(true, nil, 0)
		st.HoldWatches(true)
		if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/consumers/g/ids/a", []byte("{}"), 0)}}); err != nil {
			t.Fatal(err)
		}
		if active, err := r.Active(t.Context()); !errors.Is(err, ErrBehind) {
			t.Errorf("active are %v: %v", active, err)
		}
		check(true, ErrBehind, 0)
		check(false, nil, 0)
		lags = true
		check(false, ErrBehind, 0)
		lags, ended = false, 1 // the store has caught up, but its watch has not
		check(false, ErrBehind, 0)
		time.AfterFunc(catchUpTimeout-200*time.Millisecond, func() { st.HoldWatches(false) })
		check(false, nil, 1)
		st.HoldWatches(true)
		if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete("/consumers/g/ids/a")}}); err != nil {
			t.Fatal(err)
		}
		check(false, nil, 1) // one catch-up for each lag is enough
	})
}
