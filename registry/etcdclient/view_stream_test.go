package etcdclient

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/relay"
	"github.com/muster-io/muster/registry"
)

// etcd reports no progress on a stream with a watch that is not up to date.
func TestViewIsNotSilencedByAnotherWatch(t *testing.T) {
	t.Parallel()
	st := openOwn(t)
	st.Watch(t.Context(), "/future/", 1000)
	v := openView(t, st, registry.ViewOptions{}, "/a/")
	select {
	case <-v.Watching():
	case <-time.After(longEnough):
		t.Error("the view hears no progress")
	}
}

func TestRequestProgressReachesViews(t *testing.T) {
	t.Parallel()
	st := openOwn(t)
	v := openView(t, st, registry.ViewOptions{Stall: time.Hour}, "/a/")
	<-v.Watching()
	res, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/b", nil, 0)}})
	for deadline := time.Now().Add(longEnough); err == nil && v.Revision() < res.Revision && time.Now().Before(deadline); {
		err = st.RequestProgress(t.Context())
		time.Sleep(10 * time.Millisecond)
	}
	if err != nil || v.Revision() < res.Revision {
		t.Errorf("the view is at revision %d, want %d; error %v", v.Revision(), res.Revision, err)
	}
}

// etcd's client would resume the watches by itself, also on the second store.
func TestViewChecksTheStoreAfterALostConnection(t *testing.T) {
	t.Parallel()
	first, second := etcdtest.Start(t, nil), etcdtest.Start(t, nil)
	original, restored := openAt(t, first), openAt(t, second)
	for _, st := range []*Store{original, restored} {
		put(t, st, "/a/1", "x")
		put(t, st, "/a/2", "x")
	}
	way := relay.Start(t, relay.Options{To: first})
	st := openAt(t, way.Endpoint)
	var lists atomic.Int64
	v := openView(t, st, registry.ViewOptions{Stall: time.Hour, Listener: func(registry.ViewEvent) { lists.Add(1) }}, "/a/")
	<-v.Watching()

	way.Cut()
	if err := v.CatchUp(within(t, longEnough), put(t, original, "/a/3", "original")); err != nil || lists.Load() != 0 || v.Snapshot().Len(0) != 3 {
		t.Fatalf("%d keys after %d lists: %v", v.Snapshot().Len(0), lists.Load(), err)
	}

	put(t, restored, "/a/3", "restored")
	revision := put(t, restored, "/b", "x")
	way.Redirect(second)
	err := v.CatchUp(within(t, longEnough), revision)
	if kv, _ := v.Snapshot().Get(0, "/a/3"); err != nil || string(kv.Value) != "restored" || v.Snapshot().Restores != 1 {
		t.Errorf("the view shows %q after %d restores: %v", kv.Value, v.Snapshot().Restores, err)
	}
}

func TestExactWatchGetsOneKey(t *testing.T) {
	t.Parallel()
	st := openOwn(t)
	from := put(t, st, "/t2", "x")
	put(t, st, "/t", "x")
	if r := <-st.Watch(within(t, longEnough), "/t", from, registry.WatchHints{Exact: true}); len(r.Events) != 1 || r.Events[0].Key != "/t" {
		t.Errorf("got %+v", r)
	}
}

func TestManyNewWatchesGetTheirOwnKeys(t *testing.T) {
	t.Parallel()
	st := openOwn(t)
	const n = 2 * registry.MaxTxnOps
	var even registry.Txn
	for i := 0; i < n; i += 2 {
		even.Then = append(even.Then, registry.Put(fmt.Sprint("/k/", i), nil, 0))
	}
	if _, err := st.Txn(within(t, longEnough), even); err != nil {
		t.Fatal(err)
	}
	var watches sync.WaitGroup
	for i := range n {
		watches.Go(func() {
			key := fmt.Sprint("/k/", i)
			if r := <-st.WatchKey(within(t, longEnough), key, 1); len(r.Events) != 1 || r.Events[0].Key != key || r.Events[0].Deleted != (i%2 == 1) {
				t.Errorf("%s: got %+v", key, r)
			}
		})
	}
	watches.Wait()
}
