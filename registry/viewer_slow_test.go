package registry_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// wire is a connection to a store. It counts what crosses it, and can delay answers or break.
type wire struct {
	*memory.Store              // the first store, for the clock
	delay         atomic.Int64 // of each answer
	requests      atomic.Int64
	sent          eventLog[sentKey] // the keys whose values the store has sent

	mu   sync.Mutex
	to   *memory.Store
	life context.Context
	cut  context.CancelFunc
}

type sentKey string

func (k sentKey) String() string { return string(k) }

func newWire(st *memory.Store) *wire {
	w := &wire{Store: st, cut: func() {}}
	w.reconnect(st)
	return w
}

// reconnect ends all watches, and makes st the store from now on.
func (w *wire) reconnect(st *memory.Store) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cut()
	w.to = st
	w.life, w.cut = context.WithCancel(context.Background())
}

func (w *wire) request() (*memory.Store, context.Context) {
	w.requests.Add(1)
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.to, w.life
}

func (w *wire) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	st, _ := w.request()
	res, err := st.Range(ctx, r)
	for _, kv := range res.KVs {
		if !r.KeysOnly {
			w.sent.note(sentKey(kv.Key))
		}
	}
	if err == nil {
		err = pauseFor(ctx, time.Duration(w.delay.Load()))
	}
	return res, err
}

func (w *wire) RequestProgress(ctx context.Context, streams ...registry.WatchStream) error {
	st, _ := w.request()
	return st.RequestProgress(ctx, streams...)
}

func (w *wire) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	st, life := w.request()
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(life, cancel)
	type late struct {
		registry.WatchResponse
		due time.Time
	}
	queue, out := make(chan late, 1000), make(chan registry.WatchResponse)
	go func() {
		defer close(queue)
		defer stop()
		for r := range st.Watch(ctx, prefix, from, hints...) {
			for _, e := range r.Events {
				if e.Key == prefix || !registry.JoinWatchHints(hints).Exact {
					w.sent.note(sentKey(e.Key))
				}
			}
			queue <- late{r, time.Now().Add(time.Duration(w.delay.Load()))}
		}
	}()
	go func() {
		defer close(out)
		for r := range queue {
			if pauseFor(ctx, time.Until(r.due)) == nil && ctx.Err() == nil { // nothing may follow a dropped response
				out <- r.WatchResponse
			}
		}
	}()
	return out
}

func TestSlowStoreIsAskedNoMoreByAView(t *testing.T) {
	for _, delay := range []time.Duration{900 * time.Millisecond, 2200 * time.Millisecond, 3500 * time.Millisecond, 10 * time.Second} {
		t.Run(delay.String(), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				st := memory.New()
				put(t, st, "/ids/a", "1", "/topics/t", "4")
				w := newWire(st)
				v := openView(t, w, &journal{}, "/ids/", "/topics/")
				defer v.Close()
				time.Sleep(time.Minute)
				usual := w.requests.Swap(0)
				w.sent.take()
				w.delay.Store(int64(delay))
				time.Sleep(time.Minute)
				if n, sent := w.requests.Load(), w.sent.take(); n > usual || len(sent) > 0 {
					t.Errorf("%d requests in a minute, and %d before; sent again: %v", n, usual, sent)
				}
				put(t, st, "/ids/b", "2")
				time.Sleep(3 * delay)
				want(t, "snapshot", keys(v.Snapshot(), 2), "/ids/a=1 /ids/b=2 /topics/t=4")
			})
		})
	}
}

func TestViewResumesItsWatches(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := memory.New()
		put(t, st, "/ids/a", "1", "/ids/b", "2", "/topics/t", "4")
		put(t, st, "/ids/newest", "3")
		w := newWire(st)
		var j journal
		v := openView(t, w, &j, "/ids/", "/topics/")
		defer v.Close()
		for range 5 {
			time.Sleep(time.Second)
			w.sent.take()
			j.take()
			w.reconnect(st)
			synctest.Wait()
			put(t, st, "/ids/newest", "4")
			put(t, st, "/ids/newest", "5")
			time.Sleep(time.Second)
			want(t, "events", j.take(), "/ids/newest=4 /ids/newest=5")
			want(t, "sent", fmt.Sprint(w.sent.take()), "[/ids/newest /ids/newest /ids/newest]")
		}
	})
}

