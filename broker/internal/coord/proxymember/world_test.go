package proxymember_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/catalog"
	"github.com/muster-io/muster/broker/internal/cluster"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/groupcoord"
	"github.com/muster-io/muster/broker/internal/coord/groupmetrics"
	"github.com/muster-io/muster/broker/internal/coord/host"
	"github.com/muster-io/muster/broker/internal/coord/leaders"
	"github.com/muster-io/muster/broker/internal/coord/offsetroute"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/datadir"
	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/broker/internal/lostlogs"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/leasecheck"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/scratch"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const (
	root         = registry.Root("")
	groupName    = "g"
	offsetsTopic = "__consumer_offsets"
	daemons      = 3

	sessionTimeout = 6 * time.Second  // of daemons and registry members
	kafkaSession   = 12 * time.Second // long enough to outlast a coordinator that is cut off

	kafkaPort, zooKeeperPort = 9092, 2181
)

var (
	paths      = root.Group(groupName)
	topicNames = []string{"a", "b", "c"}
)

// world is three daemons, made of their real parts, and one group. The registry, the logs and
// the network are in memory, and the time is virtual.
type world struct {
	t      *testing.T
	ctx    context.Context
	seed   uint64
	began  time.Time
	dir    string
	log    *slog.Logger
	etcd   *memory.Store
	ledger *ledger
	work   sync.WaitGroup // members, and messages on their way
	faults atomic.Int32   // how many of a thousand messages are disturbed
	trap   atomic.Pointer[trap]
	// joinTrap, if set, makes the next JoinGroup with a member id late.
	joinTrap atomic.Pointer[trap]
	// limited, if set, takes the transactions of the stand-ins, as for an etcd user without the role root.
	limited atomic.Pointer[leasecheck.Store]
	// excused, if set, gets the violations of a schedule that must fail.
	excused atomic.Pointer[locked.Buffer]

	// Only the test's goroutine uses these.
	nodes   [daemons]*node // nil while down
	disks   [daemons]storage.FS
	members []*member // that have not been told to end

	mu        sync.Mutex
	rand      *rand.Rand
	listeners map[string]*listener
	topics    map[string]registry.TopicRecord
}

