package leaders_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/catalog"
	"github.com/muster-io/muster/broker/internal/cluster"
	"github.com/muster-io/muster/broker/internal/coord/groupcoord"
	"github.com/muster-io/muster/broker/internal/coord/groupmetrics"
	"github.com/muster-io/muster/broker/internal/coord/host"
	"github.com/muster-io/muster/broker/internal/coord/leaders"
	"github.com/muster-io/muster/broker/internal/coord/offsetroute"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/datadir"
	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/fault"
	"github.com/muster-io/muster/internal/testkit/scratch"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const (
	offsetsTopic   = "__consumer_offsets"
	root           = registry.Root("")
	sessionTimeout = 6 * time.Second
)

// world is three daemons, made of their real parts, on a registry in memory in virtual time.
type world struct {
	t          *testing.T
	ctx        context.Context
	began      time.Time
	dir        string
	log        *slog.Logger
	etcd       *memory.Store
	partitions int32
	work       sync.WaitGroup // transactions on their way, and clients
	faults     atomic.Bool    // whether links disturb calls

	mu    sync.Mutex
	rand  *rand.Rand
	nodes map[int32]*node // the running ones
}

// inWorld runs a test on a cluster whose offsets topic has some partitions in a store, and whose
// topic t has 200.
func inWorld(t *testing.T, seed uint64, partitions int32, store string, test func(*world)) {
	dir := scratch.Dir(t)
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		w := &world{t: t, ctx: ctx, began: time.Now(), dir: dir, log: soak.Logger(t), etcd: memory.New(), partitions: partitions,
			rand: rand.New(rand.NewPCG(seed, 0)), nodes: map[int32]*node{}}
		defer func() {
			cancel()
			for id := range int32(3) {
				w.kill(id + 1)
			}
			w.work.Wait()
		}()
		for id := range int32(3) {
			w.start(id + 1)
		}
		w.createTopic(registry.TopicSpec{Name: offsetsTopic, Partitions: partitions, Config: map[string]string{registry.SettingStore: store}}, 1, 2, 3)
		w.createTopic(registry.TopicSpec{Name: "t", Partitions: 200}, 9) // on a broker that never runs
		time.Sleep(time.Second)
		test(w)
	})
}

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) createTopic(spec registry.TopicSpec, brokers ...int32) {
	spec.ReplicationFactor = 1
	_, err := registry.CreateTopic(w.ctx, w.etcd, root, spec, brokers)
	w.must(err)
}

func (w *world) configure(name, value string) {
	_, err := registry.AlterTopicConfig(w.ctx, w.etcd, root, offsetsTopic, map[string]string{name: value}, nil)
	w.must(err)
}

func (w *world) write(ops ...registry.Op) {
	_, err := w.etcd.Txn(w.ctx, registry.Txn{Then: ops})
	w.must(err)
}

func (w *world) keys(prefix string) []registry.KV {
	kvs, _, err := registry.List(w.ctx, w.etcd, prefix, 0)
	w.must(err)
	return kvs
}

func (w *world) state(p int32) registry.PartitionState {
	w.t.Helper()
	kvs := w.keys(root.PartitionState(offsetsTopic, p))
	if len(kvs) == 0 {
		w.t.Fatalf("partition %d has no state", p)
	}
	_, _, state, _, err := root.ParsePartitionState(kvs[0])
	w.must(err)
	return state
}

// counts returns how many partitions name each leader.
func (w *world) counts() map[int32]int {
	counts := map[int32]int{}
	for p := range w.partitions {
		counts[w.state(p).Leader]++
	}
	return counts
}

func (w *world) intN(n int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rand.IntN(n)
}

func (w *world) upTo(d time.Duration) time.Duration { return time.Duration(w.intN(int(d))) }

// node returns a running daemon, or nil.
func (w *world) node(id int32) *node {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.nodes[id]
}

func (w *world) anyID() int32 { return int32(1 + w.intN(3)) }

