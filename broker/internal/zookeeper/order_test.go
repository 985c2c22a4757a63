package zookeeper_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
)

// crowd returns n clients of three daemons whose transactions take a millisecond, so that
// writes share them and conflict.
func (s *shop) crowd(n int) (clients []*zk.Client) {
	st := &delayedStore{Store: s.store}
	st.delayMs.Store(1)
	var daemons []*server
	for i := range n {
		if i < 3 {
			daemons = append(daemons, startServer(s.t, zookeeper.Options{Store: st}))
		}
		clients = append(clients, daemons[i%3].client())
	}
	return clients
}

// compete sends a request from all clients at once, and returns the replies without an error.
func compete(t *testing.T, clients []*zk.Client, request zk.Request, refusal int) map[*zk.Client]zk.Reply {
	t.Helper()
	for _, c := range clients {
		c.Send(request)
	}
	winners := map[*zk.Client]zk.Reply{}
	for _, c := range clients {
		if reply := c.Receive(); reply.Err == zk.OK {
			winners[c] = reply
		} else if reply.Err != refusal {
			t.Fatalf("error %d, want %d", reply.Err, refusal)
		}
	}
	return winners
}

func TestRaceHasOneWinner(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.join("a")
		clients := s.crowd(50)
		for _, path := range []string{"/lock", shopOwners + "/0"} {
			winners := compete(t, clients, zk.Create(path, "a-0", zk.Ephemeral), zk.NodeExists)
			for _, c := range clients {
				owner := c.Must(zk.Exists(path, false)).Stat.EphemeralOwner
				if _, won := winners[c]; won != (owner == c.Session.ID) || len(winners) != 1 {
					t.Fatalf("%s: %d winners; session %d won: %t; the owner is %d", path, len(winners), c.Session.ID, won, owner)
				}
			}
		}
		if n := len(compete(t, clients, zk.SetData("/lock", "", 0), zk.BadVersion)); n != 1 {
			t.Errorf("%d clients replaced version 0", n)
		}
		if n := len(compete(t, clients, zk.Delete("/lock", -1), zk.NoNode)); n != 1 {
			t.Errorf("%d clients deleted the node", n)
		}
	})
}

func TestConcurrentWritesAreCountedOnce(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		clients := s.crowd(50)
		clients[0].Must(zk.Mkdir("/q"))
		var names, want []string
		versions := map[int32]bool{}
		for _, reply := range compete(t, clients, zk.Multi(zk.Create("/q/", "", zk.Sequential), zk.SetData("/q", "", -1)), zk.OK) {
			names, want = append(names, reply.Items[0].Path[3:]), append(want, fmt.Sprintf("%010d", len(want)))
			versions[reply.Items[1].Stat.Version] = true
		}
		if slices.Sort(names); !slices.Equal(names, want) || len(versions) != 50 {
			t.Errorf("%d versions, and the names %q", len(versions), names)
		}
		s.wantChildren(clients[0], "/q", want...)
		if stat := clients[0].Must(zk.Exists("/q", false)).Stat; stat.Version != 50 || stat.Cversion != 50 {
			t.Errorf("the parent has %+v", stat)
		}
	})
}

func TestCreationsAndDeletionsAlternate(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		clients, nodes := s.crowd(30), 0
		for i, c := range clients {
			c.Send(slices.Repeat([]zk.Request{[]zk.Request{zk.Mkdir("/n"), zk.Delete("/n", -1)}[i%2]}, 8)...)
		}
		for i, c := range clients {
			for range 8 {
				switch code := c.Receive().Err; code {
				case zk.OK:
					nodes += 1 - i%2*2
				case zk.NodeExists, zk.NoNode:
				default:
					t.Errorf("error %d", code)
				}
			}
		}
		clients[0].Must(zk.Sync())
		if code := clients[0].Do(zk.Exists("/n", false)).Err; !(nodes == 1 && code == zk.OK || nodes == 0 && code == zk.NoNode) {
			t.Errorf("%d more creations than deletions, and exists has error %d", nodes, code)
		}
	})
}

