package leaders

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/catalog"
	"github.com/muster-io/muster/broker/internal/coord/etcdlog"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/registry"
)

const (
	// handoverWait is how long requests wait for a partition that changes its leader or store.
	handoverWait = time.Second
	handoverPoll = 2 * time.Millisecond
)

// Coordinator serves the partitions that a daemon leads, in either store.
type Coordinator interface {
	// Lead sets the partitions to serve. It returns when all others are released.
	Lead(map[int32]partition.Partition)
	// Loading reports whether a partition is still being read.
	Loading(partition int32) bool
}

// Session is the daemon's presence in the registry; see package registration.
type Session interface {
	CheckSession() error
	Lease() registry.LeaseID
}

// Options configure Leaders. All fields but Died and Unfit are required.
type Options struct {
	BrokerID       int32
	Topic          string
	SessionTimeout time.Duration
	CommitTimeout  time.Duration

	Store       registry.Store
	Root        registry.Root
	Session     Session
	Coordinator Coordinator
	Dial        func(ctx context.Context, network, address string) (net.Conn, error)
	// Died is called when another daemon is known to be dead.
	Died func(context.Context)
	// Unfit reports whether this daemon cannot coordinate groups now, while another one can. It then
	// leads no partition in etcd. It must not block.
	Unfit func() bool
	// Import replaces a partition's log on disk; see logs.Manager.
	Import func(topic string, partition int32, id uuid.UUID, batches []byte) (discard func() error, err error)
	// Piggyback, if not nil, adds other writes to those of the partitions.
	Piggyback etcdlog.Piggyback

	Metrics prometheus.Registerer
	Logger  *slog.Logger
	// Failures, if set, gets the work that keeps failing.
	Failures *retrylog.Tracker
}

// Leaders stands between the catalog and the coordinator. It passes on the logs on disk, and
// adds the partitions in etcd that this daemon leads. It is safe for concurrent use.
type Leaders struct {
	opts          Options
	started       time.Time
	writer        *etcdlog.Writer
	events, moves *prometheus.CounterVec
	takeLimit     pause.Limit

	wakeLeads, wakeMoves chan struct{}
	work                 sync.WaitGroup // of Run
	opening              chan struct{}  // holds a token for each partition that is being listed

	leave chan chan struct{} // asks the lead loop to leave, and to close the channel then

	// These belong to the lead loop.
	probes map[catalog.Daemon]context.CancelFunc
	warned time.Time

	handMu sync.Mutex // serializes calls of Coordinator.Lead

	mu            sync.RWMutex
	planner       *planner
	maxBatchBytes int
	disk          map[int32]partition.Partition
	leads         map[int32]*lead
	handed        map[int32]partition.Partition // as last given to the coordinator
	withheld      map[int32]bool                // from the coordinator, by a move
	handovers     map[int32]handover
	leaving       bool
}

// lead is a partition in etcd that was taken.
type lead struct {
	etcdlog.Lead
	cancel context.CancelFunc // ends its opening
	log    *etcdlog.Log       // nil until it is open
}

// handover is a change of a partition's leader or store, which requests wait for.
type handover struct {
	until    time.Time
	draining bool // the coordinator still has the partition, but gets no new requests
}

// New returns Leaders that lead nothing in etcd until Run.
func New(o Options) *Leaders {
	o.Failures = cmp.Or(o.Failures, retrylog.NewTracker(o.Logger))
	l := &Leaders{opts: o, started: time.Now(), planner: newPlanner(o.BrokerID),
		leads: map[int32]*lead{}, withheld: map[int32]bool{}, handovers: map[int32]handover{},
		probes: map[catalog.Daemon]context.CancelFunc{}, wakeLeads: make(chan struct{}, 1), wakeMoves: make(chan struct{}, 1),
		opening: make(chan struct{}, maxOpening), leave: make(chan chan struct{}),
		events: metric.CountersBy(o.Metrics, "coordinator_leads_total", "Leaderships of partitions in etcd that began or ended at this daemon.",
			"event", "taken", "given_up", "lost"),
		moves: metric.CountersBy(o.Metrics, "coordinator_moves_total", "Partitions that this daemon has moved, by their new store.",
			"store", registry.StoreEtcd, registry.StoreDisk),
	}
	l.planner.mayBeUnfit = o.Unfit != nil
	l.writer = etcdlog.NewWriter(etcdlog.Options{Store: o.Store, Patience: o.CommitTimeout, Deposed: func() { pause.Signal(l.wakeLeads) },
		Piggyback: o.Piggyback, Metrics: o.Metrics, Logger: o.Logger})
	metric.GaugeFunc(o.Metrics, "coordinator_partitions_in_etcd", "Partitions in etcd that this daemon leads.", func() int {
		l.mu.RLock()
		defer l.mu.RUnlock()
		return len(l.leads)
	})
	return l
}

