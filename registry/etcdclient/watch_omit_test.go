package etcdclient

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

// Transactions write on one or both sides of /coordination/, and inside it.
func TestWatchAroundCoordination(t *testing.T) {
	t.Parallel()
	st, random := openOwn(t), rand.New(rand.NewPCG(uint64(soak.Seed(t)), 0))
	keys := []string{"/r/a", "/r/coordination", "/r/coordination/", "/r/coordination/k", "/r/coordination0", "/r/z", "/r0"}
	from := put(t, st, "/r/a", "") + 1
	var want []string
	write := func(keys []string) (revision int64) {
		var txn registry.Txn
		for _, key := range keys {
			txn.Then = append(txn.Then, registry.Put(key, nil, 0))
		}
		res, err := st.Txn(within(t, longEnough), txn)
		if err != nil {
			t.Fatal(err)
		}
		for _, key := range keys {
			if key != "/r/coordination/" && key != "/r/coordination/k" && key != "/r0" {
				want = append(want, fmt.Sprint(res.Revision, key))
			}
		}
		return res.Revision
	}
	writeSome := func() {
		for range 50 {
			first := random.IntN(len(keys))
			write(slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return key != keys[first] && random.IntN(3) > 0 }))
		}
	}
	writeSome()
	ctx, stream := within(t, longEnough), registry.RandomStream()
	responses := coordkeys.Skip(st, "/r").Watch(ctx, "/r/", from, registry.WatchHints{Stream: stream})
	writeSome()

	var got []string
	reached := from - 1
	await := func(revision int64, ask bool) {
		for reached < revision {
			if ask {
				_ = st.RequestProgress(ctx, stream) // it is repeated
			}
			select {
			case <-time.After(10 * time.Millisecond):
			case r, ok := <-responses:
				if !ok || r.Err != nil {
					t.Fatalf("the watch has ended at revision %d of %d: %v", reached, revision, r.Err)
				}
				for _, e := range r.Events {
					if got = append(got, fmt.Sprint(e.ModRevision, e.Key)); e.ModRevision <= reached || e.ModRevision > r.Revision || e.Previous != nil {
						t.Fatalf("after revision %d, the response for %d has %+v", reached, r.Revision, e)
					}
				}
				reached = max(reached, r.Revision)
			}
		}
	}
	await(write([]string{"/r/a"}), false)
	await(write([]string{"/r/z"}), false)
	await(write([]string{"/r/coordination/k"}), true)
	res, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put("/r/z", nil, 0), registry.Delete("/r/a")}})
	if err != nil {
		t.Fatal(err)
	}
	await(res.Revision, false)
	if want = append(want, fmt.Sprint(res.Revision, "/r/z"), fmt.Sprint(res.Revision, "/r/a")); !slices.Equal(got, want) {
		t.Errorf("events:\n%q\nwant\n%q", got, want)
	}
}

func TestWatchAroundCoordinationEndsAtACompaction(t *testing.T) {
	t.Parallel()
	st := openOwn(t)
	from := put(t, st, "/a", "")
	put(t, st, "/a", "")
	if _, err := st.Client().Compact(t.Context(), put(t, st, "/a", "")); err != nil {
		t.Fatal(err)
	}
	var last registry.WatchResponse
	for last = range coordkeys.Skip(st, "").Watch(within(t, longEnough), "/", from) {
	}
	if last.Err != registry.ErrCompacted {
		t.Errorf("the last response is %+v", last)
	}
}
