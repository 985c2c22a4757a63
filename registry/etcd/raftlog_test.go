package etcd

import (
	"context"
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// tightLimit gives the raft log 4 MiB.
const tightLimit = 32 << 20

func heldBytes(t *testing.T, s *Server) (n int) {
	t.Helper()
	storage, _, err := raftInternals(s.etcd.Server)
	if err != nil {
		t.Fatal(err)
	}
	first, _ := storage.FirstIndex()
	last, _ := storage.LastIndex()
	entries, err := storage.Entries(first, max(first, min(last, s.etcd.Server.AppliedIndex())+1), math.MaxUint64)
	if err != nil && first <= last {
		return heldBytes(t, s) // it was cut meanwhile
	}
	for _, e := range entries {
		n += len(e.Data)
	}
	return n
}

func awaitTrimmed(t *testing.T, s *Server, bound int) {
	t.Helper()
	for ctx := within(t, longEnough); heldBytes(t, s) > bound; {
		if !pause.Sleep(ctx, 10*time.Millisecond) {
			t.Fatalf("the raft log has %d bytes, want at most %d", heldBytes(t, s), bound)
		}
	}
}

// putLarge writes n values of 256 KiB.
func putLarge(t *testing.T, s *Server, n int) {
	t.Helper()
	st, err := OpenAsTool(t.Context(), etcdclient.Options{Endpoints: []string{s.Endpoint}, DialTimeout: longEnough})
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	put := registry.Txn{Then: []registry.Op{registry.Put("/large", make([]byte, 256<<10), 0)}}
	for range n {
		for ctx := within(t, longEnough); ; { // an election can fail a write
			if _, err = st.Txn(ctx, put); err == nil {
				break
			}
			if ctx.Err() != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestRaftLogFollowsTheMemoryLimit(t *testing.T) {
	t.Parallel()
	o := freePorts(t, t.TempDir())
	o.memoryLimit = tightLimit
	func() {
		s, err := StartServer(t.Context(), o)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		putLarge(t, s, 40)
		awaitTrimmed(t, s, 4<<20)
	}()
	o.memoryLimit = math.MaxInt64
	s, err := StartServer(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if n := heldBytes(t, s); n > 4<<20 {
		t.Errorf("a start has read %d bytes of entries", n)
	}
}

func TestMemberCatchesUpWithATrimmedLog(t *testing.T) {
	t.Parallel()
	options, servers := make([]ServerOptions, 3), make([]*Server, 3)
	var initial []string
	for i := range options {
		options[i] = freePorts(t, t.TempDir())
		options[i].Name, options[i].memoryLimit = fmt.Sprint("m", i), tightLimit
		initial = append(initial, options[i].Name+"="+options[i].ListenPeer)
	}
	start := func(i int) {
		var err error
		options[i].InitialCluster = strings.Join(initial, ",")
		ctx, cancel := context.WithTimeout(t.Context(), longEnough)
		defer cancel()
		if servers[i], err = StartServer(ctx, options[i]); err != nil {
			t.Error(err)
		}
	}
	var wg sync.WaitGroup
	defer func() {
		for _, s := range servers {
			if s != nil {
				wg.Go(s.Close)
			}
		}
		wg.Wait()
	}()
	for i := range servers {
		wg.Go(func() { start(i) })
	}
	if wg.Wait(); t.Failed() {
		return
	}
	// away has member 2 miss some values, and reports whether it has fetched the database.
	away := func(values int) (fetched bool) {
		putLarge(t, servers[2], 1) // it has all before
		servers[2].Close()
		servers[2] = nil
		putLarge(t, servers[0], values)
		for _, s := range servers[:2] {
			awaitTrimmed(t, s, 4<<20)
		}
		if start(2); t.Failed() { // it returns when the member has caught up
			t.FailNow()
		}
		for _, s := range servers[:2] {
			_, transfers, _ := raftInternals(s.etcd.Server)
			fetched = fetched || transfers.Load() > 0
		}
		return fetched
	}
	if away(8) {
		t.Error("a member that has missed 2 MiB has fetched the database")
	}
	if !away(24) {
		t.Error("a member that has missed 6 MiB has not fetched the database")
	}
	// etcd itself cuts nothing for 30 s after a transfer.
	putLarge(t, servers[2], 24)
	for _, s := range servers {
		awaitTrimmed(t, s, 8<<20)
	}
}
