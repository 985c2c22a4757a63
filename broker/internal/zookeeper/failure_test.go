package zookeeper_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/testkit/bubble"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// failing returns a hook that fails one kind of call.
func failing(kind string, err error) func(context.Context, string) error {
	return func(_ context.Context, op string) error {
		if op == kind {
			return err
		}
		return nil
	}
}

// link is one daemon's way to the registry. It can hold back the daemon's writes and its watch.
type link struct {
	registry.Store
	writes, events valve
	full           atomic.Bool
}

type valve struct {
	opened atomic.Pointer[chan struct{}]
	held   atomic.Bool // a call has waited
}

func (v *valve) shut() (open func()) {
	opened := make(chan struct{})
	v.opened.Store(&opened)
	return func() { close(opened) }
}

func (v *valve) mustHaveHeld(t *testing.T) {
	t.Helper()
	if !v.held.Load() {
		t.Error("no call has waited at the valve")
	}
}

func (v *valve) pass(ctx context.Context) {
	if opened := v.opened.Load(); opened != nil {
		v.held.Store(true)
		select {
		case <-*opened:
		case <-ctx.Done():
		}
	}
}

// Txn lets a held write go on after its caller has given up, as a network does.
func (l *link) Txn(ctx context.Context, txn registry.Txn) (registry.TxnResult, error) {
	if slices.ContainsFunc(txn.Then, func(op registry.Op) bool { return op.Kind != registry.OpGet }) {
		ctx = context.WithoutCancel(ctx)
		l.writes.pass(ctx)
	}
	if l.full.Load() && slices.ContainsFunc(txn.Then, func(op registry.Op) bool { return op.Kind == registry.OpPut }) {
		return registry.TxnResult{}, registry.ErrNoSpace
	}
	return l.Store.Txn(ctx, txn)
}

func (l *link) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	out := make(chan registry.WatchResponse)
	go func() {
		defer close(out)
		for res := range l.Store.Watch(ctx, prefix, from, hints...) {
			l.events.pass(ctx)
			out <- res
		}
	}()
	return out
}

// linked starts a further daemon behind a link.
func (s *shop) linked() (*server, *link) {
	l := &link{Store: s.store}
	return startServer(s.t, zookeeper.Options{Store: l}), l
}

func TestOldConnectionCannotWriteAfterAMove(t *testing.T) {
	for name, request := range map[string]zk.Request{
		"create": zk.Mkdir("/n/child"), "setData": zk.SetData("/n", "old", -1), "delete": zk.Delete("/n", -1),
		"multi": zk.Multi(zk.Mkdir("/n/child")), "closeSession": zk.CloseSession(),
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				daemon, l := s.linked()
				old, bystander := daemon.attach(zk.Session{}), daemon.client()
				old.Must(zk.Mkdir("/n"))
				open := l.writes.shut()
				old.Send(request)
				synctest.Wait()
				bystander.Send(zk.Mkdir("/other"))
				moved := s.attach(old.Session)
				before := moved.Must(zk.Exists("/n", false)).Stat
				open()
				if code := old.Receive().Err; code != zk.ConnectionLoss && code != zk.SessionMoved || !ended(old) {
					t.Errorf("the old connection got error %d; ended: %t", code, ended(old))
				}
				if code := bystander.Receive().Err; code != zk.OK {
					t.Errorf("another session's write: error %d", code)
				}
				moved.Must(zk.Sync())
				if after := moved.Must(zk.Exists("/n", false)).Stat; after != before {
					t.Errorf("the node changed from %+v to %+v", before, after)
				}
			})
		})
	}
}

func TestLaggingDaemonCannotEndAMovedSession(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		daemon, l := s.linked()
		old := daemon.attach(zk.Session{TimeoutMs: 4000})
		old.Close()
		time.Sleep(3900 * time.Millisecond)
		defer l.events.shut()()
		moved := s.attach(old.Session)
		time.Sleep(time.Second)
		moved.Must(zk.Mkdir("/n"))
	})
}

