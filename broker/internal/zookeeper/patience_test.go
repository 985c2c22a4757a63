package zookeeper_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/brittle"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// delaying returns a hook that holds each call until a time.
func delaying(until time.Time) memory.Hooks {
	return memory.Hooks{Before: func(ctx context.Context, _ string) error {
		pause.Sleep(ctx, time.Until(until))
		return ctx.Err()
	}}
}

func TestPatienceFollowsTheSessionTimeout(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		st := &countingStore{Store: s.store}
		daemon := startServer(t, zookeeper.Options{Store: st})
		short, long, loaded := daemon.attach(zk.Session{TimeoutMs: 6000}), daemon.client(), st.keys.Load()
		long.Want(zk.NoNode, zk.Exists("/n", true))
		began := time.Now()
		s.store.SetHooks(delaying(began.Add(15 * time.Second)))
		if <-short.Ended(); time.Since(began) < 2500*time.Millisecond || time.Since(began) > 3*time.Second {
			t.Errorf("a session of 6 s was served for %v", time.Since(began))
		}
		daemon.wantHandshake(zk.ConnectionLoss, zk.Session{})
		time.Sleep(13 * time.Second)
		s.putNode("/n", "")
		wantEvents(t, long, "created /n")
		if st.keys.Load() != loaded {
			t.Error("the tree was loaded again")
		}
		daemon.client()

		began = time.Now()
		s.store.SetHooks(delaying(began.Add(time.Minute)))
		if <-long.Ended(); time.Since(began) > 20*time.Second {
			t.Errorf("a session of 40 s was served for %v", time.Since(began))
		}
	})
}

// Its client needs the rest of its session to reach another daemon.
func TestHandshakeUnderWayHasThePatienceOfItsSession(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		daemon := startServer(t, zookeeper.Options{Store: s.store})
		session := daemon.attach(zk.Session{TimeoutMs: 4000}).Session
		began := time.Now()
		s.store.SetHooks(delaying(began.Add(15 * time.Second)))
		daemon.wantHandshake(zk.ConnectionLoss, session)
		if waited := time.Since(began); waited > 3*time.Second {
			t.Errorf("the handshake of a session of 4 s was held for %v", waited)
		}
	})
}

func TestFailedWatchGoesOnWhereItWas(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		st := brittle.New(s.store, errors.New("no leader"))
		c := startServer(t, zookeeper.Options{Store: st}).client()
		c.Want(zk.NoNode, zk.Exists("/n", true))
		st.Fail <- struct{}{}
		s.putNode("/n", "")
		wantEvents(t, c, "created /n")
	})
}

// replacedWatch serves its watches from another store once that is set.
type replacedWatch struct {
	registry.Store
	other atomic.Pointer[memory.Store]
}

func (s *replacedWatch) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	if other := s.other.Swap(nil); other != nil {
		return other.Watch(ctx, prefix, from, hints...)
	}
	return s.Store.Watch(ctx, prefix, from, hints...)
}

// The restored registry has already passed the old revision, so no probe sees it go back.
func TestFailedWatchDoesNotGoOnInAnotherHistory(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		replaced := &replacedWatch{Store: s.store}
		st := brittle.New(replaced, errors.New("no leader"))
		c := startServer(t, zookeeper.Options{Store: st}).client()
		c.Must(zk.Mkdir("/n"))
		restored := memory.New()
		for restored.Revision() <= s.store.Revision() {
			if _, err := restored.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/other", nil, 0)}}); err != nil {
				t.Fatal(err)
			}
		}
		replaced.other.Store(restored)
		st.Fail <- struct{}{}
		time.Sleep(200 * time.Millisecond)
		if !ended(c) {
			t.Error("the client still reads the old tree")
		}
	})
}

func TestNewSessionsQueueBehindThoseThatExist(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		old := s.attach(zk.Session{})
		var granting atomic.Int32
		s.store.SetHooks(memory.Hooks{Before: func(ctx context.Context, op string) error {
			if op == "grant" {
				granting.Add(1)
				pause.Sleep(ctx, time.Second)
			}
			return nil
		}})
		var crowd sync.WaitGroup
		for i := range 100 {
			crowd.Go(func() { s.attach(zk.Session{}).Must(zk.Mkdir(fmt.Sprint("/n", i))) })
		}
		synctest.Wait()
		began := time.Now()
		s.attach(old.Session).Must(zk.Mkdir("/old"))
		if granting.Load() != 32 || time.Since(began) > 100*time.Millisecond {
			t.Errorf("%d sessions are being opened, and an old one has waited for %v", granting.Load(), time.Since(began))
		}
		crowd.Wait()
	})
}

