package zookeeper_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/leasecheck"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// The scripts have the limits of the session timeout, of a request and of a path.

const maxFrame = 1_048_575

// bare opens a session on a connection that nothing reads.
func (s *server) bare() net.Conn {
	s.t.Helper()
	conn := s.dial()
	s.t.Cleanup(func() { conn.Close() })
	conn.Write(zk.Session{}.Frame())
	if _, err := zk.ReadFrame(conn); err != nil {
		s.t.Fatalf("handshake: %v", err)
	}
	return conn
}

// metered replaces the shop's server with one whose metrics the test can read.
func (s *shop) metered() *prometheus.Registry {
	metrics := prometheus.NewRegistry()
	s.stop()
	s.server = startServer(s.t, zookeeper.Options{Store: s.store, Metrics: metrics})
	return metrics
}

func (s *shop) putAll(keys []string) {
	for chunk := range slices.Chunk(keys, registry.MaxTxnOps/2) {
		var ops []registry.Op
		for _, key := range chunk {
			ops = append(ops, asNode(key, "")...)
		}
		s.write(ops...)
	}
}

// paths returns n paths of the given length.
func paths(n, length int) (list []string) {
	for i := range n {
		list = append(list, fmt.Sprintf("/%0*d", length-1, i))
	}
	return list
}

// allocated returns how many bytes the process allocates while f runs.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	synctest.Wait()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func TestFalseLengthsCostNoMemory(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		for _, n := range []int{maxFrame - 100, 1<<31 - 1} {
			for name, frame := range map[string][]byte{
				"frame":   zk.Encode(n, 1, zk.OpPing),
				"path":    zk.NewRequest(zk.OpGetData, n).Frame(1),
				"data":    zk.NewRequest(zk.OpSetData, "/n", n).Frame(1),
				"ACL":     zk.NewRequest(zk.OpSetACL, "/n", n).Frame(1),
				"scheme":  zk.NewRequest(zk.OpAuth, 0, n).Frame(1),
				"watches": zk.NewRequest(zk.OpSetWatches, int64(0), n).Frame(1),
			} {
				conn := s.bare()
				if got := allocated(func() { conn.Write(frame) }); got > 100<<10 {
					t.Errorf("%s of %d: %d bytes allocated", name, n, got)
				}
			}
		}
	})
}

// A request of many tiny items must not grow when it is decoded, because only its frame is counted.
func TestTinyItemsCostLittleMemory(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		for name, request := range map[string]zk.Request{
			"ACL":     zk.NewRequest(zk.OpSetACL, "/n", make([]zk.ACL, 80_000), -1),
			"multi":   zk.Multi(slices.Repeat([]zk.Request{zk.Check("", -1)}, 60_000)...),
			"watches": zk.SetWatches(1<<40, nil, slices.Repeat([]string{"x"}, 200_000), nil),
		} {
			conn, frame := s.bare(), request.Frame(1)
			if got := allocated(func() { conn.Write(frame) }); got > 8<<20 {
				t.Errorf("%s: %d bytes allocated", name, got)
			}
		}
	})
}

func TestUnfinishedFramesEnd(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		trickle := func(conn net.Conn, frame []byte, limit time.Duration) {
			t.Helper()
			began := time.Now()
			for _, b := range frame {
				if _, err := conn.Write([]byte{b}); err != nil {
					break
				}
				time.Sleep(time.Second)
			}
			if io.Copy(io.Discard, conn); time.Since(began) > limit {
				t.Errorf("%q kept its connection for %v", frame, time.Since(began))
			}
		}
		trickle(s.dial(), nil, 10*time.Second)
		trickle(s.dial(), zk.Session{}.Frame(), 15*time.Second)
		trickle(s.bare(), zk.Mkdir("/n"+strings.Repeat("n", 100)).Frame(1), 41*time.Second)
	})
}

func TestLimitsOfAMulti(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c := s.client()
		multi := func(n int, item func(path string) zk.Request) zk.Request {
			var items []zk.Request
			for _, path := range paths(n, 8) {
				items = append(items, item(path))
			}
			return zk.Multi(items...)
		}
		remove := func(path string) zk.Request { return zk.Delete(path, -1) }
		c.Want(zk.SystemError, multi(70, zk.Mkdir))
		c.Must(multi(50, zk.Mkdir))
		c.Want(zk.SystemError, multi(50, remove))
		c.Must(multi(40, remove))

		check := func(string) zk.Request { return zk.Check("/", -1) }
		c.Must(multi(4096, check))
		c.Want(zk.SystemError, multi(4097, check))

		// The frame has room for this, but the transaction repeats each path.
		c.Want(zk.SystemError, multi(50, func(path string) zk.Request {
			return zk.Create(path+strings.Repeat("p", 4000), strings.Repeat("d", 16_000), zk.Persistent)
		}))
		c.Must(zk.Ping())
	})
}