func TestLateHandshakeCannotReviveASession(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		daemon, l := s.linked()
		c := s.attach(zk.Session{})
		time.AfterFunc(time.Second, l.writes.shut())
		s.store.SetHooks(memory.Hooks{Before: failing("revoke", errors.New("no leader"))})
		time.AfterFunc(time.Second/2, func() { c.Write(zk.CloseSession().Frame(1)) })
		daemon.wantHandshake(zk.ConnectionLoss, c.Session)
		daemon.wantHandshake(zk.SessionExpired, c.Session)
	})
}

func TestLaggingDaemonDecidesWritesOnThePresent(t *testing.T) {
	for name, c := range map[string]struct {
		change, request zk.Request
		want            int
	}{
		"node created":   {zk.Mkdir("/new"), zk.Mkdir("/new"), zk.NodeExists},
		"node deleted":   {zk.Delete("/n", -1), zk.Mkdir("/n"), zk.OK},
		"parent created": {zk.Mkdir("/new"), zk.Mkdir("/new/c"), zk.OK},
		"parent deleted": {zk.Delete("/n", -1), zk.Mkdir("/n/c"), zk.NoNode},
		"child created":  {zk.Mkdir("/n/c"), zk.Delete("/n", -1), zk.NotEmpty},
		"old version":    {zk.SetData("/n", "", -1), zk.SetData("/n", "", 0), zk.BadVersion},
		"new version":    {zk.SetData("/n", "", -1), zk.SetData("/n", "", 1), zk.OK},
		"ACL":            {zk.NewRequest(zk.OpSetACL, "/n", []zk.ACL{{Perms: 1, Scheme: "world", ID: "anyone"}}, -1), zk.SetData("/n", "", -1), zk.NoAuth},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				daemon, l := s.linked()
				other, late := s.client(), daemon.client()
				late.Must(zk.Mkdir("/n"))
				open := l.events.shut()
				other.Must(c.change)
				late.Send(c.request)
				synctest.Wait()
				open()
				if got := late.Receive().Err; got != c.want {
					t.Errorf("error %d, want %d", got, c.want)
				}
			})
		})
	}
}

func TestLaggingDaemonSeesOthersKeysBeforeItDeletes(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		daemon, l := s.linked()
		c := daemon.client()
		c.Must(zk.Mkdir("/n"))
		time.AfterFunc(time.Second, l.events.shut())
		s.putNode("/n/child", "")
		c.Want(zk.NotEmpty, zk.Delete("/n", -1))
	})
}

func TestClientNeverSeesThePast(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		daemon, l := s.linked()
		writer, reader := s.attach(zk.Session{}), daemon.client()
		time.AfterFunc(time.Second, l.events.shut())
		writer.Must(zk.Mkdir("/synced"))
		reader.Want(zk.NoNode, zk.Exists("/synced", false))
		reader.Must(zk.Sync())
		reader.Must(zk.Exists("/synced", false))

		time.AfterFunc(time.Second, l.events.shut())
		writer.Must(zk.Mkdir("/moved"))
		writer = daemon.attach(writer.Session)
		writer.Must(zk.Exists("/moved", false))

		future := writer.Session
		future.Zxid = s.store.Revision() + 1
		daemon.wantHandshake(zk.ConnectionLoss, future)
		daemon.wantHandshake(zk.ConnectionLoss, zk.Session{Zxid: future.Zxid})
		writer.Must(zk.Ping())
	})
}

// A snapshot of etcd brings back sessions whose clients have seen later writes.
func TestSessionOfAClientFromTheFutureExpires(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c := s.attach(zk.Session{TimeoutMs: 10_000})
		future := c.Session
		future.Zxid = s.store.Revision() + 1000
		c.Close()
		for range 3 {
			time.Sleep(3 * time.Second)
			s.wantHandshake(zk.ConnectionLoss, future)
		}
		time.Sleep(4 * time.Second)
		s.wantHandshake(zk.SessionExpired, future)
	})
}

