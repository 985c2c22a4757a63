//go:build integration

package broker

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/oldzk/fakezk"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/fault"
	"github.com/muster-io/muster/internal/testkit/scratch"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const (
	kafkaAddress, oldAddress = "localhost:9092", "127.0.0.1:2181"
	// retention stands for the week of Kafka's offsets.retention.minutes.
	retention = 70 * time.Second
	day       = 24 * time.Hour
	// zooKeeperPorts is added to a daemon's port for that of its ZooKeeper port.
	zooKeeperPorts = 100
)

// A producer writes to busy all the time, and to quiet only between the operator's steps.
var estateLogs = []registry.TopicPartition{{Topic: "busy"}, {Topic: "busy", Number: 1}, {Topic: "quiet"}}

// formerLog is one that some groups read long ago. The log has dropped their offset.
var formerLog = registry.TopicPartition{Topic: "former"}

// An estate is two whole daemons between a fake ZooKeeper and a fake Kafka, in virtual time.
type estate struct {
	t      *testing.T
	ctx    context.Context
	log    *slog.Logger
	random *rand.Rand
	work   sync.WaitGroup

	network kfake.VirtualNetwork
	kafka   *kfake.Cluster
	direct  *kgo.Client
	old     *fakezk.Server

	store   *memory.Store
	flag    bool // the daemons have --zookeeper-from
	dirs    [2]string
	daemons [2]atomic.Pointer[estateDaemon]
	backup  []registry.Event
	faults  registryFaults

	longRetention, hidesRetention atomic.Bool
	acceptsRetention              bool // the operator accepts it before each finish
	accepted                      bool // the operator has accepted a danger
	restored                      bool

	mu      sync.Mutex
	apps    []*app
	lasting map[committed]bool
	emptied map[string]time.Time // when each group in Kafka last had members
	rests   []rest
	// afterMuster means that Kafka must keep each offset that it would keep for a group that never met Muster.
	afterMuster bool
}

// registryFaults make some of the daemons' requests to the registry fail.
type registryFaults struct {
	readsOfCopies    fault.Switch
	writesOfOffsets  fault.Switch // only the conditional writes of the copier
	writesOfReports  fault.Switch
	readsOfClusterID fault.Switch
	revocations      fault.Switch
}

// A rest is a time that has passed in one instant, for Kafka's offsets alone.
type rest struct {
	at     time.Time
	length time.Duration
}

type committed struct {
	group     string
	partition registry.TopicPartition
	offset    int64
	metadata  string
}

func inEstate(t *testing.T, seed uint64, play func(*estate)) {
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(context.Background())
		e := &estate{t: t, ctx: ctx, log: soak.Logger(t), random: rand.New(rand.NewPCG(seed, 0)), flag: true,
			old: fakezk.New("kafka", map[string]int{"busy": 2, "quiet": 1, formerLog.Topic: 1}), lasting: map[committed]bool{}, emptied: map[string]time.Time{}}
		e.startKafka()
		ln, err := e.network.Listen("tcp", oldAddress)
		e.must(err)
		e.work.Go(func() { e.old.Serve(ctx, ln) })
		t.Cleanup(func() {
			for _, a := range e.apps {
				a.stop()
			}
			e.killAll()
			cancel()
			e.work.Wait()
			e.direct.Close()
			e.kafka.Close()
			time.Sleep(time.Minute) // for the libraries' goroutines
		})
		e.wipe()
		play(e)
	})
}

func (e *estate) must(err error) {
	e.t.Helper()
	if err != nil {
		e.t.Fatalf("violation: %v", err)
	}
}

func (e *estate) violate(format string, args ...any) {
	e.t.Helper()
	e.log.Error("violation")
	e.t.Errorf("violation: "+format, args...)
}

func (e *estate) note(format string, args ...any) { e.log.Info("== " + fmt.Sprintf(format, args...)) }

func (e *estate) await(what string, done func() bool) {
	e.t.Helper()
	for began := time.Now(); !done(); time.Sleep(250 * time.Millisecond) {
		if time.Since(began) > 100*time.Second {
			e.t.Fatalf("violation: waiting in vain until %s", what)
		}
	}
}

