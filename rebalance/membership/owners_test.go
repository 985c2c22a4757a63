package membership_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestOwnersFollowTheOwnerKeys(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		owners, err := membership.OpenOwners(t.Context(), a.st, "", "g", "t")
		a.must(err)
		defer owners.Close()
		is := func(n int32, member, address string) membership.Owner {
			t.Helper()
			time.Sleep(time.Second)
			o, ok := owners.Lookup(n)
			token := a.tokens()[a.group.Owner(registry.Partition{Topic: "t", Home: 1, Number: n})]
			if want := (membership.Owner{Member: member, Address: address, Token: token}); o != want || ok != (member != "") {
				t.Errorf("partition %d has %+v, %v; want %+v", n, o, ok, want)
			}
			return o
		}
		is(0, "", "")
		a.topic("t", 2)
		a.topic("t2", 5)
		first := a.join(membership.Config{ID: "a-1", Address: "old:80{partition}", RestartWindow: window}, nil)
		second := a.join(membership.Config{ID: "b"}, nil)
		before := is(0, "a-1", "old:800")
		is(1, "b", "")
		if is(2, "", ""); owners.Partitions() != 2 {
			t.Errorf("%d partitions", owners.Partitions())
		}

		later := make(chan membership.Owner)
		go func() {
			o, _ := owners.Await(t.Context(), 0, before.Token)
			later <- o
		}()
		first.leave()
		is(0, "", "") // the place is reserved
		first = a.join(membership.Config{ID: "a-1", Address: "new:1"}, nil)
		if got, want := <-later, is(0, "a-1", "new:1"); got != want {
			t.Errorf("Await returns %+v, want %+v", got, want)
		}

		a.order(pauseOf("t", 0))
		is(0, "", "")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := owners.Await(ctx, 0, 0); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Await of a paused partition: %v", err)
		}
		time.AfterFunc(time.Second, owners.Close)
		if _, err := owners.Await(t.Context(), 0, 0); err == nil {
			t.Error("Await outlasts Close")
		}
		a.endAll(first, second)
	})
}

// The address of a registration belongs to an owner key only if both have the same lease.
func TestOwnersDoNotTakeASuccessorsAddress(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 1)
		lease, err := a.st.Grant(t.Context(), window)
		a.must(err)
		a.write(registry.Put(a.group.Owner(registry.Partition{Topic: "t", Home: 1}), []byte("a-0"), lease.ID))
		m := a.join(membership.Config{ID: "a", Address: "new:1"}, nil)
		synctest.Wait()
		owners, err := membership.OpenOwners(t.Context(), a.st, "", "g", "t")
		a.must(err)
		defer owners.Close()
		time.Sleep(time.Second)
		if o, _ := owners.Lookup(0); o.Member != "a" || o.Address != "" {
			t.Errorf("got %+v", o)
		}
		a.endAll(m)
	})
}

// countingStore counts the requests that read keys.
type countingStore struct {
	registry.Store
	requests atomic.Int64
}

func (c *countingStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	c.requests.Add(1)
	return c.Store.Txn(ctx, t)
}

func (c *countingStore) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	c.requests.Add(1)
	return c.Store.Range(ctx, r)
}

func TestLookupMakesNoRequestAndAllocatesNothing(t *testing.T) {
	a := &arena{t: t, st: memory.New(), group: registry.Root("").Group("g")}
	a.topic("t", 1)
	a.write(registry.Put(a.group.Owner(registry.Partition{Topic: "t", Home: 1}), []byte("a-0"), 0))
	store := &countingStore{Store: a.st}
	owners, err := membership.OpenOwners(t.Context(), store, "", "g", "t")
	a.must(err)
	defer owners.Close()
	before := store.requests.Load()
	allocations := testing.AllocsPerRun(1000, func() {
		if _, ok := owners.Lookup(0); !ok {
			t.Fatal("no owner")
		}
	})
	if requests := store.requests.Load() - before; allocations != 0 || requests != 0 {
		t.Errorf("%v allocations for a lookup, and %d requests in all", allocations, requests)
	}
}