func TestWaitingWritesFitEtcdsLimits(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		clients, large := s.crowd(24), strings.Repeat("x", 400_000)
		clients[0].Must(zk.Mkdir("/n"))
		compete(t, clients, zk.Multi(slices.Repeat([]zk.Request{zk.Create("/n/", "", zk.Sequential)}, 20)...), zk.OK)
		compete(t, clients, zk.Create("/n/", large, zk.Sequential), zk.OK)
	})
}

// Writes that wait together share a transaction, which clients must not notice.
func TestSharedTransactionKeepsWritesApart(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		daemon, l := s.linked()
		steps := []struct {
			request zk.Request
			want    int
		}{
			{zk.Mkdir("/first"), zk.OK}, // holds up the others
			{zk.Create("/n", "kept", zk.Persistent), zk.OK},
			{zk.Multi(zk.SetData("/n", "undone", -1), zk.Mkdir("/n/undone"), zk.Check("/missing", -1)), zk.OK},
			{zk.Mkdir("/n/undone/c"), zk.NoNode},
			{zk.Mkdir("/brief"), zk.OK},
			{zk.Delete("/brief", -1), zk.OK},
			{zk.Delete("/first", -1), zk.OK},
			{zk.Mkdir("/first"), zk.OK},
		}
		watcher := s.client()
		watcher.Want(zk.NoNode, zk.Exists("/brief", true))
		var clients []*zk.Client
		for range steps {
			clients = append(clients, daemon.client())
		}
		open := l.writes.shut()
		for i, c := range clients {
			c.Send(steps[i].request)
			synctest.Wait()
		}
		l.writes.mustHaveHeld(t)
		open()
		for i, c := range clients {
			if got := c.Receive().Err; got != steps[i].want {
				t.Errorf("step %d: error %d, want %d", i, got, steps[i].want)
			}
		}
		wantEvents(t, watcher, "created /brief")
		if r := watcher.Must(zk.GetData("/n", false)); string(r.Data) != "kept" || r.Stat.Version != 0 || r.Stat.Cversion != 0 {
			t.Errorf("a failed multi left %q, %+v", r.Data, r.Stat)
		}
		if stat := watcher.Must(zk.Exists("/first", false)).Stat; stat.Version != 0 {
			t.Errorf("the new node has %+v", stat)
		}
	})
}

func TestEventComesBeforeItsData(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		const writes = 300
		writer := s.client()
		writer.Must(zk.Mkdir("/n"))
		var readers sync.WaitGroup
		for _, c := range []*zk.Client{s.client(), s.client(), s.another().client()} {
			readers.Go(func() {
				// A read sets the watch again, so an event precedes each reply with a new version.
				seen := c.Do(zk.GetData("/n", true)).Stat.Version
				for seen < writes && !t.Failed() {
					reply := c.Do(zk.GetData("/n", true))
					if events := c.Events(); reply.Err != zk.OK || len(events) != min(int(reply.Stat.Version-seen), 1) {
						t.Errorf("version %d after %d came with error %d and the events %q", reply.Stat.Version, seen, reply.Err, events)
					}
					seen = reply.Stat.Version
				}
			})
		}
		for range writes {
			writer.Must(zk.SetData("/n", "", -1))
		}
		readers.Wait()
	})
}

func TestPipelinedRequestsKeepTheirOrder(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		clients := s.crowd(4)
		const rounds = 80
		var sending sync.WaitGroup
		for n, c := range clients {
			path := fmt.Sprint("/n", n)
			c.Must(zk.Mkdir(path))
			var requests []zk.Request
			for i := range rounds {
				requests = append(requests, zk.SetData(path, strconv.Itoa(i), i), zk.GetData(path, false))
			}
			sending.Go(func() { c.Send(requests...) })
		}
		sending.Wait()
		for _, c := range clients {
			for i := range rounds {
				before := c.Session.Zxid
				write, read := c.Receive(), c.Receive()
				if write.Err != zk.OK || string(read.Data) != strconv.Itoa(i) || read.Stat != write.Stat || write.Zxid < before || read.Zxid < write.Zxid {
					t.Fatalf("round %d after zxid %d: wrote %+v, read %+v", i, before, write, read)
				}
			}
		}
	})
}
