// Package delivery hands the records of this daemon's partitions to the members of share groups. It
// drives a share.Window for each share-partition in use, and the share.Table of the daemon's own
// partition of __share_group_state. An acknowledgement therefore costs one sync, and no request to
// another daemon or to etcd.
//
// Locks are taken in this order: Service.mu, window.mu, and then either sessions.mu or queue.mu.
package delivery

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"
	"golang.org/x/time/rate"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/peers"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// Cluster is the daemon's view of brokers and topics; see cluster.State.
type Cluster interface {
	Snapshot() api.Snapshot
	Partition(topic string, number int32) (partition.Partition, error)
}

// Options configure a Service. All fields are required.
type Options struct {
	BrokerID         int32
	Cluster          Cluster
	Dialer           client.Dialer
	Settings         func(group string) share.Settings
	Memory           share.Memory
	MaxSessions      int
	DeadLetterPrefix string // errors.deadletterqueue.topic.name.prefix

	// CheckSession fails while the daemon must not write to the registry.
	CheckSession func() error

	Store   registry.Store
	Root    registry.Root
	Metrics prometheus.Registerer
	Logger  *slog.Logger
	// Failures, if set, gets the work that keeps failing.
	Failures *retrylog.Tracker
}

const (
	// attemptTimeout bounds a request's wait for the disk, the registry or another daemon.
	attemptTimeout = 5 * time.Second
	// maxQueued bounds the writes that wait for the disk. A request has one for each partition.
	maxQueued = 100_000
)

// Service implements api.Shares, api.Locator and cluster.Shares.
type Service struct {
	opts     Options
	runtime  *coordinator.Runtime[*share.Table]
	table    atomic.Pointer[share.Table] // the runtime's latest, to return its memory
	peers    peers.Client
	sessions sessions
	warnings *rate.Limiter
	creating chan struct{} // serializes addStatePartition
	copiers  chan struct{} // see maxCopiers
	sweepDue chan struct{}
	work     sync.WaitGroup // the goroutines of windows

	delivered, accepted, released, rejected, exhausted prometheus.Counter

	// copies only logs. Its failures are not among the daemon's, because they are a problem of their group.
	copies *retrylog.Tracker

	mu      sync.Mutex
	number  int32               // of this daemon's partition of the state topic, or -1
	log     partition.Partition // of that partition, or nil while it is not open
	windows map[share.Key]*window
	deleted map[uuid.UUID]bool // topics whose state is yet to be removed
	tickets map[string]string  // by group; see share.Tickets
	closed  bool
}

// New returns a Service. The caller must call Run, and Close it before the logs.
func New(o Options) *Service {
	o.Failures = cmp.Or(o.Failures, retrylog.NewTracker(o.Logger))
	s := &Service{opts: o, peers: peers.Client{Dialer: o.Dialer, Timeout: attemptTimeout}, warnings: rate.NewLimiter(0.1, 20),
		sessions: sessions{memory: o.Memory, limit: o.MaxSessions, open: map[sessionKey]*session{}},
		creating: make(chan struct{}, 1), copiers: make(chan struct{}, maxCopiers), sweepDue: make(chan struct{}, 1),
		number: -1, windows: map[share.Key]*window{}, deleted: map[uuid.UUID]bool{}, tickets: map[string]string{}}
	s.copies = retrylog.NewTracker(o.Logger)
	loading := func(number int32) retrylog.Subject {
		return retrylog.Partition("loading", registry.ShareStateTopic, number)
	}
	s.runtime = coordinator.New(coordinator.Options[*share.Table]{
		New: func(int32) *share.Table { return s.replaceTable(share.NewTable(o.Memory)) },
		Loaded: func(*share.Table, time.Time) coordinator.Result {
			pause.Signal(s.sweepDue)
			return coordinator.Result{}
		},
		Listener: coordinator.Listener{
			Loaded: func(e coordinator.Loaded) { o.Failures.Succeed(loading(e.Partition)) },
			Unread: func(e coordinator.Failed) { o.Failures.Fail(loading(e.Partition), e.Err, time.Now()) },
		},
		// A window must learn the outcome of each write, however long the disk takes.
		CommitTimeout: 365 * 24 * time.Hour,
		MaxQueued:     maxQueued, Logger: o.Logger.With("topic", registry.ShareStateTopic),
	})
	count := metric.Counters(o.Metrics, "share_records_total", "Records that this daemon has delivered to share groups, and how their deliveries have ended.", "outcome").WithLabelValues
	s.delivered, s.accepted, s.released, s.rejected, s.exhausted = count("delivered"), count("accepted"), count("released"), count("rejected"), count("exhausted")
	metric.GaugeFunc(o.Metrics, "share_sessions", "Open share sessions.", s.sessions.len)
	metric.GaugeFunc(o.Metrics, "share_partitions", "Share-partitions that members have used since this daemon started.", func() int {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.windows)
	})
	return s
}

func (s *Service) replaceTable(t *share.Table) *share.Table {
	if old := s.table.Swap(t); old != nil {
		old.Close()
	}
	return t
}

// Close ends all work. Records that are still acquired are available after the next start.
func (s *Service) Close() {
	s.mu.Lock()
	s.closed = true
	s.dropWindows(func(share.Key) bool { return true })
	s.mu.Unlock()
	s.runtime.Close()
	s.work.Wait()
	s.peers.Close()
}

func (s *Service) warn(message, group string, args ...any) {
	if s.warnings.Allow() {
		s.opts.Logger.Warn(message, append([]any{"group", fmt.Sprintf("%.256s", group)}, args...)...)
	}
}

// A tableOp may run more than once; see coordinator.Runtime.Submit.
type tableOp func(t *share.Table, now time.Time) ([]coordinator.Record, error)

// A pending operation returns when its records, and all that it has read, are durable.
type pending func(context.Context) error

func ended(err error) pending { return func(context.Context) error { return err } }

// submit queues an operation on the table of a partition of the state topic.
func (s *Service) submit(number int32, op tableOp) pending {
	var refusal error
	call := s.runtime.Submit(number, func(t *share.Table, now time.Time) (r coordinator.Result) {
		r.Records, refusal = op(t, now)
		r.Barrier = true
		return r
	})
	return func(ctx context.Context) error {
		if err := call.Wait(ctx); err != nil {
			return err
		}
		return refusal
	}
}

// topic returns the topic with an id.
func (s *Service) topic(id uuid.UUID) (api.Topic, bool) {
	return s.opts.Cluster.Snapshot().Topics.ByID(id)
}

// logOf returns the log of a partition that this daemon leads.
func (s *Service) logOf(p share.Partition) (partition.Partition, error) {
	topic, _ := s.topic(p.Topic)
	log, err := s.opts.Cluster.Partition(topic.Name, p.Number)
	if _, exists := s.topic(p.Topic); !exists { // if it was deleted just now, the log may be its successor's
		return nil, kerr.UnknownTopicOrPartition
	}
	return log, err
}
