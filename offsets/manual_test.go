package offsets_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/offsetstest"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// A program that assigns a partition to itself: it owns the key, reads where to go on,
// and commits under the token of its ownership. Without others there is no need to own.
func ExampleManual() {
	ctx := context.Background()
	store := memory.New()       // etcd.Open in a program
	daemon := offsetstest.New() // muster server in a program
	defer daemon.Close()
	const me = "billing-1"
	shop := registry.Root("").Group("shop")
	p := registry.Partition{Topic: "orders", Home: 1, Number: 3}

	o, err := offsets.NewManual(offsets.InTopic, offsets.TopicOptions{Store: store, Group: "shop", Member: me,
		Brokers: daemon.Brokers, Dial: daemon.Dial}) // a program leaves these two to the registry
	if err != nil {
		fmt.Println(err)
		return
	}
	defer o.Close()
	s, err := registry.OpenSession(ctx, store, registry.SessionOptions{})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer s.Close(ctx)
	mine, err := registry.Own(ctx, s, shop.Owner(p), []byte(me+"-0"))
	if err != nil {
		fmt.Println(err)
		return
	}
	claim := offsets.Claim{Partition: p, Token: mine.Token}
	found, err := o.Resume(ctx, claim)
	fmt.Println(found[p], err)
	fmt.Println(o.Commit(ctx, map[offsets.Claim]int64{claim: 42})[p])
	found, err = o.Fetch(ctx, claim)
	fmt.Println(found[p], err)
	// Output:
	// -1 <nil>
	// <nil>
	// 42 <nil>
}

func TestManualInEveryStore(t *testing.T) {
	for _, storage := range []offsets.Storage{offsets.InRegistry, offsets.InBoth, offsets.InTopic} {
		t.Run(string(storage), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) { manual(t, storage) })
		})
	}
	if _, err := offsets.NewManual("zookeeper", offsets.TopicOptions{Group: "g"}); err == nil {
		t.Error("there is no such storage")
	}
	if _, err := offsets.NewManual(offsets.InRegistry, offsets.TopicOptions{}); err == nil {
		t.Error("a group has a name")
	}
}

func manual(t *testing.T, storage offsets.Storage) {
	c, st := offsetstest.New(), memory.New()
	defer c.Close()
	o, err := offsets.NewManual(storage, offsets.TopicOptions{Store: st, Root: "/r", Group: "g", Member: "m", Brokers: c.Brokers, Dial: c.Dial})
	if err != nil {
		t.Fatal(err)
	}
	defer o.Close()
	free := offsets.Claim{Partition: partition(0)}
	owned := offsets.Claim{Partition: partition(1), Token: own(t, st, 1)}
	expect := func(zero, one int64) {
		t.Helper()
		got, err := o.Fetch(t.Context(), free, owned)
		if err != nil || got[partition(0)] != zero || got[partition(1)] != one {
			t.Errorf("got %v, %v, want %d and %d", got, err, zero, one)
		}
	}
	commit := func(list map[offsets.Claim]int64, want error) {
		t.Helper()
		answers := o.Commit(t.Context(), list)
		for c := range list {
			if err, there := answers[c.Partition]; !there || !errors.Is(err, want) {
				t.Errorf("%v: %v, want %v", c, err, want)
			}
		}
	}
	expect(offsets.None, offsets.None)
	commit(map[offsets.Claim]int64{free: 10, owned: 20}, nil)
	expect(10, 20)
	commit(map[offsets.Claim]int64{free: 3, owned: 2}, nil) // backwards, being asked for
	expect(3, 2)
	// Whatever another tool has written in the registry meanwhile, the owner's word counts.
	write(t, st, registry.Put(group.Offset(partition(1)), []byte("7"), 0))
	commit(map[offsets.Claim]int64{owned: 5}, nil)
	expect(3, 5)
	if err := o.Commit(t.Context(), map[offsets.Claim]int64{free: -1})[partition(0)]; err == nil {
		t.Error("committed an offset below 0")
	}
	// The next owner, and what the former one does too late.
	write(t, st, registry.Delete(group.Owner(partition(1))))
	next := offsets.Claim{Partition: partition(1), Token: own(t, st, 1)}
	if _, err := o.Fetch(t.Context(), next); err != nil {
		t.Fatal(err)
	}
	commit(map[offsets.Claim]int64{owned: 6}, offsets.ErrFenced)
	expect(3, 5)
	address, err := o.Coordinator(t.Context())
	if want := map[bool]string{false: "coordinator:9092"}[storage == offsets.InRegistry]; err != nil || address != want {
		t.Errorf("coordinator %q, %v", address, err)
	}
}

