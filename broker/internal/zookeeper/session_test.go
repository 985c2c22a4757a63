package zookeeper_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/inspect/doctor"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// another starts a further daemon on the shop's registry.
func (s *shop) another() *server { return startServer(s.t, zookeeper.Options{Store: s.store}) }

func (s *server) wantHandshake(code int, session zk.Session) {
	s.t.Helper()
	c := zk.New(s.t, s.dial())
	if got := c.Connect(session); got != code {
		s.t.Fatalf("handshake: error %d, want %d", got, code)
	}
	c.Close()
}

func ended(c *zk.Client) bool {
	synctest.Wait()
	select {
	case <-c.Ended():
		return true
	default:
		return false
	}
}

// owning returns a silent client with an ephemeral node, and another client that watches it.
func (s *shop) owning(path string, timeout time.Duration) (owner, watcher *zk.Client) {
	s.t.Helper()
	owner, watcher = s.attach(zk.Session{TimeoutMs: int(timeout.Milliseconds())}), s.another().client()
	owner.Must(zk.Create(path, "", zk.Ephemeral))
	watcher.Must(zk.Sync())
	watcher.Must(zk.Exists(path, true))
	return owner, watcher
}

func wantNextEvent(t *testing.T, c *zk.Client, want string, earliest, latest time.Duration) {
	t.Helper()
	began := time.Now()
	if got, took := c.NextEvent(), time.Since(began); got != want || took < earliest || took > latest {
		t.Fatalf("event %q after %v, want %q after %v to %v", got, took, want, earliest, latest)
	}
}

// Not every packet renews the lease, so the last one comes at many distances from the one before.
func TestSilentSessionLastsItsTimeout(t *testing.T) {
	for _, timeoutMs := range []time.Duration{4000, 4499, 4500, 6001, 40_000} {
		for _, gapMs := range []time.Duration{0, 499, 501, 998, 1001, 1499, 1501, 3999} {
			inShop(t, func(t *testing.T, s *shop) {
				timeout := timeoutMs * time.Millisecond
				owner, watcher := s.owning("/e", timeout)
				time.Sleep(gapMs * time.Millisecond)
				owner.Must(zk.Exists("/", false))
				wantNextEvent(t, watcher, "deleted /e", timeout, timeout+1500*time.Millisecond)
				if !ended(owner) {
					t.Error("the connection outlives its session")
				}
				s.wantHandshake(zk.SessionExpired, owner.Session)
			})
		}
	}
}

func TestPingsKeepASession(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		owner, watcher := s.owning("/e", 4*time.Second)
		for _, gap := range []time.Duration{100 * time.Millisecond, 900 * time.Millisecond, 3999 * time.Millisecond} {
			for range 60 {
				time.Sleep(gap)
				owner.Must(zk.Ping())
			}
		}
		wantEvents(t, watcher)
	})
}

func TestSessionEndsOneTimeoutAfterAHangup(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		owner, watcher := s.owning("/e", 6*time.Second)
		watcher.Must(zk.GetChildren("/", true))
		owner.Close()
		wantNextEvent(t, watcher, "deleted /e", 6*time.Second, 6*time.Second)
		wantEvents(t, watcher, "children /")
		s.wantHandshake(zk.SessionExpired, owner.Session)
	})
}

func TestReattachingRenewsASession(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		owner, watcher := s.owning("/e", 6*time.Second)
		for _, daemon := range []*server{s.server, s.another(), s.server} {
			owner.Close()
			time.Sleep(5999 * time.Millisecond)
			owner = daemon.attach(owner.Session)
		}
		wantNextEvent(t, watcher, "deleted /e", 6*time.Second, 7*time.Second)
	})
}

func TestWrongPasswordDoesNotRenewASession(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		owner, watcher := s.owning("/e", 6*time.Second)
		time.Sleep(5 * time.Second)
		s.wantHandshake(zk.SessionExpired, zk.Session{ID: owner.Session.ID, Password: watcher.Session.Password})
		wantNextEvent(t, watcher, "deleted /e", time.Second, 2*time.Second)
	})
}

func TestOtherLeasesAreNoSessions(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		lease, _ := s.store.Grant(t.Context(), time.Minute)
		s.wantHandshake(zk.SessionExpired, zk.Session{ID: int64(lease.ID)})
	})
}

func TestRevokedLeaseClosesTheConnection(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		owner, watcher := s.owning("/e", 6*time.Second)
		s.store.Expire(registry.LeaseID(owner.Session.ID))
		wantNextEvent(t, watcher, "deleted /e", 0, 0)
		if !ended(owner) {
			t.Error("the connection outlives its session")
		}
	})
}

func TestPingIsAnsweredOnlyAfterARenewal(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c, failures := s.attach(zk.Session{}), atomic.Int32{}
		s.store.SetHooks(memory.Hooks{KeepAlive: func(context.Context, registry.LeaseID) error {
			if failures.Add(-1) >= 0 {
				return errors.New("no leader")
			}
			return nil
		}})
		for _, round := range []struct{ failures, code int }{{5, zk.OK}, {1000, zk.ConnectionLoss}} {
			time.Sleep(2 * time.Second)
			failures.Store(int32(round.failures))
			c.Want(round.code, zk.Ping())
		}
	})
}

