package zookeeper_test

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/relay"
	"github.com/muster-io/muster/internal/testkit/wait"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
	"github.com/muster-io/muster/registry/memory"
	"github.com/muster-io/muster/registry/registrytest"
)

// The restored etcd has passed the tree's revision, so no probe sees it go back.
func TestTreeIsLoadedAgainFromARestoredEtcd(t *testing.T) {
	t.Parallel()
	original, restored := registrytest.Start(t), registrytest.Start(t)
	for i := range 20 {
		if _, err := restored.Txn(t.Context(), registry.Txn{Then: asNode(fmt.Sprint("/restored", i), "")}); err != nil {
			t.Fatal(err)
		}
	}
	way := relay.Start(t, relay.Options{To: original.Endpoint})
	st, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: []string{way.Endpoint}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { st.Close() })
	port := startServer(t, zookeeper.Options{Store: st})
	c := port.client()
	c.Must(zk.Mkdir("/original"))
	c.Want(zk.NoNode, zk.Exists("/later", true))
	way.Cut()
	if _, err := original.Txn(t.Context(), registry.Txn{Then: asNode("/later", "")}); err != nil {
		t.Fatal(err)
	}
	if got := c.NextEvent(); got != "created /later" {
		t.Fatalf("after a cut without a restore the client gets %q", got)
	}
	c.Close()

	way.Redirect(restored.Endpoint)
	wait.Until(t, "the port shows the restored nodes", func() bool {
		c := zk.New(t, port.dial())
		defer c.Close()
		return c.Connect(zk.Session{}) == zk.OK && c.Do(zk.Exists("/restored0", false)).Err == zk.OK
	})
}

// Other programs write to a shared etcd, and its compactions pass Muster's last write within minutes.
func TestCompactionAndABrokenConnectionFireOnlyWhatHasChanged(t *testing.T) {
	t.Parallel()
	server := registrytest.Start(t)
	write := func(ops ...registry.Op) int64 {
		res, err := server.Txn(t.Context(), registry.Txn{Then: ops})
		if err != nil {
			t.Fatal(err)
		}
		return res.Revision
	}
	compact := func() {
		write(registry.Put("/other/x", nil, 0))
		if _, err := server.Client().Compact(t.Context(), write(registry.Put("/other/x", nil, 0))); err != nil {
			t.Fatal(err)
		}
	}
	watches := &breakableWatch{Store: server}
	c := startServer(t, zookeeper.Options{Store: watches, Root: "/muster"}).client()
	for _, dir := range []string{"/muster/quiet", "/muster/grows"} {
		c.MkdirAll(dir + "/a")
		c.Must(zk.GetChildren(dir, true))
	}

	compact()
	wantEvents(t, c)
	watches.breakDuring(func() {})
	wantEvents(t, c)

	watches.breakDuring(compact) // beyond the tree's revision too
	wantEvents(t, c)

	watches.breakDuring(func() { write(registry.Put("/muster/grows/b", nil, 0)) })
	wantEvents(t, c, "children /muster/grows")
	c.Must(zk.Delete("/muster/quiet/a", -1))
	wantEvents(t, c, "children /muster/quiet")
}

// A tree without a last change in etcd's history notices a restore by its keys.
func TestRestoreIsNoticedWithoutHistory(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		original, restored := memory.New(), memory.New()
		for st, value := range map[*memory.Store]string{original: "old", restored: "new"} {
			if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/muster/key", []byte(value), 0)}}); err != nil {
				t.Fatal(err)
			}
		}
		watches := &breakableWatch{Store: original}
		st := &restorable{Store: watches}
		var log locked.Buffer
		startServer(t, zookeeper.Options{Store: st, Root: "/muster", Logger: slog.New(slog.NewTextHandler(&log, nil))})
		synctest.Wait()
		watches.breakDuring(func() { st.restored.Store(restored) })
		wait.Until(t, "the tree is given up", func() bool { return log.Contains("as after a restore") })
	})
}

// restorable reads from restored once that is set.
type restorable struct {
	registry.Store
	restored atomic.Pointer[memory.Store]
}

func (s *restorable) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if st := s.restored.Load(); st != nil {
		return st.Range(ctx, r)
	}
	return s.Store.Range(ctx, r)
}

// breakableWatch ends its latest watch as a broken connection does.
type breakableWatch struct {
	registry.Store
	mu  sync.Mutex
	end func() // returns when the watch sends nothing more
}

func (s *breakableWatch) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	s.mu.Lock()
	defer s.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	in, out, ended := s.Store.Watch(ctx, prefix, from, hints...), make(chan registry.WatchResponse), make(chan struct{})
	s.end = func() { cancel(); <-ended }
	go func() {
		defer close(ended)
		defer close(out)
		for r := range in {
			select {
			case out <- r:
			case <-ctx.Done():
				return
			}
		}
	}()
	return out
}

// breakDuring lets no watch open until change has returned.
func (s *breakableWatch) breakDuring(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end()
	change()
}