// node is one run of a daemon.
type node struct {
	id      int32
	link    *link
	state   *cluster.State
	host    *host.Host
	groups  *groupcoord.Manager
	offsets *offsetroute.Router
	leaders *leaders.Leaders
	session *registration.Registration
	server  *wire.Server // without a listener
	close   func()

	// Guarded by world.mu.
	conns    []net.Conn
	refusing bool
}

func (w *world) dataDir(id int32) string { return filepath.Join(w.dir, strconv.Itoa(int(id))) }

// start assembles a daemon as package broker does.
func (w *world) start(id int32) {
	log := w.log.With("broker", id)
	ctx, cancel := context.WithCancel(context.Background())
	metrics, pulse := prometheus.NewRegistry(), new(monitor.Pulse)
	dir, err := datadir.Open(ctx, w.dataDir(id), id)
	w.must(err)
	n := &node{id: id, link: &link{Store: w.etcd, w: w}}
	n.session = registration.New(registration.Options{BrokerID: id, Host: "node", Port: id, SessionTimeout: sessionTimeout, Store: n.link, Dir: dir, Metrics: metrics, Logger: log})
	local := logs.New(logs.Options{DataDir: dir.Path(), ClusterID: dir.ClusterID, FS: unsyncedFS{}, MaxOpen: 1000, Pulse: pulse, Metrics: metrics, Logger: log})
	n.state = cluster.NewState(id, local, metrics)
	n.host = host.New(host.Options{BrokerID: id, Topic: groupcoord.Topic(w.partitions), Store: n.link, Cluster: n.state, Session: n.session, Logger: log})
	order, commits := offsetstore.NewOrder(), offsetstore.NewCounters(metrics)
	n.groups = groupcoord.New(groupcoord.Options{BrokerID: id, Retention: 24 * time.Hour, RetentionCheck: time.Hour, MetadataMaxBytes: 32000, CommitTimeout: 5 * time.Second,
		Host: n.host, Order: order, Commits: commits, Store: n.link, Cluster: n.state, Session: n.session, GroupMetrics: groupmetrics.New(metrics), Metrics: metrics, Logger: log})
	n.offsets = offsetroute.New(offsetroute.Options{BrokerID: id, Topic: n.groups, Order: order, Commits: commits,
		Store: n.link, Cluster: n.state, Session: n.session, Metrics: metrics, Logger: log})
	n.groups.SetRouter(n.offsets)
	n.leaders = leaders.New(leaders.Options{BrokerID: id, Topic: offsetsTopic, SessionTimeout: sessionTimeout, CommitTimeout: 5 * time.Second, Store: n.link, Piggyback: n.offsets.Piggyback,
		Session: n.session, Coordinator: n.host, Dial: w.dial, Import: local.Import, Metrics: metrics, Logger: log})
	n.host.SetLeaders(n.leaders)
	n.state.SetOtherStore(n.leaders.Partition)
	n.server = wire.New(wire.Options{})
	api.Register(n.server, readOnlyCluster{State: n.state}, api.Options{Offsets: n.offsets, Members: n.groups, Describer: n.groups, Locators: api.Locators{Group: n.host}})
	reconciler := cluster.NewReconciler(n.state, cluster.Options{Store: n.link, Coordinator: n.groups, Leaders: n.leaders, Registration: n.session, Pulse: pulse, Logger: log})

	w.must(errors.Join(n.session.Identify(ctx), n.session.Register(ctx)))
	view, err := registry.OpenView(ctx, n.link, catalog.Prefixes(root), registry.ViewOptions{Stall: sessionTimeout / 2}, reconciler.Enqueue)
	w.must(err)
	w.must(reconciler.Load(ctx, dir.ClusterID()))
	n.link.started.Store(true)
	var work sync.WaitGroup
	work.Go(func() { reconciler.Run(ctx, view.Trouble()) })
	work.Go(func() { n.groups.Run(ctx) })
	work.Go(func() { n.offsets.Run(ctx, nil, nil) })
	work.Go(func() { n.leaders.Run(ctx, nil) })
	n.close = func() {
		cancel()
		work.Wait()
		view.Close()
		n.offsets.Close()
		n.groups.Close()
		w.must(errors.Join(n.session.Close(), local.Close(), dir.Close()))
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes[id] = n
}

// readOnlyCluster serves no request that creates a topic or a producer id.
type readOnlyCluster struct{ *cluster.State }

func (readOnlyCluster) CreateTopic(context.Context, string) error      { return errors.ErrUnsupported }
func (readOnlyCluster) HasTopic(context.Context, string) (bool, error) { return false, nil }

func (readOnlyCluster) ProducerID(context.Context) (int64, error) { return 0, errors.ErrUnsupported }

// unsyncedFS spares the time of syncs. No machine loses its power here.
type unsyncedFS struct{ storage.OS }

type unsyncedFile struct{ storage.File }

func (fs unsyncedFS) Create(name string) (storage.File, error) {
	f, err := fs.OS.Create(name)
	return unsyncedFile{f}, err
}

func (fs unsyncedFS) Open(name string) (storage.File, error) {
	f, err := fs.OS.Open(name)
	return unsyncedFile{f}, err
}

func (unsyncedFS) SyncDir(string) error { return nil }
func (unsyncedFile) Sync() error        { return nil }

// kill ends a daemon at once. Its lease stays, and its transactions stay on their way.
func (w *world) kill(id int32) {
	if n := w.node(id); n != nil {
		n.link.dead.Store(true)
		w.end(n)
	}
}

// stop ends a daemon in order.
func (w *world) stop(id int32) {
	if n := w.node(id); n != nil {
		n.leaders.Leave(w.ctx)
		w.end(n)
	}
}

func (w *world) end(n *node) {
	w.refuse(n, true)
	w.mu.Lock()
	delete(w.nodes, n.id)
	w.mu.Unlock()
	n.close()
}

// refuse closes a daemon's port, so that the others take it for dead, or opens it again.
func (w *world) refuse(n *node, refusing bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if n.refusing = refusing; refusing {
		for _, c := range n.conns {
			c.Close()
		}
		n.conns = nil
	}
}

func (w *world) dial(_ context.Context, _, address string) (net.Conn, error) {
	var id int32
	fmt.Sscanf(address, "node:%d", &id)
	w.mu.Lock()
	defer w.mu.Unlock()
	n := w.nodes[id]
	if n == nil || n.refusing {
		return nil, syscall.ECONNREFUSED
	}
	client, server := net.Pipe()
	n.conns = append(n.conns, server)
	return client, nil
}

// link is a daemon's way to the registry.
type link struct {
	registry.Store
	w *world

	started, dead atomic.Bool
	cut           atomic.Bool  // nothing passes
	deaf          atomic.Bool  // watches are held up
	full          atomic.Bool  // puts are refused
	lateSwitch    atomic.Bool  // the switch of a partition's store is on its way, and late
	loseAnswer    fault.Switch // of the next change of a state

	slow       atomic.Pointer[string]            // transactions that name this key take a second
	slowed     fault.Switch                      // lets a test require such a transaction
	holdSwitch atomic.Pointer[chan registry.Txn] // gets the switches instead of the registry
}

var errLink = errors.New("the connection to etcd was lost")

const latency = time.Millisecond

// pass waits until a message gets through.
func (l *link) pass(ctx context.Context, held ...*atomic.Bool) error {
	for delay := l.w.upTo(latency); pause.Sleep(ctx, delay); delay = 50 * time.Millisecond {
		if l.dead.Load() {
			return errLink
		}
		if !l.cut.Load() && (len(held) == 0 || !held[0].Load()) {
			return nil
		}
	}
	return ctx.Err()
}

func (l *link) faulty(percent int) bool {
	return l.started.Load() && l.w.faults.Load() && l.w.intN(100) < percent
}

// puts returns the kinds of keys that operations write.
func puts(ops []registry.Op) (some, state bool) {
	for _, op := range ops {
		if op.Kind == registry.OpTxn {
			a, s := puts(op.Txn.Then)
			some, state = some || a, state || s
		} else if op.Kind == registry.OpPut {
			some, state = true, state || root.Locate(op.Key).Kind == registry.KindState
		}
	}
	return some, state
}

// isSwitch reports whether a transaction changes a partition's store.
func isSwitch(t registry.Txn) bool {
	if len(t.Then) != 2 || root.Locate(t.Then[0].Key).Kind != registry.KindState {
		return false
	}
	return strings.HasSuffix(t.Then[1].Key, coordkeys.Last) || t.Then[1].Prefix
}

func names(ops []registry.Op, key string) bool {
	return slices.ContainsFunc(ops, func(op registry.Op) bool {
		return op.Key == key || op.Kind == registry.OpTxn && names(op.Txn.Then, key)
	})
}

func (l *link) Txn(ctx context.Context, t registry.Txn) (res registry.TxnResult, err error) {
	if err := l.pass(ctx); err != nil {
		return res, err
	}
	if key := l.slow.Load(); key != nil && names(t.Then, *key) {
		l.slowed.Fire()
		pause.Sleep(ctx, time.Second)
	}
	if held := l.holdSwitch.Load(); held != nil && isSwitch(t) {
		*held <- t
		<-ctx.Done()
		return res, ctx.Err()
	}
	writes, state := puts(t.Then)
	if writes && l.full.Load() {
		return res, registry.ErrNoSpace
	}
	if state && l.loseAnswer.Fire() {
		l.loseAnswer.Off()
		_, err = l.Store.Txn(ctx, t)
		return res, errors.Join(err, errLink)
	}
	percent := 3
	if state { // these are rare, and decide most
		percent = 30
	}
	if !l.faulty(percent) {
		res, err = l.Store.Txn(ctx, t)
		return res, errors.Join(err, l.pass(ctx))
	}
	fault := l.w.intN(5)
	switch fault {
	case 0: // lost
	case 1, 2: // applied; the answer is lost or late
		res, err = l.Store.Txn(ctx, t)
	default: // late
		delay := l.w.upTo([]time.Duration{100 * time.Millisecond, time.Second, 5 * time.Second}[l.w.intN(3)])
		l.lateSwitch.Store(isSwitch(t))
		l.w.work.Go(func() {
			if pause.Sleep(l.w.ctx, delay) {
				l.Store.Txn(l.w.ctx, t)
			}
		})
	}
	if l.w.intN(2) == 0 && !pause.Sleep(ctx, l.w.upTo(2*time.Second)) {
		return registry.TxnResult{}, ctx.Err()
	}
	if fault == 2 && !l.dead.Load() {
		return res, err
	}
	return registry.TxnResult{}, errLink
}

func (l *link) Range(ctx context.Context, r registry.RangeRequest) (res registry.RangeResult, err error) {
	if err := l.pass(ctx); err != nil {
		return res, err
	}
	if l.faulty(5) {
		return res, errLink
	}
	res, err = l.Store.Range(ctx, r)
	if l.faulty(10) {
		pause.Sleep(ctx, l.w.upTo(time.Second))
	}
	return res, errors.Join(err, l.pass(ctx))
}

func (l *link) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	in, out := l.Store.Watch(ctx, prefix, from, hints...), make(chan registry.WatchResponse)
	go func() {
		defer close(out)
		for r := range in {
			if l.pass(ctx, &l.deaf) == nil {
				select {
				case out <- r:
				case <-ctx.Done():
				}
			}
		}
	}()
	return out
}

func (l *link) Grant(ctx context.Context, ttl time.Duration) (registry.Lease, error) {
	if err := l.pass(ctx); err != nil {
		return registry.Lease{}, err
	}
	return l.Store.Grant(ctx, ttl)
}

func (l *link) Revoke(ctx context.Context, id registry.LeaseID) error {
	if err := l.pass(ctx); err != nil {
		return err
	}
	return l.Store.Revoke(ctx, id)
}

func (l *link) KeepAlive(ctx context.Context, id registry.LeaseID, hints ...registry.KeepAliveHints) (registry.KeepAliver, error) {
	k, err := l.Store.KeepAlive(ctx, id, hints...)
	return keepAliver{k, l}, err
}

type keepAliver struct {
	registry.KeepAliver
	link *link
}

func (k keepAliver) Send() error {
	if k.link.cut.Load() || k.link.dead.Load() {
		return errLink
	}
	return k.KeepAliver.Send()
}