func (e *estate) dial(ctx context.Context, address string) (net.Conn, error) {
	if address == kafkaAddress || address == oldAddress {
		return e.network.DialContext(ctx, "tcp", address)
	}
	port := netip.MustParseAddrPort(address).Port()
	switch d := e.daemons[port%zooKeeperPorts-1].Load(); {
	case d == nil || d.power.Err() != nil:
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	case port > zooKeeperPorts:
		return d.powered(d.ln.zooKeeper.Dial())
	default:
		return d.powered(d.ln.Dial())
	}
}

func (e *estate) kafkaClient() *kgo.Client {
	c, err := groupapi.Dialer{Dial: e.dial}.NewClient([]string{kafkaAddress}, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DisableIdempotentWrite(),
		kgo.ProducerLinger(0), kgo.DisableClientMetrics(), kgo.ProducerBatchCompression(kgo.NoCompression()))
	e.must(err)
	return c
}

func (e *estate) startKafka() {
	var err error
	e.kafka, err = kfake.NewCluster(kfake.Ports(9092), kfake.ListenFn(e.network.Listen), kfake.ClusterID("kafka"), kfake.SeedTopics(2, "busy"), kfake.SeedTopics(1, "quiet", formerLog.Topic))
	e.must(err)
	e.kafka.Control(func(req kmsg.Request) (kmsg.Response, error, bool) {
		e.kafka.KeepControl()
		e.observe(req)
		resp, answered := e.answerRetention(req)
		return resp, nil, answered
	})
	e.direct = e.kafkaClient()
	e.produce(estateLogs...)
	e.produce(slices.Repeat([]registry.TopicPartition{formerLog}, 30)...)
	e.must(e.kafka.DeleteRecords(formerLog.Topic, 0, 5))
	e.work.Go(func() {
		for pause.Sleep(e.ctx, 3*time.Second) {
			e.produce(estateLogs[:2]...)
			e.mu.Lock()
			apps := e.apps
			e.mu.Unlock()
			for _, a := range apps {
				e.expireOffsets(a)
			}
		}
	})
}

func (e *estate) produce(logs ...registry.TopicPartition) {
	for _, p := range logs {
		e.direct.ProduceSync(e.ctx, &kgo.Record{Topic: p.Topic, Partition: p.Number})
	}
}

func (e *estate) retention() time.Duration {
	if e.longRetention.Load() {
		return 365 * day
	}
	return retention
}

func (e *estate) raiseRetention() {
	e.note("the retention is raised")
	e.longRetention.Store(true)
}

// age returns the time since t for Kafka's offsets. It needs the lock.
func (e *estate) age(t time.Time) time.Duration {
	age := time.Since(t)
	for _, r := range e.rests {
		if !r.at.Before(t) {
			age += r.length
		}
	}
	return age
}

// answerRetention stands in for a broker's answer to DescribeConfigs.
func (e *estate) answerRetention(req kmsg.Request) (kmsg.Response, bool) {
	r, ok := req.(*kmsg.DescribeConfigsRequest)
	if !ok || !slices.Equal(r.Resources[0].ConfigNames, []string{"offsets.retention.minutes"}) {
		return nil, false
	}
	resource := kmsg.DescribeConfigsResponseResource{ResourceType: r.Resources[0].ResourceType, ResourceName: r.Resources[0].ResourceName}
	if e.hidesRetention.Load() {
		resource.ErrorCode = kerr.ClusterAuthorizationFailed.Code
	} else {
		resource.Configs = []kmsg.DescribeConfigsResponseResourceConfig{{Name: "offsets.retention.minutes", Value: new(fmt.Sprint(int(e.retention().Minutes())))}}
	}
	return &kmsg.DescribeConfigsResponse{Version: r.Version, Resources: []kmsg.DescribeConfigsResponseResource{resource}}, true
}

