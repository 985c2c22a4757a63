// Package groupcoord is the daemon's coordinator of Kafka groups, and of the offsets in
// __consumer_offsets. It drives an offsets.Table and a group.Machine for each partition on the
// coordinator runtime. Package host decides which partitions those are, and package offsetroute
// which commits and fetches come here.
package groupcoord

import (
	"cmp"
	"context"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/groupmetrics"
	"github.com/muster-io/muster/broker/internal/coord/groupregistry"
	"github.com/muster-io/muster/broker/internal/coord/host"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/coord/proxymember"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Cluster is the daemon's view of brokers and topics; see cluster.State.
type Cluster interface {
	Snapshot() api.Snapshot
	TopicsVersion() uint64
	AwaitTopics(ctx context.Context, seen uint64) error
}

// Session says whether the daemon may write to the registry and trust what it reads;
// see registration.Registration.
type Session interface {
	CheckSession() error
	VerifyCluster(context.Context) error
}

// Router looks after the offsets that a group has in the registry; see offsetroute.Router.
type Router interface {
	// Settle is groupregistry.Options.Settle.
	Settle(ctx context.Context, group string, releasing bool) error
	// ForgetModes is called before this daemon begins to lead a partition.
	ForgetModes()
	// HasRegistryOffsets reports whether a fetch would find offsets of a group in the registry.
	HasRegistryOffsets(ctx context.Context, group string) (bool, error)
	// MembersUseTopic reports whether a group's members in the registry commit to the topic.
	MembersUseTopic(ctx context.Context, group string) bool
	// InDual reports whether a group was last seen in phase dual. It does not block.
	InDual(group string) bool
	// CopyCommitted gives the registry the offsets that a transaction has committed, if the group uses it.
	CopyCommitted(ctx context.Context, group string, commits []api.OffsetCommit, hasKafkaMembers bool) error
	// NoteExpiry is called before offsets of a group expire in the topic.
	NoteExpiry(ctx context.Context, group string, expired []offsets.Committed) error
	// Align gives both stores the offset that counts, for partitions that stand-ins own. No earlier
	// owner can commit afterwards. It returns an error or nil for each partition.
	Align(ctx context.Context, group string, list []offsetstore.Handover) []error
}

// Topic describes the offsets topic to its host. partitions is offsets.topic.num.partitions.
func Topic(partitions int32) host.Topic {
	const segmentBytes = 100 << 20 // as in Kafka
	return host.Topic{Name: registry.OffsetsTopic, Purpose: "the offsets of groups", Partitions: partitions, SegmentBytes: segmentBytes}
}

// Options configure a Manager.
type Options struct {
	BrokerID int32
	Host     *host.Host // of Topic
	// Holds, if set, keeps the offsets in Kafka's groups in place of the topic.
	Holds *holds.Holds
	// Gate, if set, makes the clients of groups wait that the old ZooKeeper has.
	Gate *cutover.Gate

	Retention        time.Duration // offsets.retention.minutes; with zero, no offset expires
	RetentionCheck   time.Duration // offsets.retention.check.interval.ms
	CommitTimeout    time.Duration // offsets.commit.timeout.ms
	MetadataMaxBytes int           // offset.metadata.max.bytes
	Groups           group.Config
	Transactions     Transactions
	// MaxOffsetMemory limits the bytes of the offsets that this daemon coordinates; zero does not.
	MaxOffsetMemory int64
	// EtcdShare returns how many bytes of etcd the groups of all daemons may take. It must not block, and may be nil.
	EtcdShare func() int64
	// GroupSettings returns the settings of a consumer-protocol group. It must not block.
	GroupSettings func(name string) group.Settings
	// GroupMemory counts the bytes that Groups.MaxMemory limits. Nil stands for a counter of its own.
	GroupMemory *atomic.Int64
	// DisconnectGrace is like GroupSettings, for the disconnect.grace.ms of any group. It may be nil.
	DisconnectGrace func(name string) time.Duration
	// ShareSettings is like GroupSettings, for share groups.
	ShareSettings func(name string) group.Settings
	// ShareStates reaches the leaders of the partitions that share groups read. It is nil with Holds.
	ShareStates share.States

	// Order and Commits are shared with the router.
	Order   *offsetstore.Order
	Commits *offsetstore.Counters

	Store   registry.Store
	Root    registry.Root
	Cluster Cluster
	Session Session
	Roster  *follower.Roster
	Metrics prometheus.Registerer
	Logger  *slog.Logger
	// Failures, if set, gets the work that keeps failing.
	Failures *retrylog.Tracker

	GroupMetrics *groupmetrics.Collector
	Guard        *contain.Guard // of the metrics and the history; may be nil
}

// Manager implements api.Members, api.Describer, offsetroute.TopicStore, txncoord.Shards and cluster.Coordinator.
type Manager struct {
	opts       Options
	host       *host.Host
	runtime    *coordinator.Runtime[*shard]
	backend    backend
	kafkaHolds api.KafkaHolds
	shares     shareGroups
	router     Router
	registry   registryReader
	metrics    *offsetMetrics

	blocked blockedTopics
	purges  sync.WaitGroup
	workers sync.WaitGroup  // match regular expressions, run assignors, and call ShareStates
	ctx     context.Context // of the purges and workers
	cancel  context.CancelFunc

	latestMu sync.Mutex
	latest   map[int32]predecessor

	names         *groupregistry.Writer
	standIns      *proxymember.Keeper
	audits        chan struct{}
	loaded        sync.Map // keys are the partitions that were loaded from etcd since the last audit
	offsetMemory  atomic.Int64
	etcdBytes     atomic.Int64  // about what the groups of the shards take in etcd
	shards        atomic.Int64  // how many are in use
	groupWarnings *rate.Limiter // refused clients retry, and would flood the log

	handedOver handedOver
}

const (
	warningsPerSecond = 5
	warningBurst      = 100
)

// New returns a Manager that leads no partition. The caller must call SetRouter next, and Close
// in the end.
func New(o Options) *Manager {
	o.GroupMemory = cmp.Or(o.GroupMemory, new(atomic.Int64))
	o.Failures = cmp.Or(o.Failures, retrylog.NewTracker(o.Logger))
	m := &Manager{opts: o, host: o.Host, latest: map[int32]predecessor{}, metrics: newOffsetMetrics(o.Metrics, o.Commits),
		audits: make(chan struct{}, 1), groupWarnings: rate.NewLimiter(warningsPerSecond, warningBurst)}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.registry = registryReader{&m.opts}
	m.shares = shareGroups{m}
	m.backend = logBackend{m}
	if o.Holds != nil {
		upstream := upstreamBackend{m, o.Holds}
		m.backend, m.kafkaHolds = upstream, upstream
	}
	settle := func(ctx context.Context, group string, releasing bool) error {
		return m.router.Settle(ctx, group, releasing)
	}
	m.keepStandIns()
	m.names = groupregistry.New(groupregistry.Options{Store: o.Store, Root: o.Root, CheckSession: o.Session.CheckSession, Logger: o.Logger,
		Settle: settle, CheckMembers: m.standIns.CheckMembers, Lead: m.host.Fence, Gate: o.Gate, Guard: o.Guard})
	m.runtime = coordinator.New(coordinator.Options[*shard]{
		New:           m.newShard,
		OnTimer:       m.onTimer,
		Loaded:        m.onLoaded,
		MaxBatchBytes: math.MaxInt32, // only the topic's max.message.bytes limits a group's record
		CommitTimeout: o.CommitTimeout,
		Logger:        o.Logger,
		Listener:      m.listener(),
	})
	m.host.SetRuntime(hosted{m.runtime, m})
	m.exportGroups()
	m.exportOffsetMemory()
	return m
}

// listener feeds the metrics, and reports a partition whose log cannot be read.
func (m *Manager) listener() coordinator.Listener {
	failures := m.opts.Failures
	loading := func(number int32) retrylog.Subject {
		return retrylog.Partition("loading", registry.OffsetsTopic, number)
	}
	l := m.metrics.listener()
	count := l.Loaded
	l.Loaded = func(e coordinator.Loaded) {
		count(e)
		failures.Succeed(loading(e.Partition))
	}
	l.Unread = func(e coordinator.Failed) { failures.Fail(loading(e.Partition), e.Err, time.Now()) }
	return l
}

// SetRouter completes the Manager. It and the router use each other.
func (m *Manager) SetRouter(r Router) { m.router = r }

// ShareGroups returns the coordinator of share groups.
func (m *Manager) ShareGroups() api.ShareGroups { return m.shares }

// KafkaHolds returns what answers Muster's tools about holds. It is nil without Options.Holds.
func (m *Manager) KafkaHolds() api.KafkaHolds { return m.kafkaHolds }

// hosted is the runtime as the host drives it.
type hosted struct {
	*coordinator.Runtime[*shard]
	m *Manager
}

func (h hosted) Lead(p int32, log partition.Partition) {
	h.m.router.ForgetModes()
	h.Runtime.Lead(p, log)
}

func (h hosted) Resign(p int32) {
	h.m.keepListing(p)
	h.Runtime.Resign(p)
	h.m.closeGroups(p)
}

// Run expires offsets and keeps the registry's keys of Kafka groups until ctx ends.
func (m *Manager) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { m.sweepLoop(ctx) })
	wg.Go(func() { m.auditLoop(ctx) })
	wg.Go(func() { m.topicsLoop(ctx) })
	wg.Go(func() { m.backend.run(ctx) })
	m.names.Run(ctx)
	wg.Wait()
}

// Topic returns the name of the offsets topic.
func (m *Manager) Topic() string { return m.host.Topic() }

// IsLocal implements offsetroute.TopicStore.
func (m *Manager) IsLocal(group string) (bool, error) {
	_, err := m.localPartition(group)
	return !m.host.Elsewhere(err), err
}

// localPartition returns a group's partition, or why this daemon cannot serve the group now.
func (m *Manager) localPartition(group string) (int32, error) { return m.host.Local(m.ctx, group) }

// Close stops all background work and releases all partitions.
func (m *Manager) Close() {
	m.cancel()
	m.purges.Wait()
	m.standIns.Wait()
	m.runtime.Close()
	m.workers.Wait() // afterwards, because the runtime starts them
}

// ConfirmLead returns nil if this daemon still leads a partition.
func (m *Manager) ConfirmLead(ctx context.Context, p int32) error {
	return m.runtime.Submit(p, func(*shard, time.Time) coordinator.Result { return coordinator.Result{} }).Wait(ctx)
}
