package etcd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/internal/testkit/relay"
	"github.com/muster-io/muster/internal/testkit/restoretest"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/storetest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
	"github.com/muster-io/muster/registry/memory"
)

func put(t *testing.T, st registry.Store, key, value string) int64 {
	t.Helper()
	return txn(t, st, registry.Put(key, []byte(value), 0))
}

func txn(t *testing.T, st registry.Store, ops ...registry.Op) int64 {
	t.Helper()
	res, err := st.Txn(within(t, longEnough), registry.Txn{Then: ops})
	if err != nil {
		t.Fatal(err)
	}
	return res.Revision
}

func openView(t *testing.T, st registry.Store, o registry.ViewOptions, prefixes ...string) *registry.View {
	t.Helper()
	v, err := registry.OpenView(within(t, longEnough), st, prefixes, o, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(v.Close)
	return v
}

// until waits for a state of the View and returns how long that took.
func until(t *testing.T, v *registry.View, d time.Duration, holds func(registry.Snapshot) bool) time.Duration {
	t.Helper()
	began := time.Now()
	late := time.NewTimer(d)
	defer late.Stop()
	for {
		if holds(v.Snapshot()) {
			return time.Since(began)
		}
		select {
		case <-v.Changed():
		case <-late.C:
			t.Fatalf("not within %s: %s", d, spell(v.Snapshot()))
		}
	}
}

func spell(s registry.Snapshot) string {
	var names []string
	for i := range 5 {
		for _, kv := range s.Under(i) {
			names = append(names, kv.Key[strings.LastIndex(kv.Key, "/")+1:]+"="+string(kv.Value))
		}
	}
	return strings.Join(names, " ")
}

func shows(want string) func(registry.Snapshot) bool {
	return func(s registry.Snapshot) bool { return spell(s) == want }
}

func at(revision int64) func(registry.Snapshot) bool {
	return func(s registry.Snapshot) bool { return s.Revision >= revision }
}

func troubled(v *registry.View) bool {
	select {
	case <-v.Trouble():
		return true
	default:
		return false
	}
}

// The server is stopped and started within the time to live: the session survives,
// its key is there, and a View goes on, also one in which nothing is written.
func TestServerRestart(t *testing.T) {
	t.Parallel()
	const (
		ttl   = 20 * time.Second // a busy machine takes seconds for the restart
		stall = 6 * time.Second
	)
	o := freePorts(t, t.TempDir())
	server, err := StartServer(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { server.Close() }()
	st, err := OpenAsTool(t.Context(), etcdclient.Options{Endpoints: []string{server.Endpoint}})
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	s, err := registry.OpenSession(t.Context(), st, registry.SessionOptions{TTL: ttl})
	if err != nil {
		t.Fatal(err)
	}
	reg, err := registry.Register(t.Context(), st, s, "/r/ids/a", []byte("1"))
	if err != nil {
		t.Fatal(err)
	}
	v := openView(t, st, registry.ViewOptions{Stall: stall}, "/r/ids/", "/r/topics/")
	until(t, v, longEnough, shows("a=1"))

	server.Close()
	down := time.Now()
	if server, err = StartServer(t.Context(), o); err != nil {
		t.Fatal(err)
	}
	t.Logf("down for %s", time.Since(down))
	// Nobody writes. The View must hear from the store all the same.
	began := time.Now()
	for end := began.Add(longEnough); v.Heard() > time.Since(began); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("the view has heard nothing for %s", v.Heard())
		}
	}
	for troubled(v) { // of the time without a server
	}
	quiet := time.NewTimer(stall + 2*time.Second)
	defer quiet.Stop()
	select {
	case <-v.Trouble():
		t.Error("trouble in a quiet store after the restart")
	case <-quiet.C:
	case <-s.Done():
		t.Fatalf("session: %v", s.Err())
	}
	rev := put(t, st, "/r/topics/t", "2")
	took := until(t, v, longEnough, shows("a=1 t=2"))
	t.Logf("seen after %s", took)
	if v.Snapshot().Revision < rev {
		t.Errorf("revision %d, want %d", v.Snapshot().Revision, rev)
	}
	awaitRenewal(t, s)
	if kv, _, err := registry.GetKey(within(t, longEnough), st, "/r/ids/a"); err != nil || kv == nil || kv.CreateRevision != reg.Revision {
		t.Errorf("the key is %+v, error %v", kv, err)
	}
	if !s.Alive() {
		t.Error("dead")
	}
	if err := s.Close(within(t, longEnough)); err != nil {
		t.Error(err)
	}
	until(t, v, longEnough, shows("t=2"))
}

