package offsetroute

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// What was read of a group's mode earlier does not take the place of what was read later,
// though it comes after it.
func TestLateModeIsNotLearned(t *testing.T) {
	t.Parallel()
	r := route(t)
	gone := []registry.TxnItem{{}, {}}
	dual := []registry.TxnItem{{KVs: []registry.KV{{Key: registry.Root("").Group("g").Migration(), Value: []byte(`{"version":1,"phase":"dual"}`), ModRevision: 7}}}, {}}
	r.modes.update("g", 8, dual)
	r.modes.update("g", 6, gone)
	if r.modes.cached("g").phase != registry.StorageDual {
		t.Error("what is older was learned")
	}
	r.modes.update("g", 9, gone)
	if r.modes.cached("g") != (mode{}) {
		t.Error("what is newer was not learned")
	}
}

// A mode that has been known for long lets commits begin ahead of their turn again.
func TestModesSettle(t *testing.T) {
	t.Parallel()
	r := route(t)
	k := cachedMode{mode: mode{dualCommit: true}, since: time.Now()}
	for _, settles := range []bool{false, true} {
		r.modes.mu.Lock()
		r.modes.known = map[string]cachedMode{"g": k}
		r.modes.mu.Unlock()
		if _, settled := r.modes.settled("g"); settled != settles {
			t.Errorf("after %s: %v", time.Since(k.since), settled)
		}
		k.since = k.since.Add(-modeSettleTime)
	}
}

// A commit of a group that has both stores written waits for them at once, also in the
// first minute in which that is known.
func TestBothStoresAreWrittenAtOnce(t *testing.T) {
	t.Parallel()
	r := route(t)
	r.put(r.opts.Root.GroupConfig("g"), `{"version":1,"config":{"offsets.dual.commit":"true"}}`)
	if known, err := r.modes.read(t.Context(), "g"); err != nil || !known.dualCommit {
		t.Fatalf("%+v, %v", known, err)
	}
	r.topic.waiting = func() {
		if len(r.writer.queue) == 0 {
			t.Error("the registry's part waits for the topic's")
		}
		r.writer.stop()
	}
	if err := r.commits("", 5, offsets.Fence{}); !errors.Is(err, errStopping) {
		t.Errorf("the registry does not have it: %v", err)
	}
}

// Without the registry, committed offsets are served, and missing ones are not "none".
func TestFallbackWithoutRegistry(t *testing.T) {
	t.Parallel()
	r := route(t)
	if err := r.commits("", 10, offsets.Fence{}); err != nil {
		t.Fatal(err)
	}
	r.st.SetHooks(memory.Hooks{Before: func(context.Context, string) error { return errors.New("etcd is down") }})
	defer r.st.SetHooks(memory.Hooks{})
	for number, want := range []error{nil, kerr.CoordinatorLoadInProgress} {
		list := []api.OffsetFetch{{Topic: "t", Partition: int32(number), Home: 9, Offset: offsets.None}}
		if err := r.Fetch(&api.OffsetFetchRequest{Group: "g", Fallback: true, List: list})(t.Context()); !errors.Is(err, want) {
			t.Errorf("partition %d: %v, want %v", number, err, want)
		}
	}
}

// deaf is a registry that cannot be reached while it is down.
type deaf struct {
	registry.Store
	down atomic.Bool
	asks atomic.Int32
}

var errDown = errors.New("down")

func (s *deaf) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if s.down.Load() {
		s.asks.Add(1)
		<-ctx.Done()
		return registry.TxnResult{}, errDown
	}
	return s.Store.Txn(ctx, t)
}

// While the registry is away, clients without membership, and owners with a fence,
// commit to the topic as before, and wait for it once and not for long.
func TestCommitsGoOnWithoutTheRegistry(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := route(t)
		st := &deaf{Store: r.st}
		r.opts.Store = st
		if err := r.commits("", 1, offsets.Fence{}); err != nil {
			t.Fatal(err)
		}
		r.modes.mu.Lock()
		k := r.modes.known["g"]
		k.at = k.at.Add(-2 * modeTTL)
		r.modes.known["g"] = k
		r.modes.mu.Unlock()
		st.down.Store(true)
		for i := range int64(3) {
			if err := r.commits("", 10+i, offsets.Fence{}); err != nil {
				t.Errorf("without membership: %v", err)
			}
		}
		if n := st.asks.Load(); n != 1 {
			t.Errorf("the registry was asked %d times", n)
		}
		if err := r.commits("c", 20, offsets.Fence{Token: 1, Sequence: 2}); err != nil {
			t.Errorf("the owner: %v", err)
		}
		if at, err := r.fetches(offsets.Fence{}); at != 20 || err != nil {
			t.Errorf("offset %d, %v", at, err)
		}
		// A group whose mode is not known may be one of both stores.
		r.modes.forget()
		if err := r.commits("", 30, offsets.Fence{}); !errors.Is(err, kerr.RequestTimedOut) {
			t.Errorf("in a mode that is not known: %v", err)
		}
	})
}

// slowStore answers each transaction after a time.
type slowStore struct {
	registry.Store
	takes time.Duration
}

func (s slowStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if !pause.Sleep(ctx, s.takes) {
		return registry.TxnResult{}, errors.Join(registry.ErrSlow, ctx.Err())
	}
	return s.Store.Txn(ctx, t)
}

type lostSession struct{}

func (lostSession) CheckSession() error { return errDown }

func TestSlowRegistryIsNotTakenForAnAbsentOne(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r, ctx := route(t), t.Context()
		for _, group := range []string{"g", "keyed"} {
			if _, err := r.modes.read(ctx, group); err != nil {
				t.Fatal(err)
			}
		}
		r.put(r.opts.Root.GroupConfig("g"), `{"version":1,"config":{"offsets.dual.commit":"true"}}`)
		r.put(r.opts.Root.GroupConfig("uncached"), `{"version":1,"config":{"offsets.dual.commit":"true"}}`)
		r.put("/consumers/keyed/offsets/t/9-0", "7") // no watch reports it
		time.Sleep(2 * modeTTL)

		r.opts.Store = slowStore{r.st, 3 * modeWait}
		for _, group := range []string{"g", "uncached"} {
			if known, err := r.modes.recent(ctx, group, true); err != nil || !known.dualCommit {
				t.Errorf("group %s: %+v, %v", group, known, err)
			}
		}
		r.opts.Store = slowStore{r.st, time.Hour}
		if !r.modes.mayHaveKeys(ctx, "keyed", time.Now()) {
			t.Error("silence was taken for the absence of keys")
		}
		time.Sleep(2 * modeTTL)
		if _, err := r.modes.recent(ctx, "g", true); !errors.Is(err, registry.ErrSlow) {
			t.Errorf("while the session lasts: %v", err)
		}
		r.opts.Session = lostSession{}
		if known, err := r.modes.recent(ctx, "g", true); err != nil || !known.dualCommit {
			t.Errorf("without a session: %+v, %v", known, err)
		}
	})
}