// observe notes what the fake Kafka does not keep.
func (e *estate) observe(req kmsg.Request) {
	e.mu.Lock()
	defer e.mu.Unlock()
	switch r := req.(type) {
	case *kmsg.JoinGroupRequest:
		e.emptied[r.Group] = time.Now()
	case *kmsg.DeleteGroupsRequest:
		delete(e.emptied, r.Groups[0])
	case *kmsg.OffsetCommitRequest:
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				c := committed{r.Group, registry.TopicPartition{Topic: t.Topic, Number: p.Partition}, p.Offset, *cmp.Or(p.Metadata, new(""))}
				e.lasting[c] = r.Version <= 4 && r.RetentionTimeMillis > (365*24*time.Hour).Milliseconds()
			}
		}
	}
}

// expireOffsets does what Kafka 2.8 to 4.4 do. A commit with its own retention stays. Another one expires
// after the group's last member, or by its own time if the group has never had one or none subscribes to it.
func (e *estate) expireOffsets(a *app) {
	g := e.kafka.GroupInfo(a.group)
	if g == nil {
		return
	}
	req, left := &kmsg.OffsetDeleteRequest{Group: a.group}, len(g.Members)
	e.mu.Lock()
	if len(g.Members) > 0 {
		e.emptied[a.group] = time.Now()
	}
	for _, p := range append(slices.Clip(estateLogs), formerLog) {
		c, exists := g.Commits[p.Topic][p.Number]
		age := e.age(c.At)
		if emptied, joined := e.emptied[a.group]; joined && len(g.Members) == 0 {
			age = e.age(emptied)
		}
		// Without lasting offsets, Kafka would have deleted the group before this commit came, and would count from the commit.
		trapped := age-e.age(c.At) > e.retention() && e.age(c.At) <= e.retention()
		if exists && !e.lasting[committed{a.group, p, c.Offset, c.Metadata}] && age > e.retention() {
			req.Topics = append(req.Topics, kmsg.OffsetDeleteRequestTopic{Topic: p.Topic, Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{Partition: p.Number}}})
			a.expired[p] = a.expired[p] || ((c.Metadata == byClient || a.expires) && len(g.Members) == 0 && !(trapped && e.afterMuster))
		} else if exists {
			left++
		}
	}
	e.mu.Unlock()
	if left == 0 {
		_, _ = e.direct.Request(e.ctx, &kmsg.DeleteGroupsRequest{Groups: []string{a.group}}) // the next sweep tries again
	} else if len(req.Topics) > 0 {
		_, _ = e.direct.Request(e.ctx, req) // Kafka keeps those of subscribed topics
	}
}

// An estateDaemon is a daemon from its start to its power cut, after which nothing gets out of it.
type estateDaemon struct {
	*memory.Store
	daemon *Daemon
	ln     *pipeListener
	power  context.Context
	cut    context.CancelFunc
	faults *registryFaults

	mu           sync.Mutex
	toldAt       time.Time // when all its watches last got a response of progress; zero if one has begun since
	toldRevision int64
}

func (d *estateDaemon) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.toldAt = time.Time{}
	return d.Store.Watch(ctx, prefix, from, hints...)
}

// RequestProgress drops a request whose answer all watches have just got. Each view asks, and the
// store answers all, which would be most of the work of a pause.
func (d *estateDaemon) RequestProgress(ctx context.Context, streams ...registry.WatchStream) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	revision := d.Revision()
	if revision == d.toldRevision && time.Since(d.toldAt) < 500*time.Millisecond {
		return nil
	}
	d.toldAt, d.toldRevision = time.Now(), revision
	return d.Store.RequestProgress(ctx, streams...)
}

func (d *estateDaemon) powered(conn net.Conn, err error) (net.Conn, error) {
	if err == nil {
		context.AfterFunc(d.power, func() { conn.Close() })
	}
	return conn, cmp.Or(err, d.power.Err())
}

func (d *estateDaemon) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	readsCopies := func(op registry.Op) bool { return op.Kind == registry.OpGet && isCopiesKey(op.Key) }
	writesOffset := func(op registry.Op) bool {
		return op.Txn != nil && len(op.Txn.Then) > 0 && registry.Root("").Locate(op.Txn.Then[0].Key).Kind == registry.KindOffset
	}
	writesReport := func(op registry.Op) bool { return op.Kind == registry.OpPut && op.Key == cutover.In("").Report("shop") }
	switch {
	case d.power.Err() != nil,
		slices.ContainsFunc(t.Then, writesReport) && d.faults.writesOfReports.Fire(),
		slices.ContainsFunc(t.Then, readsCopies) && d.faults.readsOfCopies.Fire(),
		len(t.If) == 0 && slices.ContainsFunc(t.Then, writesOffset) && d.faults.writesOfOffsets.Fire():
		return registry.TxnResult{}, errInjected
	}
	return d.Store.Txn(ctx, t)
}