func TestLimitsOfACLs(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		create := func(acl ...zk.ACL) zk.Request { return zk.NewRequest(zk.OpCreate, "/", "", acl, zk.Sequential) }
		auth := func(user string) zk.Request { return zk.NewRequest(zk.OpAuth, 0, "digest", user+":password") }
		var acl []zk.ACL
		for _, user := range paths(65, 254) {
			acl = append(acl, zk.ACL{Perms: 31, Scheme: "digest", ID: strings.ReplaceAll(user, "0", "\x01") + ":x"})
		}
		c := s.client()
		c.Must(create(acl[:64]...))
		c.Want(zk.InvalidACL, create(acl...))
		c.Want(zk.InvalidACL, create(zk.ACL{Perms: 31, Scheme: "digest", ID: acl[0].ID + "x"}))

		const hashBytes = 29
		for _, user := range paths(64, 256-hashBytes) {
			c.Must(auth(user))
			c.Must(auth(user))
		}
		c.Must(create(zk.ACL{Perms: 31, Scheme: "auth"}))
		c.Want(zk.InvalidACL, create(zk.ACL{Perms: 31, Scheme: "auth"}, zk.Open()[0]))
		c.Want(zk.AuthFailed, auth("another"))
		s.client().Want(zk.AuthFailed, auth(strings.Repeat("u", 257-hashBytes)))
	})
}

func TestLimitOfConnections(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		o, limit := zookeeper.Options{Store: memory.New()}, soak.Choose(3, 20_000)
		if !soak.Enabled() {
			o.MaxConnections = func() int { return limit }
		}
		s := startServer(t, o)
		first := s.bare()
		for range limit - 1 {
			s.dial() // a connection counts before its handshake
		}
		s.wantHandshake(zk.ConnectionLoss, zk.Session{})
		first.Close()
		synctest.Wait()
		s.wantHandshake(zk.OK, zk.Session{})
	})
}

func TestLimitOfSessions(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		var others []string
		for i := range 99_999 {
			others = append(others, keys.ZooKeeperSession("", registry.LeaseID(1000+i)))
		}
		s.putAll(others)
		synctest.Wait()
		last := s.attach(zk.Session{})
		s.wantHandshake(zk.ConnectionLoss, zk.Session{})
		s.attach(last.Session).Must(zk.CloseSession())
		s.wantHandshake(zk.OK, zk.Session{})
	})
}

func TestManyIdleSessions(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		metrics, n := s.metered(), soak.Choose(300, 10_000)
		synctest.Wait()
		goroutines := runtime.NumGoroutine()
		var clients []*zk.Client
		for range n {
			c := s.attach(zk.Session{TimeoutMs: 6000})
			c.Want(zk.NoNode, zk.Exists("/n", true))
			clients = append(clients, c)
		}
		revision := s.store.Revision()
		for range 5 {
			time.Sleep(2 * time.Second)
			for _, c := range clients {
				c.Must(zk.Ping())
			}
		}
		synctest.Wait()
		if each := (runtime.NumGoroutine() - goroutines + n/2) / n; each != 2 || s.store.Revision() != revision {
			t.Errorf("%d goroutines for each client and its connection, want 2; %d writes", each, s.store.Revision()-revision)
		}
		s.putNode("/n", "")
		for _, c := range clients {
			wantNextEvent(t, c, "created /n", 0, 0)
		}
		time.Sleep(7 * time.Second)
		wantSeries(t, metrics, "connections 0", "sessions 0")
	})
}

func TestUnreadReplyEndsTheConnection(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		metrics := s.metered()
		c, slow := s.client(), s.bare()
		slow.Write(zk.GetChildren("/", true).Frame(1))
		for range 39 {
			time.Sleep(time.Second)
			c.Must(zk.Exists("/", false))
		}
		wantSeries(t, metrics, "connections 2")
		time.Sleep(time.Second)
		wantSeries(t, metrics, "connections 1", "watches 0", `connections_closed_total{reason="slow"} 1`)
	})
}

func TestPipelinedReadsWaitForTheReader(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.client().Must(zk.Create("/n", strings.Repeat("x", 1_000_000), zk.Persistent))
		slow, requests := s.bare(), slices.Repeat(zk.GetData("/n", false).Frame(1), 20)
		if got := allocated(func() { slow.Write(requests) }); got > 3<<20 {
			t.Errorf("%d bytes allocated", got)
		}
		for i := range 20 {
			if frame, err := zk.ReadFrame(slow); err != nil || len(frame) < 1_000_000 {
				t.Fatalf("reply %d: %d bytes, %v", i, len(frame), err)
			}
		}
	})
}

// watchAll sets a watch on each missing node, and returns how many were acknowledged.
func watchAll(c *zk.Client, paths []string) (n int) {
	for chunk := range slices.Chunk(paths, 250) {
		if c.Do(zk.SetWatches(0, nil, chunk, nil)).Err != zk.OK {
			break
		}
		n += len(chunk)
	}
	return n
}