// Each history is a list of revisions after the backup. "-" deletes a key.
func TestViewDoesNotResumeOnARestoredStore(t *testing.T) {
	for name, c := range map[string]struct{ before, after string }{
		"lower revision":  {"/else /else /else", ""},
		"write undone":    {"/ids/c /else", "/else /else /else"},
		"other value":     {"/ids/c", "/ids/c /else"},
		"write missed":    {"/else /else", "/topics/u /else /else"},
		"deletion undone": {"-/ids/a /else", "/else /else /else"},
		"deletion missed": {"/else /else", "-/ids/a /else /else"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				store := func(history, value string) *memory.Store {
					st := memory.New()
					put(t, st, "/ids/a", "1")
					put(t, st, "/ids/b", "2")
					for _, key := range strings.Fields(history) {
						if key, deleted := strings.CutPrefix(key, "-"); deleted {
							txn(t, st, registry.Delete(key))
						} else {
							put(t, st, key, value)
						}
					}
					return st
				}
				w, restored := newWire(store(c.before, "before")), store(c.after, "after")
				v, fresh := openView(t, w, &journal{}, "/ids/", "/topics/"), openView(t, restored, &journal{}, "/ids/", "/topics/")
				defer v.Close()
				defer fresh.Close()
				time.Sleep(time.Second)
				w.reconnect(restored)
				time.Sleep(stall / 4)
				want(t, "snapshot", keys(v.Snapshot(), 2), keys(fresh.Snapshot(), 2))
				if v.Revision() != restored.Revision() {
					t.Errorf("revision %d, want %d", v.Revision(), restored.Revision())
				}
			})
		})
	}
}

// needs reads a value as the name of a topic, or as a prefix of names if it ends with "*".
func needs(kv registry.KV) registry.Selection {
	key := "/topics/" + string(kv.Value)
	if prefix, filter := strings.CutSuffix(key, "*"); filter {
		return registry.Selection{Filters: map[string]func(string) bool{key: func(key string) bool { return strings.HasPrefix(key, prefix) }}}
	}
	return registry.Selection{Keys: map[string]bool{key: true}}
}

func openNarrowView(t *testing.T, st registry.Store, onChange func(registry.Snapshot, []registry.Event)) *registry.View {
	t.Helper()
	v, err := registry.OpenView(t.Context(), st, []string{"/ids/", "/topics/"}, registry.ViewOptions{Narrow: &registry.Narrowing{Prefix: 1, Needs: needs}}, onChange)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func TestNarrowViewIsSentOnlyWhatItNeeds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := memory.New()
		put(t, st, "/ids/a", "t", "/topics/t", "1", "/topics/t2", "1", "/topics/u", "1", "/topics/v1", "1", "/topics/v2", "1", "/topics/w", "1")
		w := newWire(st)
		v := openNarrowView(t, w, nil)
		defer v.Close()
		sent := func(what, keys string) {
			t.Helper()
			time.Sleep(time.Second)
			want(t, what, fmt.Sprint(w.sent.take()), "["+keys+"]")
		}
		sent("at first", "/ids/a /topics/t")
		put(t, st, "/topics/t", "2", "/topics/t2", "2", "/topics/u", "2")
		sent("changes", "/topics/t")
		put(t, st, "/ids/b", "u")
		sent("another topic", "/ids/b /topics/u")
		if err := v.Include(t.Context(), needs(registry.KV{Value: []byte("v*")})); err != nil {
			t.Fatal(err)
		}
		want(t, "snapshot", keys(v.Snapshot(), 2), "/ids/a=t /ids/b=u /topics/t=2 /topics/u=2 /topics/v1=1 /topics/v2=1")
		sent("a filter", "/topics/v1 /topics/v2")
	})
}