// Run takes, gives up and moves partitions until ctx ends. direct, if not nil, is a faster way
// to the same registry.
func (l *Leaders) Run(ctx context.Context, direct registry.Store) {
	l.work.Go(func() { l.writer.Run(ctx, direct) })
	l.work.Go(func() { l.moveLoop(ctx) })
	l.leadLoop(ctx)
	l.work.Wait()
}

// Follow takes in the topic as clients see it, the open logs of its partitions on this disk, and
// its max.message.bytes. When it returns, all other logs on disk may be closed.
func (l *Leaders) Follow(view catalog.Coordination, disk map[int32]partition.Partition, maxBatchBytes int) {
	l.mu.Lock()
	l.planner.follow(view, time.Now())
	l.disk, l.maxBatchBytes = disk, maxBatchBytes
	for _, ld := range l.leads {
		if ld.log != nil {
			ld.log.SetMaxBatchBytes(maxBatchBytes)
		}
	}
	l.mu.Unlock()
	l.hand()
	pause.Signal(l.wakeLeads)
	pause.Signal(l.wakeMoves)
}

// hand gives the coordinator the partitions that it is to serve now.
func (l *Leaders) hand() {
	l.handMu.Lock()
	defer l.handMu.Unlock()
	want := map[int32]partition.Partition{}
	l.mu.RLock()
	for p, ld := range l.leads {
		if ld.log != nil {
			want[p] = ld.log
		}
	}
	maps.Copy(want, l.disk)
	maps.DeleteFunc(want, func(p int32, _ partition.Partition) bool { return l.withheld[p] })
	l.mu.RUnlock()
	l.opts.Coordinator.Lead(want)
	l.mu.Lock()
	l.handed = want
	l.mu.Unlock()
}

// Partition returns a partition in etcd that this daemon leads, for clients to read.
func (l *Leaders) Partition(topic string, number int32) (partition.Partition, bool) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if ld := l.leads[number]; topic == l.opts.Topic && ld != nil && ld.log != nil && !ld.log.Closed() {
		return ld.log, true
	}
	return nil, false
}

// Daemons returns the number of live daemons.
func (l *Leaders) Daemons() int {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return len(l.planner.view.Daemons)
}

// Taken reports whether this daemon has taken a partition in etcd, or is moving it.
func (l *Leaders) Taken(partition int32) bool {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.leads[partition] != nil || l.withheld[partition]
}

// TakenOver implements host.Leaders.
func (l *Leaders) TakenOver(partition int32) time.Time {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return cmp.Or(l.planner.takenOver[partition], l.started)
}

// Leaderless reports whether a partition in etcd waits for a new leader.
func (l *Leaders) Leaderless(partition int32) bool {
	l.mu.RLock()
	defer l.mu.RUnlock()
	s, _ := l.planner.view.State(partition)
	return l.planner.leaderless(s, time.Now())
}

// Await waits while this daemon takes, gives up or moves a partition, for up to handoverWait
// since that began. Clients back off for much longer after an error than a handover takes.
// It reports whether there has been a handover lately.
func (l *Leaders) Await(ctx context.Context, partition int32) bool {
	l.mu.RLock()
	_, lately := l.handovers[partition]
	l.mu.RUnlock()
	for lately && l.changing(partition) && pause.Sleep(ctx, handoverPoll) {
	}
	return lately
}

func (l *Leaders) changing(p int32) bool {
	l.mu.RLock()
	defer l.mu.RUnlock()
	h, ok := l.handovers[p]
	if !ok || !time.Now().Before(h.until) {
		return false
	}
	s, _ := l.planner.view.State(p)
	if s.Leader != l.opts.BrokerID {
		return l.planner.leaderless(s, time.Now())
	}
	return h.draining || l.handed[p] == nil || l.opts.Coordinator.Loading(p)
}

// beginHandover makes requests wait. The caller holds l.mu.
func (l *Leaders) beginHandover(p int32, draining bool) {
	l.handovers[p] = handover{time.Now().Add(handoverWait), draining}
}

// Trouble returns why records cannot be written to etcd, or nil.
func (l *Leaders) Trouble() error { return l.writer.Trouble() }