func TestUnreadEventsEndTheConnection(t *testing.T) {
	for n, dropped := range map[int]bool{2000: false, 2300: true} { // of 4 kB each
		inShop(t, func(t *testing.T, s *shop) {
			c, slow, nodes := s.client(), s.bare(), paths(n, 4000)
			for chunk := range slices.Chunk(nodes, 250) {
				slow.Write(zk.SetWatches(0, nil, chunk, nil).Frame(1))
				zk.ReadFrame(slow)
			}
			c.Want(zk.NoNode, zk.Exists(nodes[n-1], true))
			s.putAll(nodes[:1])
			synctest.Wait() // the server is stuck in the first event
			s.putAll(nodes[1:])
			wantNextEvent(t, c, "created "+nodes[n-1], 0, 0)
			got := 0
			for ; got < n; got++ {
				if _, err := zk.ReadFrame(slow); err != nil {
					break
				}
			}
			if (got < n) != dropped {
				t.Errorf("the slow client got %d of %d events", got, n)
			}
		})
	}
}

func TestLimitOfBuffers(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		metrics := s.metered()
		c, large := s.client(), strings.Repeat("x", 5000)
		c.Must(zk.Create("/n", large, zk.Persistent))
		var hogs []net.Conn
		unfinished := append(zk.Encode(maxFrame), make([]byte, maxFrame-1)...)
		for range 128 {
			hogs = append(hogs, s.bare())
			hogs[len(hogs)-1].Write(unfinished)
		}
		wantSeries(t, metrics, "connections 129")
		c.Must(zk.Create("/small", large[:4000], zk.Persistent))
		c.Must(zk.GetData("/small", false))
		s.client().Want(zk.ConnectionLoss, zk.SetData("/n", large, -1))
		s.bare().Write(zk.GetData("/n", false).Frame(1))
		wantSeries(t, metrics, `connections_closed_total{reason="memory"} 2`)
		hogs[0].Close()
		synctest.Wait()
		c.Must(zk.SetData("/n", large, -1))
		c.Must(zk.GetData("/n", false))
	})
}

func TestLimitOfWatches(t *testing.T) {
	if race.Enabled {
		soak.Only(t, "the race detector is slow with so much memory")
	}
	inShop(t, func(t *testing.T, s *shop) {
		// Long paths reach the limit sooner.
		most := soak.Choose(15_750, 250_000)
		nodes := paths(most*21/20, soak.Choose(4000, 60))
		if n := watchAll(s.client(), nodes); n < most || n == len(nodes) {
			t.Errorf("a connection got %d watches, want about %d", n, most)
		}
		a, b := s.client(), s.client()
		n := watchAll(a, nodes[:most]) + watchAll(b, nodes[:most])
		// When the daemon is full, a connection still gets a few.
		for more := 1; more > 0 && n < 3*most; n += more {
			more = watchAll(s.client(), nodes[:250])
		}
		for range 250 {
			s.client().Want(zk.NoNode, zk.Exists(nodes[0], true))
		}
		if n < 2*most || n > 2*len(nodes) {
			t.Errorf("a daemon got %d watches, want about %d", n, 2*most)
		}

		// Watches that have fired make room for others.
		for chunk := range slices.Chunk(nodes[:most/10], 100) {
			s.putAll(chunk)
			a.Must(zk.Sync())
			b.Must(zk.Sync())
		}
		if n := watchAll(a, nodes[most:]); n != len(nodes[most:]) {
			t.Errorf("a connection got %d watches after %d had fired", n, most/10)
		}
	})
}

// After a restart, each child watch makes the daemon read from etcd.
func TestLimitOfReadsForOldWatches(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c := s.attach(zk.Session{})
		c.Must(zk.Mkdir("/n"))
		s.putNode("/later", "")
		again, reads := s.another().attach(c.Session), make(chan struct{}, 10_000)
		s.store.SetHooks(memory.Hooks{Before: func(_ context.Context, op string) error {
			if op == "range" {
				reads <- struct{}{}
			}
			return nil
		}})
		again.Must(zk.SetWatches(c.Session.Zxid, nil, nil, slices.Repeat([]string{"/n"}, 2000)))
		if fired := len(again.Events()); len(reads) > 1000 || fired < 1500 || fired > 1510 {
			t.Errorf("%d reads and %d events", len(reads), fired)
		}
	})
}

// One write is short enough by itself, but the writes of several sessions share a transaction.
func TestSessionsWithManyNodesShareShortTransactionsForALimitedRole(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const sessions, nodes = 24, 400
		slow := memory.New()
		st := leasecheck.New(slow)
		port := startServer(t, zookeeper.Options{Store: st})
		clients := make([]*zk.Client, sessions)
		for i := range clients {
			clients[i] = port.client()
			var creates []zk.Request
			for n := range nodes {
				creates = append(creates, zk.Create(fmt.Sprint("/n", i, "-", n), "", zk.Ephemeral))
			}
			for part := range slices.Chunk(creates, 10) {
				clients[i].Must(zk.Multi(part...))
			}
		}
		slow.SetHooks(memory.Hooks{Before: func(context.Context, string) error {
			time.Sleep(10 * time.Millisecond) // so that the writes queue
			return nil
		}})
		var writing sync.WaitGroup
		for i, c := range clients {
			writing.Go(func() { c.Must(zk.Create(fmt.Sprint("/last", i), "", zk.Ephemeral)) })
		}
		writing.Wait()
		st.WantShort(t, 2*nodes)
	})
}