func TestEndingSessionCannotBeResumed(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		owner, watcher := s.owning("/e", 6*time.Second)
		s.store.SetHooks(memory.Hooks{Before: failing("revoke", errors.New("no leader"))})
		owner.Want(zk.ConnectionLoss, zk.CloseSession())
		s.wantHandshake(zk.SessionExpired, owner.Session)
		wantNextEvent(t, watcher, "deleted /e", 0, 7*time.Second)
	})
}

func TestClientMayHangUpRightAfterClosing(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		owner, watcher := s.owning("/e", 6*time.Second)
		owner.Send(zk.Ping(), zk.CloseSession())
		owner.Close()
		wantNextEvent(t, watcher, "deleted /e", 0, 0)
	})
}

func TestWatchersTellAClosedSessionFromALostOne(t *testing.T) {
	hangUp, closeSession := (*zk.Client).Close, func(c *zk.Client) { c.Must(zk.CloseSession()) }
	for _, c := range []struct {
		end        func(*zk.Client)
		partitions []string
		want       string
	}{
		{closeSession, nil, "[left]"},
		{closeSession, []string{"0"}, "[left released]"},
		{hangUp, nil, "[session-ended]"},
		{hangUp, []string{"0"}, "[session-ended lost]"},
	} {
		inShop(t, func(t *testing.T, s *shop) {
			member := s.join("a", c.partitions...)
			before := s.store.Revision()
			c.end(member)
			time.Sleep(time.Minute)
			var kinds []string
			for _, l := range doctor.Narrate("", s.store.History(before), func(string) bool { return false }) {
				if l.Path == shopIDs+"/a" || l.Path == shopOwners+"/1-0" {
					kinds = append(kinds, l.Kind)
				}
			}
			if fmt.Sprint(kinds) != c.want {
				t.Errorf("told %v, want %s", kinds, c.want)
			}
		})
	}
}

func TestNothingIsLeftBehind(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		synctest.Wait()
		nodes := regexp.MustCompile(`zk_znode_count\t\d+\n`).FindString(askWord(t, s.dial(), "mntr"))
		closing, dying, silent := s.join("a", "0"), s.join("b", "1"), s.attach(zk.Session{})
		closing.Want(zk.NodeExists, zk.Create(shopOwners+"/1", "a-0", zk.Ephemeral))
		closing.Must(zk.Create(shopOffsets+"/0", "5", zk.Persistent))
		silent.MkdirAll("/app/locks")
		silent.Must(zk.Create("/app/locks/", "", zk.EphemeralSequential))
		silent.Must(zk.Mkdir("/app/foreign"))
		silent.Must(zk.GetChildren("/brokers", true))
		s.write(registry.Delete("/app/foreign"))
		closing.Must(zk.CloseSession())
		dying.Close()
		time.Sleep(time.Minute)

		c := s.client()
		deleteAll(c, "/consumers/shop")
		deleteAll(c, "/app")
		c.Must(zk.CloseSession())
		// What remains counts the children of two fixed nodes.
		if got, want := s.keys(), []string{shopTopicPath, "/zookeeper/stats", "/zookeeper/stats/consumers"}; !slices.Equal(got, want) || s.store.Leases() != 0 {
			t.Errorf("%d leases and the keys %q, want only %q", s.store.Leases(), got, want)
		}
		s.wantWord("mntr", nodes+"zk_watch_count\t0\n")
		s.wantWord("dump", `Sessions \(0\):\n.*\nSessions with Ephemerals \(0\)`)
	})
}

func (s *shop) keys() (keys []string) {
	kvs, _, err := registry.List(s.t.Context(), s.store, "/", 0)
	if err != nil {
		s.t.Fatal(err)
	}
	for _, kv := range kvs {
		keys = append(keys, kv.Key)
	}
	return keys
}

func deleteAll(c *zk.Client, path string) {
	for _, name := range c.Must(zk.GetChildren(path, false)).Children {
		deleteAll(c, path+"/"+name)
	}
	c.Must(zk.Delete(path, -1))
}

func TestOnlyAllowedNetworksConnect(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		open := startServer(t, zookeeper.Options{Store: s.store,
			Allow: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/25"), netip.MustParsePrefix("fe80::/64")}})
		const loopback, listed, other = 0, 1, 2
		for ip, kind := range map[string]int{"127.0.0.1": loopback, "127.1.2.3": loopback, "::1": loopback, "::ffff:127.0.0.1": loopback,
			"192.0.2.127": listed, "::ffff:192.0.2.1": listed, "fe80::1%eth0": listed, "192.0.2.128": other, "2001:db8::1": other} {
			for daemon, want := range map[*server]bool{s.server: kind == loopback, open: kind != other} {
				served := zk.New(t, daemon.dialFrom(ip)).Connect(zk.Session{}) == zk.OK
				answered := askWord(t, daemon.dialFrom(ip), "ruok") != ""
				if served != want || answered != want {
					t.Errorf("%s (with a list: %t): session %t, word %t, want %t", ip, daemon == open, served, answered, want)
				}
			}
		}
	})
}