func TestUnknownOutcomeClosesTheConnection(t *testing.T) {
	lost := failing("txn", errors.New("the connection broke"))
	for code, hooks := range map[int]memory.Hooks{zk.NoNode: {Before: lost}, zk.OK: {After: lost}} {
		inShop(t, func(t *testing.T, s *shop) {
			c, reader := s.client(), s.client()
			s.store.SetHooks(hooks)
			c.Want(zk.ConnectionLoss, zk.Create("/n", "", zk.Ephemeral))
			s.store.SetHooks(memory.Hooks{})
			reader.Must(zk.Ping())
			s.attach(c.Session).Want(code, zk.Exists("/n", false))
		})
	}
}

// meddlingStore lets a test change the transactions of a daemon and their results.
type meddlingStore struct {
	registry.Store
	txn func(context.Context, registry.Txn) (registry.TxnResult, error)
}

func (s meddlingStore) Txn(ctx context.Context, txn registry.Txn) (registry.TxnResult, error) {
	return s.txn(ctx, txn)
}

func TestEndlessConflictClosesTheConnection(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.putNode("/hot", "")
		daemon := startServer(t, zookeeper.Options{Store: meddlingStore{s.store, func(ctx context.Context, txn registry.Txn) (registry.TxnResult, error) {
			time.Sleep(100 * time.Millisecond)
			s.store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put("/hot", nil, 0)}})
			return s.store.Txn(ctx, txn)
		}}})
		unlucky, other, began := daemon.attach(zk.Session{}), daemon.client(), time.Now()
		unlucky.Send(zk.SetData("/hot", "", -1))
		if other.Must(zk.Mkdir("/n")); time.Since(began) > time.Second {
			t.Errorf("another write took %v", time.Since(began))
		}
		if code := unlucky.Receive().Err; code != zk.ConnectionLoss || time.Since(began) > 11*time.Second {
			t.Errorf("error %d after %v", code, time.Since(began))
		}
	})
}

func TestFailedBatchIsNotRetriedWriteByWrite(t *testing.T) {
	for name, fail := range map[string]func(*shop) error{
		"another daemon creates siblings": func(s *shop) error { s.put("/parent", ""); return nil },
		"a lease has ended":               func(*shop) error { return registry.ErrLeaseNotFound },
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				const clients, failures, roundTrip = 100, 5, 100 * time.Millisecond
				s.putNode("/parent", "")
				var left atomic.Int32
				daemon := startServer(t, zookeeper.Options{Store: meddlingStore{s.store, func(ctx context.Context, txn registry.Txn) (registry.TxnResult, error) {
					time.Sleep(roundTrip)
					if len(txn.Then) > clients/4 && left.Add(-1) >= 0 {
						if err := fail(s); err != nil {
							return registry.TxnResult{}, err
						}
					}
					return s.store.Txn(ctx, txn)
				}}})
				var crowd []*zk.Client
				for range clients {
					crowd = append(crowd, daemon.attach(zk.Session{}))
				}
				left.Store(failures)
				began := time.Now()
				for i, c := range crowd {
					c.Send(zk.Mkdir(fmt.Sprint("/parent/", i)))
				}
				for _, c := range crowd {
					if code := c.Receive().Err; code != zk.OK {
						t.Errorf("error %d", code)
					}
				}
				if took := time.Since(began); left.Load() > 0 || took > 20*roundTrip {
					t.Errorf("%d writes took %v, and %d failures were left", clients, took, left.Load())
				}
			})
		})
	}
}

