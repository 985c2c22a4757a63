// Package groupcoord is the daemon's coordinator of offsets and groups. It serves
// commits, fetches and deletions from __consumer_offsets, from the registry, or from both
// while a group migrates. It drives an offsets.Table and a group.Machine for each partition
// on the coordinator runtime.
//
// For offsets it does not matter which of Kafka's group protocols the members use. Names and
// comments here call both kinds classic members, as opposed to members in the registry.
package groupcoord

import (
	"context"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/broker/internal/coord/etcdlog"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/groupmetrics"
	"github.com/muster-io/muster/broker/internal/coord/groupregistry"
	"github.com/muster-io/muster/broker/partition"
	"github.com/muster-io/muster/internal/group/watch"
	"github.com/muster-io/muster/internal/linger"
	"github.com/muster-io/muster/internal/monitor/contain"
	"github.com/muster-io/muster/registry"
)

// Cluster is the daemon's view of brokers and topics; see cluster.State.
type Cluster interface {
	Snapshot() api.Snapshot
	TopicsVersion() uint64
	AwaitTopics(ctx context.Context, seen uint64) error
	LiveBrokers() []int32
	Partition(topic string, number int32) (partition.Partition, error)
}

// Session says whether the daemon may write to the registry and trust what it reads;
// see registration.Registration.
type Session interface {
	CheckSession() error
	VerifyCluster(context.Context) error
}

// Leaders knows who leads the partitions in etcd; see package leaders.
type Leaders interface {
	// Await waits briefly while a partition changes its leader or store, and reports whether
	// it has done so lately.
	Await(ctx context.Context, partition int32) bool
	// Leaderless reports whether a partition waits for a new leader.
	Leaderless(partition int32) bool
	// Taken reports whether this daemon has taken a partition, or is moving it.
	Taken(partition int32) bool
}

// Options configure a Manager. All fields but PreferEtcd are required.
type Options struct {
	BrokerID int32
	Address  string // of this daemon; the seed for reaching other coordinators

	Partitions       int32         // offsets.topic.num.partitions
	Retention        time.Duration // offsets.retention.minutes
	RetentionCheck   time.Duration // offsets.retention.check.interval.ms
	CommitTimeout    time.Duration // offsets.commit.timeout.ms
	MetadataMaxBytes int           // offset.metadata.max.bytes
	Groups           group.Config
	// MaxOffsetMemory limits the bytes of the offsets that this daemon coordinates; zero does not.
	MaxOffsetMemory int64
	// GroupSettings returns the settings of a consumer group. It must not block.
	GroupSettings func(name string) group.Settings
	// PreferEtcd, if set, reports whether a new offsets topic is to be stored in etcd.
	PreferEtcd func() bool

	Store   registry.Store
	Root    registry.Root
	Cluster Cluster
	Session Session
	Roster  *watch.Roster
	Metrics prometheus.Registerer
	Logger  *slog.Logger

	GroupMetrics *groupmetrics.Collector
	Guard        *contain.Guard // of the metrics and the history; may be nil
}

// Manager implements api.Groups, cluster.Coordinator and leaders.Coordinator.
type Manager struct {
	opts    Options
	runtime *coordinator.Runtime[*shard]
	leading map[int32]partition.Partition // used by Lead only
	leaders Leaders
	writer  *registryWriter
	modes   *modeCache
	peer    peers
	metrics *offsetMetrics

	order    *commitOrder
	sawPeers atomic.Bool

	blocked blockedTopics
	purges  sync.WaitGroup
	workers sync.WaitGroup  // match regular expressions and run assignors
	ctx     context.Context // of the purges and workers
	cancel  context.CancelFunc

	latestMu sync.Mutex
	latest   map[int32]predecessor
	fences   sync.Map // by partition, the registry.Cond of each lead in etcd
	logs     sync.Map // by partition, the partition.Partition of each lead
	taken    sync.Map // by partition, the time.Time of the last takeover; it outlasts a move to disk

	names         *groupregistry.Writer
	audits        chan struct{}
	loaded        sync.Map // keys are the partitions that were loaded from etcd since the last audit
	groupMemory   atomic.Int64
	offsetMemory  atomic.Int64
	groupWarnings *rate.Limiter // refused clients retry, and would flood the log

	creating   sync.Mutex // serializes CreateTopic
	handedOver handedOver
}