// What cannot be read is not told as if it were "none", and what cannot be stored not as
// if it were.
func TestManualTellsErrors(t *testing.T) {
	withTopic(t, func(t *testing.T, c *offsetstest.Coordinator, _ *offsets.Topic, st *memory.Store) {
		o, err := offsets.NewManual(offsets.InBoth, offsets.TopicOptions{Store: st, Root: "/r", Group: "g", Brokers: c.Brokers, Dial: c.Dial})
		if err != nil {
			t.Fatal(err)
		}
		defer o.Close()
		c.Script(fetchKey, offsetstest.Codes(3)...)
		if got, err := o.Fetch(t.Context(), claims(0, 0)...); err == nil {
			t.Errorf("fetched %v", got)
		}
		c.Script(commitKey, offsetstest.Codes(7)...)
		if err := o.Commit(t.Context(), map[offsets.Claim]int64{claims(0, 0)[0]: 1})[partition(0)]; err == nil {
			t.Error("acknowledged what only one store has")
		}
		c.Script(commitKey, offsetstest.Answer{Cut: true}, offsetstest.Answer{Code: 14}, offsetstest.Answer{Code: 16})
		if err := o.Commit(t.Context(), map[offsets.Claim]int64{claims(0, 0)[0]: 2})[partition(0)]; err != nil || c.Offset("orders", 0) != 2 {
			t.Errorf("a coordinator that comes back: %v, %d is committed", err, c.Offset("orders", 0))
		}
		c.Script(commitKey, offsetstest.Answer{Code: 16})
		c.Script(lookupKey, offsetstest.Codes(slices.Repeat([]int16{15}, 100)...)...)
		ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
		defer cancel()
		if err := o.Commit(ctx, map[offsets.Claim]int64{claims(0, 0)[0]: 1})[partition(0)]; !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("acknowledged or %v", err)
		}
	})
}

// What was not stored is not told as stored because the time was over for other
// partitions.
func TestManualTellsOfEachPartition(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := memory.New()
		over := &overwriting{Store: st, fails: true}
		o, err := offsets.NewManual(offsets.InRegistry, offsets.TopicOptions{Store: over, Root: "/r", Group: "g"})
		if err != nil {
			t.Fatal(err)
		}
		defer o.Close()
		list := map[offsets.Claim]int64{}
		for n := range registry.MaxNested/2 + 10 {
			list[offsets.Claim{Partition: partition(n), Token: own(t, st, n)}] = 5
			over.keys = append(over.keys, group.Offset(partition(n)))
		}
		ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
		defer cancel()
		told := map[bool]int{}
		for p, err := range o.Commit(ctx, list) {
			if err == nil {
				t.Errorf("%s is told as stored", p)
			}
			told[errors.Is(err, offsets.ErrOverwritten)]++
		}
		if told[true] != registry.MaxNested/2 || told[false] != 10 {
			t.Errorf("told of %v", told)
		}
		over.fails = false
		for p, err := range o.Commit(t.Context(), list) {
			if !errors.Is(err, offsets.ErrOverwritten) {
				t.Errorf("%s, written over all the time: %v", p, err)
			}
		}
		over.keys = nil
		for p, err := range o.Commit(t.Context(), list) {
			if err != nil {
				t.Errorf("%s: %v", p, err)
			}
		}
	})
}

func TestManualRefusesAMisspelledRoot(t *testing.T) {
	m, err := offsets.NewManual(offsets.InRegistry, offsets.TopicOptions{Store: memory.New(), Root: "/r/", Group: "g"})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	if err := m.Commit(t.Context(), map[offsets.Claim]int64{{Partition: partition(0)}: 1})[partition(0)]; !strings.Contains(fmt.Sprint(err), "misspelled") {
		t.Errorf("got %v", err)
	}
}

// overwriting writes over keys ahead of each transaction, and fails small commits.
type overwriting struct {
	registry.Store
	keys  []string
	fails bool
}

func (o *overwriting) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if o.fails && t.Then[0].Kind != registry.OpGet && len(t.Then) < registry.MaxNested/2 {
		return registry.TxnResult{}, errors.New("fails in this test")
	}
	for _, key := range o.keys {
		if _, err := o.Store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put(key, []byte("1000"), 0)}}); err != nil {
			return registry.TxnResult{}, err
		}
	}
	return o.Store.Txn(ctx, t)
}