func TestRevisionThatGoesBackClosesConnections(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		var restored atomic.Bool
		c := startServer(t, zookeeper.Options{Store: meddlingStore{s.store, func(ctx context.Context, txn registry.Txn) (registry.TxnResult, error) {
			if restored.Load() {
				return memory.New().Txn(ctx, txn)
			}
			return s.store.Txn(ctx, txn)
		}}}).client()
		restored.Store(true)
		if time.Sleep(time.Second); !ended(c) {
			t.Error("the connection is open")
		}
	})
}

func TestLostWatchClosesConnections(t *testing.T) {
	for _, compact := range []bool{false, true} {
		inShop(t, func(t *testing.T, s *shop) {
			c := s.attach(zk.Session{TimeoutMs: 6000})
			c.Must(zk.Multi(zk.Mkdir("/same"), zk.Mkdir("/changed"), zk.Mkdir("/dir"), zk.Create("/dir/gone", "", zk.Ephemeral)))
			s.store.HoldWatches(true)
			s.write(registry.Put("/changed", nil, 0), registry.Delete("/dir/gone"))
			s.putNode("/new", "")
			began, limit := time.Now(), 3*time.Second
			if compact {
				s.store.Compact(s.store.Revision())
				s.store.HoldWatches(false)
				limit = 0
			}
			if <-c.Ended(); time.Since(began) > limit {
				t.Errorf("the connection lasted %v, want at most %v", time.Since(began), limit)
			}
			s.wantHandshake(zk.ConnectionLoss, c.Session)
			s.store.HoldWatches(false)
			time.Sleep(time.Second)

			again := s.attach(c.Session)
			again.Must(zk.SetWatches(c.Session.Zxid, []string{"/same", "/changed", "/dir/gone"}, []string{"/new"}, []string{"/dir"}))
			wantEvents(t, again, "data /changed", "deleted /dir/gone", "created /new", "children /dir")
		})
	}
}

func TestRestartFiresOnlyWhatHasChanged(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c := s.join("a", "0")
		s.put("/brokers/ids/1", "{}")
		s.putNode("/foreign/dir/key", "")
		for _, path := range []string{"/grown", "/shrunk/c", "/consumers/old/ids", "/consumers/old/owners", "/replaced/c"} {
			c.MkdirAll(path)
		}
		c.Must(zk.Sync())
		s.stop()
		s.putNode("/grown/c", "")
		s.putNode("/foreign/dir/a", "")
		s.put(shopOffsets+"/1-0", "5")
		s.put("/coordination/g", "")
		s.write(registry.Delete("/shrunk/c"), registry.Delete("/zookeeper/nodes/consumers/old/ids"), registry.Delete("/replaced/c"))
		s.putNode("/replaced/c", "")
		time.Sleep(30 * time.Second)

		again := s.another().attach(c.Session)
		data := []string{shopTopicPath, shopIDs, shopIDs + "/a", shopOwners + "/0", "/grown", "/foreign", "/foreign/dir", "/brokers/ids"}
		quiet := []string{"/", "/brokers/ids", "/brokers/topics", "/consumers", "/consumers/shop", shopIDs, shopOwners, "/foreign"}
		again.Must(zk.SetWatches(c.Session.Zxid, data, nil, append(quiet, "/grown", "/shrunk", "/consumers/old", "/replaced")))
		wantEvents(t, again, "children /grown", "children /shrunk", "children /consumers/old", "children /replaced")
		again.Must(zk.Delete(shopIDs+"/a", -1))
		wantEvents(t, again, "deleted "+shopIDs+"/a", "children "+shopIDs)
	})
}

