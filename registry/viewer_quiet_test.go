package registry_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func (w *wire) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	st, _ := w.request()
	res, err := st.Txn(ctx, t)
	if err == nil {
		err = pauseFor(ctx, time.Duration(w.delay.Load()))
	}
	return res, err
}

func openQuietView(t *testing.T, st registry.Store) *registry.View {
	t.Helper()
	v, err := registry.OpenView(t.Context(), st, []string{"/ids/", "/topics/"}, registry.ViewOptions{Quiet: true, Stall: registry.DefaultTTL}, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(v.Close)
	synctest.Wait()
	return v
}

func (w *wire) wantRequests(t *testing.T, what string, most int64) {
	t.Helper()
	if n := w.requests.Swap(0); n > most {
		t.Errorf("%s: %d requests, want at most %d", what, n, most)
	}
}

func TestQuietViewAsksSeldomAndSeesChangesAtOnce(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := memory.New()
		put(t, st, "/ids/a", "1", "/topics/t", "4")
		w := newWire(st)
		v := openQuietView(t, w)
		w.wantRequests(t, "a list, two watches and a request for progress", 4)
		time.Sleep(2 * time.Minute)
		w.wantRequests(t, "two idle minutes", 10)
		if len(v.Trouble()) > 0 {
			t.Error("the view takes its own pause for trouble")
		}
		put(t, st, "/ids/b", "2")
		synctest.Wait()
		want(t, "snapshot", keys(v.Snapshot(), 2), "/ids/a=1 /ids/b=2 /topics/t=4")
	})
}

func TestQuietViewRepeatsNoRequestToASlowStore(t *testing.T) {
	for _, delay := range []time.Duration{100 * time.Millisecond, 400 * time.Millisecond, 2500 * time.Millisecond} {
		bubble.Test(t, func(t *testing.T) {
			st := memory.New()
			w := newWire(st)
			w.delay.Store(int64(delay))
			v := openQuietView(t, w)
			<-v.Watching()
			w.wantRequests(t, "the start", 4)
			put(t, st, "/ids/a", "1")
			<-v.Changed()
			w.wantRequests(t, "a change", 1)
		})
	}
}

// hungWatches is a store whose watches send nothing from some time on.
type hungWatches struct {
	*memory.Store
	until time.Time
}

func (h hungWatches) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	out := make(chan registry.WatchResponse)
	go func() {
		defer close(out)
		for r := range h.Store.Watch(ctx, prefix, from, hints...) {
			if time.Now().Before(h.until) {
				out <- r
			}
		}
	}()
	return out
}

func TestQuietViewNoticesHungWatches(t *testing.T) {
	for after := time.Duration(0); after < 30*time.Second; after += time.Second {
		bubble.Test(t, func(t *testing.T) {
			st := memory.New()
			v := openQuietView(t, hungWatches{st, time.Now().Add(after)})
			time.Sleep(after)
			put(t, st, "/ids/a", "1")
			synctest.Wait()
			want(t, "while the watches hang", keys(v.Snapshot(), 2), "")
			time.Sleep(18 * time.Second)
			want(t, "later", keys(v.Snapshot(), 2), "/ids/a=1")
		})
	}
}

func TestSuspendedViewAsksNothingUntilItIsReloaded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := memory.New()
		w := newWire(st)
		v := openQuietView(t, w)
		for _, rest := range []time.Duration{time.Minute, 0, time.Second} {
			w.requests.Store(0)
			v.Suspend()
			time.Sleep(rest)
			w.wantRequests(t, "while suspended", 0)
			put(t, st, "/ids/a", rest.String(), "/topics/t", "before")
			if err := v.Reload(t.Context()); err != nil {
				t.Fatal(err)
			}
			synctest.Wait() // Like etcd, the wire ignores a request for progress until the new watches are open.
			put(t, st, "/topics/t", "after")
			synctest.Wait()
			want(t, "snapshot", keys(v.Snapshot(), 2), "/ids/a="+rest.String()+" /topics/t=after")
		}
		v.Suspend() // Close must end a suspended view too
	})
}