const (
	warningsPerSecond = 5
	warningBurst      = 100
)

// New returns a Manager that leads no partition. The caller must Close it.
func New(o Options) *Manager {
	m := &Manager{opts: o, leading: map[int32]partition.Partition{}, latest: map[int32]predecessor{}, metrics: newOffsetMetrics(o.Metrics),
		audits: make(chan struct{}, 1), groupWarnings: rate.NewLimiter(warningsPerSecond, warningBurst)}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.modes, m.peer.m = newModeCache(&m.opts), m
	m.order = newCommitOrder()
	m.writer = &registryWriter{opts: &m.opts, modes: m.modes, stored: m.metrics.registry, queued: linger.New(),
		order: m.order, hasPeers: m.hasPeers, keys: map[uint64]storedKey{}}
	m.names = groupregistry.New(groupregistry.Options{Store: o.Store, Root: o.Root, CheckSession: o.Session.CheckSession, Logger: o.Logger,
		Settle: m.settleOffsets, Lead: m.leadOf, Guard: o.Guard})
	m.runtime = coordinator.New(coordinator.Options[*shard]{
		New:           m.newShard,
		OnTimer:       m.onTimer,
		Loaded:        m.onLoaded,
		MaxBatchBytes: math.MaxInt32, // only the topic's max.message.bytes limits a group's record
		CommitTimeout: o.CommitTimeout,
		Logger:        o.Logger,
		Listener:      m.metrics.listener(),
	})
	m.exportGroups()
	m.exportOffsetMemory()
	return m
}

// SetLeaders must be called before any other method.
func (m *Manager) SetLeaders(l Leaders) { m.leaders = l }

// Run writes commits to the registry and expires offsets until ctx ends. direct, if not
// nil, is a faster way to the same registry; alone then reports whether it leads to the only
// member of etcd.
func (m *Manager) Run(ctx context.Context, direct registry.Store, alone func() bool) {
	m.writer.direct, m.writer.alone = direct, alone
	var wg sync.WaitGroup
	wg.Go(func() { m.sweepLoop(ctx) })
	wg.Go(func() { m.auditLoop(ctx) })
	wg.Go(func() { m.topicsLoop(ctx) })
	wg.Go(func() { m.names.Run(ctx) })
	m.writer.writeLoop(ctx)
	wg.Wait()
}

// Lead sets the partitions that this daemon coordinates. When it returns, the logs of
// all others may be closed. Calls must not overlap.
func (m *Manager) Lead(want map[int32]partition.Partition) {
	for p, log := range m.leading {
		if want[p] != log {
			m.keepListing(p)
			m.runtime.Resign(p)
			m.closeGroups(p)
			delete(m.leading, p)
			m.fences.Delete(p)
			m.logs.Delete(p)
		}
	}
	for p, log := range want {
		if m.leading[p] == nil {
			m.modes.forget() // a migration may have refreshed another daemon's cache instead
			if inEtcd, ok := log.(*etcdlog.Log); ok {
				m.fences.Store(p, inEtcd.Lead().Holds())
				if taken := inEtcd.Lead().Taken; !taken.IsZero() && m.hasPeers() {
					m.taken.Store(p, taken)
				}
			}
			m.logs.Store(p, log)
			m.runtime.Lead(p, log)
			m.leading[p] = log
		}
	}
}

// Loading reports whether a partition that is led here is still being read.
func (m *Manager) Loading(p int32) bool { return m.runtime.Loading(p) }

// inEtcd reports whether a partition that is led here is stored in etcd.
func (m *Manager) inEtcd(p int32) bool {
	_, is := m.fences.Load(p)
	return is
}

// leadOf returns the condition that this daemon still coordinates a group, if another one could.
func (m *Manager) leadOf(group string) []registry.Cond {
	snap := m.opts.Cluster.Snapshot()
	if p, _, _, err := locate(&snap, group); err == nil {
		if holds, ok := m.fences.Load(p); ok {
			return []registry.Cond{holds.(registry.Cond)}
		}
	}
	return nil
}

// Close stops all background work and releases all partitions.
func (m *Manager) Close() {
	m.cancel()
	m.purges.Wait()
	m.peer.close()
	m.runtime.Close()
	m.workers.Wait() // afterwards, because the runtime starts them
}
