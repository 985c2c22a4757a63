package clients

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// fullStore refuses writes while full is set.
type fullStore struct {
	registry.Store
	full atomic.Bool
	lost atomic.Bool // the registry has lost the cluster's id
}

func (s *fullStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if s.full.Load() {
		return registry.TxnResult{}, registry.ErrNoSpace
	}
	return s.Store.Txn(ctx, t)
}

type rig struct {
	*testing.T
	*Keeper
	st   *fullStore
	stop func()
}

func newKeeper(st *fullStore) *Keeper {
	verify := func(context.Context) error {
		if st.lost.Load() {
			return errors.New("no cluster id")
		}
		return nil
	}
	return New(Options{BrokerID: 2, Store: st, VerifyCluster: verify, Failures: retrylog.NewTracker(slog.New(slog.DiscardHandler))})
}

func withKeeper(t *testing.T, play func(rig)) {
	bubble.Test(t, func(t *testing.T) {
		st := &fullStore{Store: memory.New()}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		r := rig{t, newKeeper(st), st, stop}
		go r.Keeper.Run(ctx)
		play(r)
	})
}

func (r rig) wantStored(want int, when string) []cutover.Client {
	r.Helper()
	synctest.Wait()
	list, err := cutover.ReadClients(r.Context(), r.st, "")
	if err != nil || len(list) != want {
		r.Fatalf("%s, the registry has %d clients: %.5v, %v", when, len(list), list, err)
	}
	return list
}

var job, reads = Sender{"job", "10.0.0.1"}, Use{Read: true}

func TestKeeperLosesNoClientToAFailureOrAStop(t *testing.T) {
	withKeeper(t, func(r rig) {
		r.st.full.Store(true)
		r.Note(job, reads, time.Now())
		time.Sleep(time.Minute)
		if _, err := r.Save(r.Context()); !errors.Is(err, registry.ErrNoSpace) || len(r.opts.Failures.Lasting(time.Now())) != 1 {
			t.Errorf("Save returns %v; the failures are %v", err, r.opts.Failures.Lasting(time.Now()))
		}
		r.st.full.Store(false)
		time.Sleep(savePause)
		r.wantStored(1, "after the failure")

		r.Note(Sender{"job", "::1"}, reads, time.Now())
		r.stop()
		r.wantStored(2, "after the stop")
	})
}

func TestKeeperWritesNothingThatWouldBlockARestore(t *testing.T) {
	withKeeper(t, func(r rig) {
		r.st.lost.Store(true)
		r.Note(job, reads, time.Now())
		time.Sleep(time.Minute)
		r.stop()
		r.wantStored(0, "after the stop")
	})
}

func TestTimeOfTheLastRequestIsToldAtOnceAndStoredLater(t *testing.T) {
	for name, later := range map[string]func(rig){
		"after a stop":    func(r rig) { r.stop() },
		"after a silence": func(rig) { time.Sleep(cutover.RewriteAfter + time.Minute) },
	} {
		withKeeper(t, func(r rig) {
			first := time.Now()
			r.Note(job, reads, first)
			time.Sleep(time.Minute)
			last := time.Now()
			r.Note(job, reads, last)
			latest, err := r.Save(r.Context())
			if stored := r.wantStored(1, "at first")[0].LastSeen; err != nil || !latest["job@10.0.0.1"].Request.Equal(last) || !stored.Equal(first) {
				t.Errorf("Save tells %v, %v, and the registry has %v", latest, err, stored)
			}
			later(r)
			if stored := r.wantStored(1, name)[0].LastSeen; !stored.Equal(last) {
				t.Errorf("%s, the registry has %v, want %v", name, stored, last)
			}
		})
	}
}

func TestNewDropIsStoredWithinASecond(t *testing.T) {
	withKeeper(t, func(r rig) {
		r.Note(job, Use{Wrote: true}, time.Now())
		r.wantStored(1, "at first")
		r.NoteDrop(job, cutover.Drop{Topic: "orders"}, time.Now())
		time.Sleep(dropPause)
		if drops := r.wantStored(1, "after the drop")[0].Drops; len(drops) != 1 || drops[0].Broker != 2 {
			t.Errorf("got %v", drops)
		}
	})
}

func TestFloodOfReadersHidesNoProducer(t *testing.T) {
	withKeeper(t, func(r rig) {
		for i := range 3 * maxClients {
			r.Note(Sender{fmt.Sprint(i, strings.Repeat("x", 1000)), "10.0.0.1"}, reads, time.Now())
		}
		r.Note(job, Use{Wrote: true}, time.Now())
		latest, err := r.Save(r.Context())
		if err != nil || len(latest) != maxClients+2 {
			t.Errorf("the Keeper has %d clients: %v", len(latest), err)
		}
		list, _ := cutover.ReadClients(r.Context(), r.st, "")
		producer, further := list[len(list)-2], list[len(list)-1]
		if !producer.Wrote || further.Name != cutover.FurtherClients || further.Wrote || further.Count < cutover.MaxClients {
			t.Errorf("the last records are %+v and %+v", producer, further)
		}
	})
}

func TestThreadsOfAnOldConsumerAreOneClient(t *testing.T) {
	withKeeper(t, func(r rig) {
		for _, id := range []string{"billing", "billing-ConsumerFetcherThread-billing_web-1400000000000-0a1b2c3d-0-1"} {
			r.Note(Sender{id, "10.0.0.1"}, reads, time.Now())
		}
		r.stop()
		r.wantStored(1, "after the stop")
	})
}

func TestKnownClientCostsNoAllocation(t *testing.T) {
	k := newKeeper(nil)
	for _, u := range []Use{reads, {Wrote: true, Old: true}, {Group: "billing"}} {
		if n := testing.AllocsPerRun(100, func() { k.Note(job, u, time.Now()) }); n > 0 {
			t.Errorf("%+v: %v allocations", u, n)
		}
	}
}

func BenchmarkNote(b *testing.B) {
	k, now := newKeeper(nil), time.Now()
	for b.Loop() {
		k.Note(job, reads, now)
	}
}