// A server does not wait for the watches of its clients when it is closed: that would
// be the end of their sessions.
func TestServerCloses(t *testing.T) {
	t.Parallel()
	o := freePorts(t, t.TempDir())
	for range soak.Choose(10, 30) {
		server, err := StartServer(t.Context(), o)
		if err != nil {
			t.Fatal(err)
		}
		st, err := OpenAsTool(t.Context(), etcdclient.Options{Endpoints: []string{server.Endpoint}})
		if err != nil {
			t.Fatal(err)
		}
		v := openView(t, st, registry.ViewOptions{}, "/r/ids/", "/r/topics/")
		began := time.Now()
		server.Close()
		took := time.Since(began)
		v.Close()
		st.Close()
		if took > 5*time.Second { // where etcd waits, it is for 5.5 s
			t.Fatalf("closed after %s", took)
		}
	}
}

// link is a connection to the store that can be cut without closing it.
type link struct {
	listener net.Listener
	mu       sync.Mutex
	cut      *sync.Cond
	blocked  bool
	conns    []net.Conn
}

func newLink(t *testing.T, endpoint string) *link {
	l, err := forksafe.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	k := &link{listener: l}
	k.cut = sync.NewCond(&k.mu)
	var running sync.WaitGroup
	running.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			s, err := net.Dial("tcp", strings.TrimPrefix(endpoint, "http://"))
			if err != nil {
				c.Close()
				continue
			}
			k.mu.Lock()
			k.conns = append(k.conns, c, s)
			k.mu.Unlock()
			running.Go(func() { k.copy(c, s) })
			running.Go(func() { k.copy(s, c) })
		}
	})
	t.Cleanup(func() {
		l.Close()
		k.set(false)
		k.drop()
		running.Wait()
	})
	return k
}

func (k *link) copy(to, from net.Conn) {
	defer to.Close()
	defer from.Close()
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		k.mu.Lock()
		for k.blocked {
			k.cut.Wait()
		}
		k.mu.Unlock()
		if _, errW := to.Write(buf[:n]); err != nil || errW != nil {
			return
		}
	}
}

func (k *link) set(blocked bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.blocked = blocked
	k.cut.Broadcast()
}

// drop closes all connections: what was on its way is lost.
func (k *link) drop() {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, c := range k.conns {
		c.Close()
	}
	k.conns = nil
}

// case 57 on etcd: cut off, history compacted, connection lost.
func TestViewAfterACompaction(t *testing.T) {
	t.Parallel()
	server, direct := ownServer(t) // whose history is nobody else's
	k := newLink(t, server.Endpoint)
	// Only this endpoint: the client must not learn the way around.
	far, err := OpenAsTool(t.Context(), etcdclient.Options{Endpoints: []string{"http://" + k.listener.Addr().String()}})
	if err != nil {
		t.Fatal(err)
	}
	defer far.Close()
	p := storetest.Prefix(t)
	put(t, direct, p+"ids/c1", "1")
	put(t, direct, p+"ids/c2", "2")
	v := openView(t, far, registry.ViewOptions{}, p+"ids/", p+"topics/")
	until(t, v, longEnough, shows("c1=1 c2=2"))

	k.set(true)
	put(t, direct, p+"ids/c3", "3")
	txn(t, direct, registry.Delete(p+"ids/c1"))
	rev := put(t, direct, p+"topics/t", "4")
	direct.Compact(rev)
	k.drop()
	k.set(false)
	t.Logf("seen after %s", until(t, v, longEnough, shows("c2=2 c3=3 t=4")))
	put(t, direct, p+"ids/c5", "5")
	until(t, v, longEnough, shows("c2=2 c3=3 c5=5 t=4"))

	// Silence without an end: trouble.
	for troubled(v) {
	}
	k.set(true)
	began := time.Now()
	select {
	case <-v.Trouble():
		t.Logf("trouble after %s of silence", time.Since(began))
	case <-time.After(longEnough):
		t.Error("no trouble")
	}
	k.set(false)
	put(t, direct, p+"ids/c6", "6")
	until(t, v, longEnough, shows("c2=2 c3=3 c5=5 c6=6 t=4"))
}

// case 57, second half, on etcd: created after the list, seen by the watch.
func TestViewMissesNothingBetweenListAndWatch(t *testing.T) {
	st := open(t)
	p := storetest.Prefix(t)
	put(t, st, p+"ids/c2", "2")
	v := openView(t, &gap{Store: st, write: func() { put(t, st, p+"ids/c3", "3") }}, registry.ViewOptions{}, p+"ids/")
	until(t, v, longEnough, shows("c2=2 c3=3"))
}

type gap struct {
	registry.Store
	once  sync.Once
	write func()
}