func (d *estateDaemon) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if isCopiesKey(r.Key) && d.faults.readsOfCopies.Fire() {
		return registry.RangeResult{}, errInjected
	}
	if r.Key == registry.Root("").ClusterID() && d.faults.readsOfClusterID.Fire() {
		return registry.RangeResult{}, errInjected
	}
	return d.Store.Range(ctx, r)
}

func isCopiesKey(key string) bool {
	dir, _, _ := cutover.In("").Locate(key)
	return dir == cutover.DirCopies
}

func (d *estateDaemon) Revoke(ctx context.Context, id registry.LeaseID) error {
	if d.power.Err() != nil || d.faults.revocations.Fire() {
		return errInjected
	}
	return d.Store.Revoke(ctx, id)
}

func (e *estate) start(n int) {
	d := &estateDaemon{Store: e.store, ln: newPipeListener(), faults: &e.faults}
	d.power, d.cut = context.WithCancel(e.ctx)
	d.ln.port, d.ln.zooKeeper = n+1, newPipeListener()
	d.ln.dialPeer = func(ctx context.Context, address string) (net.Conn, error) { return d.powered(e.dial(ctx, address)) }
	e.daemons[n].Store(d)
	cfg := configWith(func(c *Config) {
		c.ID = int32(n + 1)
		c.DataDir = e.dirs[n]
		c.FS = storage.NewMemFS()
		c.Kafka = []string{kafkaAddress}
		c.ZooKeeperListen = "127.0.0.1:101"
		c.ZooKeeperFrom = NoOldZooKeeper
		c.OffsetsTopicPartitions = 2
		c.Logger = e.log
	})
	if e.flag {
		cfg.ZooKeeperFrom = oldAddress
	}
	var err error
	d.daemon, err = startVirtual(cfg, d, d.ln)
	e.must(err)
}

func (e *estate) kill(n int) {
	if d := e.daemons[n].Swap(nil); d != nil && d.daemon != nil {
		d.cut()
		_ = d.daemon.Close() // it can reach nobody
	}
}

func (e *estate) killAll() {
	e.kill(1)
	e.kill(0)
}

func (e *estate) restartAll() {
	for n := range e.daemons {
		e.kill(n)
		e.start(n)
	}
	time.Sleep(10 * time.Second)
}

func (e *estate) setFlag(on bool) {
	e.note("--zookeeper-from: %v", on)
	e.flag = on
	e.restartAll()
}

// wipe starts a new cluster.
func (e *estate) wipe() {
	e.killAll()
	e.store, e.dirs = memory.New(), [2]string{scratch.Dir(e.t), scratch.Dir(e.t)}
	e.restartAll()
}

func (e *estate) takeBackup() {
	e.note("backup")
	e.backup = e.store.History(0)
}

// restore replays the backup into a new registry, with its revisions and without its sessions.
func (e *estate) restore() {
	e.note("restore")
	e.mu.Lock()
	e.restored = true
	e.mu.Unlock()
	e.killAll()
	e.store = memory.New()
	for events := range safetext.Runs(e.backup, func(a, b registry.Event) bool { return a.ModRevision == b.ModRevision }) {
		ops := []registry.Op{registry.Put("/replayed", nil, 0)}
		for _, event := range events {
			if event.Deleted || event.Lease != 0 {
				ops = append(ops, registry.Delete(event.Key))
			} else if event.Key != ops[0].Key {
				ops = append(ops, registry.Put(event.Key, event.Value, 0))
			}
		}
		_, err := e.store.Txn(e.ctx, registry.Txn{Then: ops})
		e.must(err)
	}
	for _, a := range e.apps {
		a.forgetResets()
	}
	e.restartAll()
}