func TestNewSessionsTrickleInWhileARenewalIsLate(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		const late, newcomers = 4 * time.Second, 20
		old := s.attach(zk.Session{})
		time.Sleep(2 * time.Second) // its next request needs a renewal
		var granted atomic.Int32
		s.store.SetHooks(memory.Hooks{
			KeepAlive: func(ctx context.Context, id registry.LeaseID) error {
				if id == registry.LeaseID(old.Session.ID) {
					pause.Sleep(ctx, late)
				}
				return nil
			},
			Before: func(_ context.Context, op string) error {
				if op == "grant" {
					granted.Add(1)
				}
				return nil
			},
		})
		var crowd sync.WaitGroup
		crowd.Go(func() { old.Must(zk.Exists("/", false)) })
		time.Sleep(time.Second)
		for range newcomers {
			crowd.Go(func() { s.attach(zk.Session{}) })
		}
		time.Sleep(2500 * time.Millisecond)
		meanwhile := granted.Load()
		took, _ := pause.Timed(crowd.Wait)
		if meanwhile != 3 || took > time.Second {
			t.Errorf("%d sessions have opened within 2.5 s, want 3; the others came %v later", meanwhile, took)
		}
	})
}

// unansweredProgress counts the requests for progress, and drops them while dropping is set.
type unansweredProgress struct {
	registry.Store
	dropping atomic.Bool
	dropped  atomic.Int64
}

func (s *unansweredProgress) RequestProgress(ctx context.Context, streams ...registry.WatchStream) error {
	if s.dropping.Load() {
		s.dropped.Add(1)
		return nil
	}
	return s.Store.RequestProgress(ctx, streams...)
}

func TestWaitingClientsShareRepeatedRequestsForProgress(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		const clients = 30
		st := &unansweredProgress{Store: s.store}
		daemon := startServer(t, zookeeper.Options{Store: st})
		daemon.client()
		st.dropping.Store(true)
		res, err := s.store.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("outside the root", nil, 0)}})
		if err != nil {
			t.Fatal(err)
		}
		var crowd sync.WaitGroup
		for range clients {
			crowd.Go(func() { daemon.attach(zk.Session{Zxid: res.Revision}) })
		}
		time.Sleep(time.Second)
		st.dropping.Store(false)
		crowd.Wait()
		if n := st.dropped.Load(); n < clients || n > 2*clients {
			t.Errorf("%d requests for %d clients", n, clients)
		}
	})
}

// etcd answers the renewal of an expired lease only when it has revoked the lease. After an outage that
// takes seconds, and the renewals behind it on the same stream wait too.
func TestExpiredSessionDelaysNoOtherRenewal(t *testing.T) {
	for _, how := range []string{"resumes", "sends after a freeze"} {
		t.Run(how, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				st, stream := &thawedStore{Store: s.store}, make(chan struct{}, 1)
				daemon := startServer(t, zookeeper.Options{Store: st, Renew: func(ctx context.Context, id registry.LeaseID) error {
					stream <- struct{}{}
					defer func() { <-stream }()
					return zookeeper.RenewOnce(ctx, s.store, id)
				}})
				expired := daemon.client()
				st.frozenFor.Store(int64(time.Minute))
				live := daemon.client()
				var held atomic.Bool
				s.store.SetHooks(memory.Hooks{KeepAlive: func(ctx context.Context, id registry.LeaseID) error {
					if id == registry.LeaseID(expired.Session.ID) && !held.Swap(true) {
						pause.Sleep(ctx, 4*time.Second)
					}
					return nil
				}})
				var waiting sync.WaitGroup
				defer waiting.Wait()
				if how == "resumes" {
					waiting.Go(func() { daemon.attach(expired.Session) })
				} else {
					waiting.Go(func() { expired.Must(zk.Exists("/", false)) })
				}
				time.Sleep(2 * time.Second)
				took, _ := pause.Timed(func() { live.Must(zk.Exists("/", false)) })
				if !held.Load() || took > 0 {
					t.Errorf("a renewal was held: %v; another session has waited for %v", held.Load(), took)
				}
			})
		})
	}
}

// thawedStore has the clock of a daemon that has stood still.
type thawedStore struct {
	registry.Store
	frozenFor atomic.Int64
}

func (s *thawedStore) Now() time.Duration { return s.Store.Now() + time.Duration(s.frozenFor.Load()) }