func (g *gap) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	g.once.Do(g.write)
	return g.Store.Watch(ctx, prefix, from, hints...)
}

// All watches of a View come to one revision within milliseconds after a write under
// one of its prefixes, also with many watches of single keys beside it: those that wait
// for something that does not come, and a new one made just before each write.
func TestProgressBringsAViewToOneRevision(t *testing.T) {
	shared := open(t)
	st, err := OpenAsTool(t.Context(), etcdclient.Options{Endpoints: shared.Client().Endpoints()}) // a stream of its own
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	p := storetest.Prefix(t)
	put(t, st, p+"ids/a", "0")
	v := openView(t, st, registry.ViewOptions{}, p+"ids/", p+"topics/", p+"brokers/")
	ctx, cancel := context.WithCancel(t.Context())
	var readers sync.WaitGroup
	defer readers.Wait()
	defer cancel()
	follow := func(i int) {
		ch := st.WatchKey(ctx, fmt.Sprintf("%sowners/%d", p, i), v.Snapshot().Revision+1)
		readers.Go(func() {
			for range ch {
			}
		})
	}
	const rounds = 30
	measure := func(name string, before func(i int)) time.Duration {
		var took []time.Duration
		for i := range rounds {
			before(i)
			rev := put(t, st, p+"ids/a", fmt.Sprint(i))
			took = append(took, until(t, v, longEnough, at(rev)))
		}
		slices.Sort(took)
		t.Logf("%s: write to consistent snapshot: 25 %% %s, median %s, 90 %% %s, most %s", name, took[rounds/4], took[rounds/2], took[rounds*9/10], took[rounds-1])
		return took[rounds/4]
	}
	alone := measure("3 watches", func(int) {})
	for i := range 200 {
		follow(i)
	}
	many := measure("203 watches", func(int) {})
	fresh := measure("203 watches and a new one each time", func(i int) { follow(1000 + i) })
	for name, d := range map[string]time.Duration{"alone": alone, "many": many, "fresh": fresh} {
		// etcd's own loop of 100 ms is what must not show. Each round would begin when the
		// loop has just run, and wait for all of it; a busy machine lets some be fast.
		if d > 60*time.Millisecond {
			t.Errorf("%s: %s", name, d)
		}
	}
	if troubled(v) {
		t.Error("trouble")
	}
}

// Watches share one stream of the connection, or RequestProgress would not reach them.
func TestWatchesShareAStream(t *testing.T) {
	st := open(t)
	p := storetest.Prefix(t)
	rev := put(t, st, p+"x", "")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var chans []<-chan registry.WatchResponse
	for i := range 20 {
		chans = append(chans, st.Watch(ctx, fmt.Sprintf("%s%d", p, i), rev+1))
	}
	stop := make(chan struct{})
	asked := make(chan struct{})
	go func() {
		defer close(asked)
		tick := time.NewTicker(20 * time.Millisecond)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				if err := st.RequestProgress(ctx); err != nil && ctx.Err() == nil {
					t.Error(err)
				}
			case <-stop:
				return
			}
		}
	}()
	for i, ch := range chans {
		select {
		case r := <-ch:
			if !r.Progress || r.Revision < rev {
				t.Errorf("watch %d: %+v", i, r)
			}
		case <-time.After(longEnough):
			t.Fatalf("watch %d hears nothing", i)
		}
		go func() { // the reader must not stop reading
			for range ch {
			}
		}()
	}
	close(stop)
	<-asked
}

func TestOpenRefuses(t *testing.T) {
	t.Parallel()
	if _, err := OpenAsTool(t.Context(), etcdclient.Options{}); err == nil || !strings.Contains(err.Error(), "--etcd-endpoints") {
		t.Errorf("no endpoint: %v", err)
	}
	dead := deadEndpoint()
	_, err := OpenAsTool(t.Context(), etcdclient.Options{Endpoints: []string{dead}, DialTimeout: 500 * time.Millisecond})
	if err == nil || !strings.Contains(err.Error(), dead) {
		t.Errorf("nobody there: %v", err)
	}
	good := open(t).Client().Endpoints()[0]
	for _, endpoints := range [][]string{{dead, good}, {silentEndpoint(t), good}} {
		st, err := OpenAsTool(t.Context(), etcdclient.Options{Endpoints: endpoints, DialTimeout: 20 * time.Second})
		if err != nil {
			t.Errorf("one endpoint of two answers: %v", err)
			continue
		}
		st.Close()
	}
}