func TestRestartKeepsStats(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c, created := s.client(), time.Now().UnixMilli()
		c.Must(zk.Multi(zk.Mkdir("/n"), zk.SetData("/n", "", -1), zk.Mkdir("/n/gone"), zk.Mkdir("/null")))
		time.Sleep(time.Second)
		c.Must(zk.Multi(zk.Delete("/n/gone", -1), zk.Mkdir("/n/c"), zk.SetData("/n", "x", -1)))
		want := c.Must(zk.NewRequest(zk.OpSetACL, "/n", []zk.ACL{{Perms: 5, Scheme: "world", ID: "anyone"}}, -1)).Stat
		time.Sleep(time.Second)

		c = s.another().client()
		if got := c.Must(zk.Exists("/n", false)).Stat; got != want || got.Ctime != created || got.Mtime != created+1000 {
			t.Errorf("got %+v, want %+v, created at %d", got, want, created)
		}
		c.Want(zk.NoAuth, zk.SetData("/n", "", -1))
		if data, path := c.Must(zk.GetData("/null", false)).Data, c.Must(zk.Create("/n/", "", zk.Sequential)).Path; data != nil || path != "/n/0000000002" {
			t.Errorf("null data is %q, and the next node %s", data, path)
		}
	})
}

func TestFullRegistryStillDeletes(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		var l *link
		s.server, l = s.linked()
		c := s.join("a", "0", "1")
		s.putNode("/implied/key", "")
		l.full.Store(true)
		c.Want(zk.SystemError, zk.Mkdir("/n"))
		c.Want(zk.SystemError, zk.Multi(zk.Delete("/implied/key", -1), zk.Mkdir("/n")))
		c.Want(zk.NodeExists, zk.Mkdir(shopIDs))
		c.Must(zk.Delete(shopOwners+"/0", -1))
		c.Must(zk.Delete("/implied/key", -1))
		s.wantHandshake(zk.ConnectionLoss, zk.Session{})
		c.Must(zk.GetData(shopOwners+"/1", false))
		c.Must(zk.CloseSession())
		s.wantKeys(shopOwners)
	})
}

func TestClientsOfARestoredRegistryHaveExpired(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c := s.join("a", "0")
		startServer(t, zookeeper.Options{Store: memory.New()}).wantHandshake(zk.SessionExpired, c.Session)
	})
}

func TestCoordinationIsNeverInTheTree(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c := s.client()
		c.Want(zk.NoNode, zk.Exists("/coordination", true))
		root := c.Must(zk.GetChildren("/", true)).Children
		s.write(registry.Put("/coordination/g/state", []byte("secret"), registry.LeaseID(c.Session.ID)))
		wantEvents(t, c)
		for _, daemon := range []*server{s.server, s.another()} {
			c := daemon.client()
			s.wantChildren(c, "/", root...)
			s.wantChildren(c, "/zookeeper", "quota")
			session := fmt.Sprintf("/zookeeper/sessions/%x", c.Session.ID)
			for _, path := range []string{"/coordination/g/state", session} {
				for _, request := range []zk.Request{zk.GetData(path, false), zk.SetData(path, "", -1), zk.Delete(path, -1), zk.Mkdir(path)} {
					c.Want(zk.NoNode, request)
				}
			}
			c.Want(zk.NoAuth, zk.Mkdir("/coordination"))
			c.Want(zk.NoAuth, zk.Mkdir("/zookeeper/sessions"))
			if dump := askWord(t, daemon.dial(), "dump"); strings.Contains(dump, "coordination") {
				t.Errorf("dump:\n%s", dump)
			}
		}
	})
}

// countingStore counts the keys that are read.
type countingStore struct {
	registry.Store
	keys atomic.Int64
}

func (s *countingStore) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	res, err := s.Store.Range(ctx, r)
	s.keys.Add(int64(len(res.KVs)))
	return res, err
}

func TestCoordinationIsNotListed(t *testing.T) {
	const records = 12_000
	st := &countingStore{Store: memory.New()}
	for i := range records {
		if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(fmt.Sprint("/coordination/", i), nil, 0)}}); err != nil {
			t.Fatal(err)
		}
	}
	bubble.Test(t, func(t *testing.T) {
		startServer(t, zookeeper.Options{Store: st}).client()
		if n := st.keys.Load(); n > records/2 {
			t.Errorf("%d keys were read", n)
		}
	})
}