// Whatever happens, each snapshot has the keys that it needs as they were at its revision.
func TestNarrowViewLacksNothing(t *testing.T) {
	first := soak.Seed(t)
	for seed := first; seed < first+uint64(soak.Choose(30, 1000)); seed++ {
		bubble.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			st, archive := memory.New(), memory.New() // the archive is never compacted
			write := func(op registry.Op) {
				txn(t, archive, op)
				txn(t, st, op)
			}
			w := newWire(st)
			shadow := map[string]string{}
			v := openNarrowView(t, w, func(s registry.Snapshot, events []registry.Event) {
				for _, e := range events {
					shadow[e.Key] = string(e.Value)
					if e.Deleted {
						delete(shadow, e.Key)
					}
				}
				if s.Restores != 0 || len(shadow) != s.Len(0)+s.Len(1) {
					t.Errorf("seed %d: %d restores; the events give %v, the snapshot has %s", seed, s.Restores, shadow, keys(s, 2))
				}
				topics, _, _ := registry.List(t.Context(), archive, "/topics/", s.Revision)
				for id := range s.All(0) {
					prefix, filter := strings.CutSuffix("/topics/"+string(id.Value), "*")
					unneeded := func(kv registry.KV) bool { return kv.Key != prefix && !(filter && strings.HasPrefix(kv.Key, prefix)) }
					if got, want := slices.DeleteFunc(s.Under(1), unneeded), slices.DeleteFunc(slices.Clone(topics), unneeded); fmt.Sprint(got) != fmt.Sprint(want) {
						t.Errorf("seed %d: at %d, %s has %v, want %v", seed, s.Revision, id.Value, got, want)
					}
				}
			})
			defer v.Close()
			if seed%3 == 0 { // too many for a watch each
				many := registry.Selection{Keys: map[string]bool{}}
				for n := range 200 {
					many.Keys[fmt.Sprint("/topics/a", n)] = true
				}
				if err := v.Include(t.Context(), many); err != nil {
					t.Fatal(err)
				}
			}
			names := []string{"a", "a1", "a2", "b", "b1", "c", "a*", "b*"}
			for range 60 {
				id, topic := fmt.Sprint("/ids/", r.IntN(3)), "/topics/"+names[r.IntN(6)]
				switch r.IntN(10) {
				case 0, 1:
					write(registry.Put(id, []byte(names[r.IntN(len(names))]), 0))
				case 2:
					write(registry.Delete(id))
				case 3, 4, 5:
					write(registry.Put(topic, fmt.Append(nil, r.Int()), 0))
				case 6:
					write(registry.Delete(topic))
				case 7:
					w.reconnect(st)
				case 8:
					st.Compact(st.Revision())
				case 9:
					w.delay.Store(r.Int64N(int64(50 * time.Millisecond)))
				}
				time.Sleep(time.Duration(r.IntN(3)) * 40 * time.Millisecond)
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if err := v.CatchUp(ctx, st.Revision()); err != nil {
				t.Errorf("seed %d: %v", seed, err)
			}
		})
	}
}

// lateRenewals is a store that renews a lease at once, and answers later.
type lateRenewals struct {
	*memory.Store
	registry.KeepAliver
	ctx   context.Context
	delay time.Duration
	sent  *atomic.Int64
}

func (l lateRenewals) KeepAlive(ctx context.Context, id registry.LeaseID, hints ...registry.KeepAliveHints) (_ registry.KeepAliver, err error) {
	l.ctx = ctx
	l.KeepAliver, err = l.Store.KeepAlive(ctx, id, hints...)
	return l, err
}

func (l lateRenewals) Recv() (time.Duration, error) {
	l.sent.Add(1)
	left, err := l.KeepAliver.Recv()
	if err == nil {
		err = pauseFor(l.ctx, l.delay)
	}
	return left, err
}

func TestLateAnswerRenewsASession(t *testing.T) {
	for delay, survives := range map[time.Duration]bool{ttl * 11 / 30: true, ttl * 16 / 30: true, ttl * 18 / 30: false} {
		bubble.Test(t, func(t *testing.T) {
			st := lateRenewals{Store: memory.New(), delay: delay, sent: new(atomic.Int64)}
			s := openSession(t, st)
			time.Sleep(100 * ttl)
			if s.Alive() != survives || st.sent.Load() > 300 {
				t.Errorf("with answers %s late: alive %t after %d renewals", delay, s.Alive(), st.sent.Load())
			}
			closeSession(t, s)
		})
	}
}