// One that is slow is waited for longer than one that fails.
func TestOpenWaitsForTheSlow(t *testing.T) {
	soak.Only(t, "waits 18 s for real timers")
	t.Parallel()
	const limit = 16 * time.Second
	slow := relay.Start(t, relay.Options{To: open(t).Client().Endpoints()[0], Delay: limit * 5 / 8})
	st, err := OpenAsTool(t.Context(), etcdclient.Options{Endpoints: []string{slow.Endpoint}, DialTimeout: limit})
	if err != nil {
		t.Fatal(err)
	}
	st.Close()
	began := time.Now()
	_, err = OpenAsTool(t.Context(), etcdclient.Options{Endpoints: []string{deadEndpoint()}, DialTimeout: limit})
	if took := time.Since(began); err == nil || !strings.Contains(err.Error(), "refused") || took > limit*7/8 || took < limit/2 {
		t.Errorf("after %s: %v", took, err)
	}
}

func deadEndpoint() string { return "http://" + freeport.Must() }

// silentEndpoint takes connections and says nothing.
func silentEndpoint(t *testing.T) string {
	l, err := forksafe.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go io.Copy(io.Discard, c)
		}
	}()
	return "http://" + l.Addr().String()
}

func TestClock(t *testing.T) {
	st := open(t)
	before := st.Now()
	time.Sleep(time.Millisecond)
	if passed := st.Now() - before; passed < time.Millisecond || passed > time.Minute {
		t.Errorf("a millisecond is %s", passed)
	}
}

func TestErrorsKeepTheirCause(t *testing.T) {
	st := open(t)
	_, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(storetest.Prefix(t), nil, 1)}})
	if !errors.Is(err, registry.ErrLeaseNotFound) || !strings.Contains(err.Error(), "requested lease not found") {
		t.Errorf("error %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := st.Range(ctx, registry.RangeRequest{Key: "/x"}); !errors.Is(err, context.Canceled) {
		t.Errorf("error %v", err)
	}
}

// A registry restored on etcd is the one that was backed up, with values as large as
// etcd takes them.
func TestBackupAndRestore(t *testing.T) {
	st := open(t)
	from, to := registry.Root(storetest.Prefix(t)+"from"), registry.Root(storetest.Prefix(t)+"to")
	for i := range 300 {
		put(t, st, from.Key(fmt.Sprintf("/small/%d", i)), strings.Repeat("v", i))
	}
	for i := range 3 {
		put(t, st, from.Key(fmt.Sprintf("/large/%d", i)), strings.Repeat("v", 1<<20))
	}
	var file bytes.Buffer
	h, err := registry.Backup(t.Context(), st, from, &file)
	if err != nil || h.Keys != 303 {
		t.Fatalf("%+v, error %v", h, err)
	}
	if _, err := restoretest.Unguarded(t.Context(), st, to, bytes.NewReader(file.Bytes())); err != nil {
		t.Fatal(err)
	}
	read := func(root registry.Root) map[string]string {
		kvs, _, err := registry.List(t.Context(), st, root.Prefix(), 0)
		if err != nil {
			t.Fatal(err)
		}
		m := map[string]string{}
		for _, kv := range kvs {
			m[strings.TrimPrefix(kv.Key, string(root))] = string(kv.Value)
		}
		return m
	}
	if !maps.Equal(read(from), read(to)) {
		t.Error("what was restored differs")
	}
	put(t, st, to.Key("/more"), "")
	if _, err := restoretest.Unguarded(t.Context(), st, to, &file); !errors.Is(err, registry.ErrNotEmpty) {
		t.Errorf("onto what is there: %v", err)
	}
}

// A store may send all keys of the common prefix, and etcd sends those between the neighbours.
func TestNeighboursShareAWatchAndKeepOnlyTheirKeys(t *testing.T) {
	for name, inner := range map[string]registry.Store{"etcd": open(t), "memory": memory.New()} {
		var watches atomic.Int64
		st, p := watchCounter{inner, &watches}, storetest.Prefix(t)
		v := openView(t, st, registry.ViewOptions{Neighbours: []int{0, 2}}, p+"d/", p+"x/", p+"b/")
		for _, key := range []string{"a/1", "b/2", "c/3", "d/4", "e/5", "x/6"} {
			put(t, st, p+key, "")
		}
		until(t, v, longEnough, shows("4= 6= 2="))
		txn(t, st, registry.Delete(p+"b/2"), registry.Put(p+"c/7", nil, 0), registry.Put(p+"d/4", []byte("v"), 0))
		until(t, v, longEnough, shows("4=v 6="))
		if n := watches.Load(); n != 2 {
			t.Errorf("%s: %d watches", name, n)
		}
	}
}

type watchCounter struct {
	registry.Store
	watches *atomic.Int64
}

func (c watchCounter) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	c.watches.Add(1)
	return c.Store.Watch(ctx, prefix, from, hints...)
}