// inWorld runs a test on an empty group in phase dual.
func inWorld(t *testing.T, seed uint64, test func(*world)) {
	dir := scratch.Dir(t)
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		w := &world{t: t, ctx: ctx, seed: seed, began: time.Now(), dir: dir, log: soak.Logger(t), etcd: memory.New(),
			rand: rand.New(rand.NewPCG(seed, 0)), listeners: map[string]*listener{}, topics: map[string]registry.TopicRecord{}}
		w.ledger = newLedger(w)
		defer func() {
			cancel()
			for id := range w.nodes {
				w.killDaemon(id)
			}
			w.work.Wait()
			time.Sleep(time.Minute) // for the goroutines of closed franz-go clients
		}()
		for id := range w.nodes {
			w.disks[id] = storage.NewMemFS()
			w.startDaemon(id)
		}
		w.createTopic(registry.TopicSpec{Name: offsetsTopic, Partitions: 1, Config: map[string]string{registry.SettingStore: registry.StoreEtcd}})
		for i, name := range topicNames {
			w.createTopic(registry.TopicSpec{Name: name, Partitions: int32(4 - i)})
		}
		_, err := w.etcd.Txn(ctx, registry.Txn{Then: []registry.Op{
			registry.Put(paths.Migration(), []byte(`{"version":1,"phase":"dual","from":"registry","to":"topic","timestamp":"1"}`), 0)}})
		w.must(err)
		w.work.Go(w.ledger.follow)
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

// violated reports the first broken invariant. Later ones are usually its consequences.
func (w *world) violated(format string, args ...any) {
	if log := w.excused.Load(); log != nil {
		fmt.Fprintf(log, format+"\n", args...)
	} else if !w.t.Failed() && w.ctx.Err() == nil {
		w.t.Errorf("SEED=%d, at %v: %s", w.seed, time.Since(w.began).Round(time.Millisecond), fmt.Sprintf(format, args...))
	}
}

func (w *world) intN(n int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rand.IntN(n)
}

func (w *world) oneIn(n int) bool { return w.intN(n) == 0 }

func (w *world) upTo(d time.Duration) time.Duration { return time.Duration(w.intN(int(d))) }

func pick[T any](w *world, list ...T) T { return list[w.intN(len(list))] }

// while returns a time that is as likely to fit between two messages as between two heartbeats.
func (w *world) while() time.Duration {
	return w.upTo(pick(w, 20*latency, 500*time.Millisecond, 4*time.Second))
}

func (w *world) createTopic(spec registry.TopicSpec) {
	spec.ReplicationFactor = 1
	record, err := registry.CreateTopic(w.ctx, w.etcd, root, spec, []int32{0, 1, 2})
	w.must(err)
	w.setTopic(spec.Name, record)
}

func (w *world) growTopic(name string) {
	record, err := registry.AddPartitions(w.ctx, w.etcd, root, name, int32(len(w.partitions(name))+1), []int32{0, 1, 2})
	w.must(err)
	w.setTopic(name, record)
}

func (w *world) setTopic(name string, record registry.TopicRecord) {
	w.log.Info("topic", "name", name, "partitions", len(record.Partitions))
	w.mu.Lock()
	defer w.mu.Unlock()
	w.topics[name] = record
}

func (w *world) topic(name string) registry.TopicRecord {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.topics[name]
}

func (w *world) partitions(topics ...string) (list []partition) {
	for _, name := range topics {
		for n := range len(w.topic(name).Partitions) {
			list = append(list, partition{name, int32(n)})
		}
	}
	return list
}

// coordinator returns the daemon that the registry names as the group's coordinator, or else any.
func (w *world) coordinator() int {
	kv, _, err := registry.GetKey(w.ctx, w.etcd, root.PartitionState(offsetsTopic, 0))
	w.must(err)
	_, _, state, _, err := root.ParsePartitionState(*kv)
	w.must(err)
	return max(int(state.Leader), 0)
}

// node is one run of a daemon.
type node struct {
	*process
	leaders *leaders.Leaders
	close   func()
}

func address(id, port int) string { return fmt.Sprintf("daemon%d:%d", id, port) }

// startDaemon assembles a daemon as package broker does.
func (w *world) startDaemon(index int) {
	p := w.newProcess(fmt.Sprint("daemon", index))
	p.spared.Store(true)
	defer p.spared.Store(false)
	ctx, cancel := context.WithCancel(p.ctx)
	id, store, log, dialer := int32(index), p.store(), p.log, client.Dialer{Dial: p.dial}
	metrics, pulse, viewing := prometheus.NewRegistry(), new(monitor.Pulse), registry.ViewOptions{Stall: sessionTimeout / 2}
	dir, err := datadir.Open(ctx, filepath.Join(w.dir, p.name), id)
	w.must(err)
	collector := groupmetrics.New(metrics)
	allGroups := follower.NewRoster(store, root, viewing, collector.Observe)
	session := registration.New(registration.Options{BrokerID: id, Host: p.name, Port: kafkaPort, SessionTimeout: sessionTimeout, Store: store, Dir: dir, Metrics: metrics, Logger: log})
	local := logs.New(logs.Options{DataDir: dir.Path(), ClusterID: dir.ClusterID, FS: w.disks[id], MaxOpen: 1000, Pulse: pulse, Metrics: metrics, Logger: log})
	state := cluster.NewState(id, local, metrics)
	hosted := host.New(host.Options{BrokerID: id, Topic: groupcoord.Topic(1), Store: store, Cluster: state, Session: session, Logger: log})
	order, commits := offsetstore.NewOrder(), offsetstore.NewCounters(metrics)
	groups := groupcoord.New(groupcoord.Options{BrokerID: id, Retention: 24 * time.Hour, RetentionCheck: time.Hour, MetadataMaxBytes: 4096, CommitTimeout: 5 * time.Second,
		Groups: group.Config{InitialRebalanceDelay: time.Second, Consumer: group.ConsumerConfig{RebalanceHeartbeatInterval: 100 * time.Millisecond, HeartbeatHold: pick(w, 0, time.Second)}},
		GroupSettings: func(string) group.Settings {
			return group.Settings{SessionTimeout: kafkaSession, HeartbeatInterval: 2 * time.Second, AssignmentInterval: time.Second}
		},
		Host: hosted, Order: order, Commits: commits, Store: store, Cluster: state, Session: session, Roster: allGroups, GroupMetrics: collector, Metrics: metrics, Logger: log})
	router := offsetroute.New(offsetroute.Options{BrokerID: id, Address: address(index, kafkaPort), Dialer: dialer, Topic: groups, Order: order, Commits: commits,
		Store: store, Cluster: state, Session: session, Roster: allGroups, Metrics: metrics, Logger: log})
	groups.SetRouter(router)
	allGroups.OnOffsetKey = router.SawOffsetKey
	leads := leaders.New(leaders.Options{BrokerID: id, Topic: offsetsTopic, SessionTimeout: sessionTimeout, CommitTimeout: 5 * time.Second, Store: store, Piggyback: router.Piggyback,
		Session: session, Coordinator: hosted, Dial: dialer.DialContext, Import: local.Import, Metrics: metrics, Logger: log})
	hosted.SetLeaders(leads)
	state.SetOtherStore(leads.Partition)
	server := wire.New(wire.Options{Hooks: wire.Hooks{OnConnect: func(string) { router.Connected() }}})
	api.Register(server, fixedCluster{state}, api.Options{OffsetMetadataMaxBytes: 4096, Offsets: router, Members: groups, Describer: groups, Locators: api.Locators{Group: hosted}, Logger: log})
	port := zookeeper.New(zookeeper.Options{BrokerID: id, Store: store, Offsets: router, Metrics: metrics, Logger: log})
	reconciler := cluster.NewReconciler(state, cluster.Options{Store: store, Coordinator: groups, Leaders: leads, Registration: session, Pulse: pulse, Logger: log})

	kafkaListener, zooKeeperListener := p.listen(address(index, kafkaPort)), p.listen(address(index, zooKeeperPort))
	w.must(errors.Join(session.Identify(ctx), session.Register(ctx)))
	view, err := registry.OpenView(ctx, store, catalog.Prefixes(root), viewing, reconciler.Enqueue)
	w.must(err)
	w.must(reconciler.Load(ctx, dir.ClusterID()))
	var work sync.WaitGroup
	work.Go(func() { reconciler.Run(ctx, view.Trouble()) })
	work.Go(func() { allGroups.Run(ctx) })
	work.Go(func() { groups.Run(ctx) })
	work.Go(func() { router.Run(ctx, nil, nil) })
	work.Go(func() { leads.Run(ctx, nil) })
	work.Go(func() { server.Serve(ctx, kafkaListener) })
	work.Go(func() { port.Serve(ctx, zooKeeperListener) })
	marker := &lostlogs.Marker{Logs: local, Store: store, Root: root, Dialer: dialer, Logger: log, Failures: retrylog.NewTracker(log)}
	work.Go(func() { marker.Run(ctx) })
	w.nodes[id] = &node{p, leads, func() {
		cancel()
		work.Wait()
		view.Close()
		router.Close()
		groups.Close()
		w.must(errors.Join(session.Close(), local.Close(), dir.Close()))
		p.kill()
		w.nodes[id] = nil
	}}
}

// killDaemon ends a daemon at once. Its lease stays, and its messages stay on their way.
func (w *world) killDaemon(id int) {
	if n := w.nodes[id]; n != nil {
		n.kill()
		n.close()
	}
}

// stopDaemon ends a daemon in order.
func (w *world) stopDaemon(id int) {
	if n := w.nodes[id]; n != nil {
		n.log.Info("stops")
		n.leaders.Leave(w.ctx)
		n.close()
	}
}

// fixedCluster serves no request that creates a topic or a producer id.
type fixedCluster struct{ *cluster.State }

func (fixedCluster) CreateTopic(context.Context, string) error      { return errors.ErrUnsupported }
func (fixedCluster) HasTopic(context.Context, string) (bool, error) { return false, nil }

func (fixedCluster) ProducerID(context.Context) (int64, error) { return 0, errors.ErrUnsupported }
