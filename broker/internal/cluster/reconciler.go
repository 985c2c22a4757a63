// Package cluster makes a daemon follow the brokers and topics in the registry. Events
// update the catalog, a planner turns each change into named steps, and the Reconciler
// executes them. Requests read the result from State.
package cluster

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/catalog"
	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/registry"
)

// silenceWarnInterval is the least time between warnings about a silent registry.
const silenceWarnInterval = time.Minute

// Coordinator keeps the state of groups in the partitions of an internal topic.
type Coordinator interface {
	// Topic returns the name of that topic.
	Topic() string
	// BlockCommits refuses commits for a topic until PurgeCommits has done its work.
	BlockCommits(topic string)
	// PurgeCommits starts removing the offsets of a deleted topic.
	PurgeCommits(topic string, id uuid.UUID)
}

// Leaders hands the coordinator its partitions; see package leaders.
type Leaders interface {
	// Follow passes on the coordinator's topic, its open logs and its max.message.bytes. It
	// returns when all other logs are released.
	Follow(view catalog.Coordination, disk map[int32]partition.Partition, maxBatchBytes int)
}

// Shares keeps the state of share groups in this daemon's partition of another internal topic.
type Shares interface {
	// Follow passes on the open logs of that topic. It returns when all others are released.
	Follow(logs map[int32]partition.Partition)
	// PurgeTopic starts removing the state of a deleted topic.
	PurgeTopic(id uuid.UUID)
}

// Registration is the daemon's presence in the registry; see package registration.
type Registration interface {
	CheckSession() error
	SetCount(topic string, partitions int32, created int64)
}

// Options configure a Reconciler. All fields but TopicDefaults, Shares and Failures are required.
type Options struct {
	TopicDefaults map[string]string
	Store         registry.Store
	Root          registry.Root
	Coordinator   Coordinator
	Leaders       Leaders
	Shares        Shares
	Registration  Registration
	Pulse         *monitor.Pulse // beats while Run makes progress
	Logger        *slog.Logger
	// Failures, if set, gets the work that keeps failing.
	Failures *retrylog.Tracker
}

// Reconciler applies the registry's changes to a State and its logs. Give Enqueue to a
// registry.View of catalog.Prefixes, then call Load, then Run.
type Reconciler struct {
	opts     Options
	state    *State
	logs     *logs.Manager
	planner  planner
	janitor  *janitor
	reported map[string]bool // errors that were logged

	applied        int64 // the revision of the registry that the catalog shows
	openedRevision int64 // of the daemon's openedLogs, or 0

	queued   chan struct{} // wakes Run
	mu       sync.Mutex
	queue    []registry.Event
	enqueued int64 // the revision that the queue leads to
}

// NewReconciler returns the only writer of a State.
func NewReconciler(s *State, o Options) *Reconciler {
	o.Failures = cmp.Or(o.Failures, retrylog.NewTracker(o.Logger))
	return &Reconciler{opts: o, state: s, logs: s.logs, janitor: newJanitor(o), reported: map[string]bool{}, queued: make(chan struct{}, 1),
		planner: planner{brokerID: s.brokerID, topicDefaults: o.TopicDefaults, catalog: catalog.New(o.Root), logs: s.logs}}
}

// ServeKafka shows the topics of Kafka that serves selects, in place of topics with a log. Call it
// before Load.
func (r *Reconciler) ServeKafka(serves func(topic string) bool) { r.planner.catalog.ServeKafka(serves) }

// Enqueue accepts the events of a registry.View without blocking.
func (r *Reconciler) Enqueue(now registry.Snapshot, events []registry.Event) {
	r.mu.Lock()
	r.queue = append(r.queue, events...)
	r.enqueued = now.Revision
	r.mu.Unlock()
	pause.Signal(r.queued)
}

func (r *Reconciler) dequeue() []registry.Event {
	r.mu.Lock()
	defer r.mu.Unlock()
	events := r.queue
	r.queue = nil
	r.applied = r.enqueued
	return events
}

// Load applies the view's initial events and opens all logs of this node.
func (r *Reconciler) Load(ctx context.Context, clusterID string) error {
	record, restored, err := r.readOpened(ctx)
	if err != nil {
		return err
	}
	events := r.dequeue()
	ch := r.planner.catalog.Apply(events)
	if err := r.logs.SetAsideStrays(r.planner.catalog.Stray, logs.Known{From: restored, To: record.Revision}); err != nil {
		return err
	}
	// The start goes on without the new record, because no new log is served before a later write has succeeded.
	if err := r.logs.RecordOpened(ctx, r.writeOpened, r.expectLogs(events, record)); err != nil {
		r.opts.Logger.Warn("a log that is missing at the next start may be taken for lost", "error", err)
	}
	initial := r.state.Snapshot()
	initial.ClusterID = clusterID
	r.execute(ctx, r.planner.plan(initial, ch))
	for r.logs.Backlog() > 0 {
		if ctx.Err() != nil {
			return fmt.Errorf("open logs, %d to come: %w", r.logs.Backlog(), context.Cause(ctx))
		}
		r.execute(ctx, planBacklog())
	}
	r.opts.Pulse.Beat()
	return nil
}

// Run follows the registry until ctx ends. silent is the view's Trouble channel.
func (r *Reconciler) Run(ctx context.Context, silent <-chan struct{}) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { r.janitor.loop(ctx) })
	wg.Go(func() { r.publishEpochs(ctx) })
	var warned time.Time
	for {
		r.opts.Pulse.Beat()
		r.execute(ctx, planReopen(r.logs.Retry(time.Now())))
		if r.logs.Backlog() > 0 {
			r.execute(ctx, planBacklog())
			r.state.notify(0)
			pause.Signal(r.queued) // look for events, then continue
		}
		wait := monitor.BeatInterval
		if due, ok := r.logs.NextRetry(); ok {
			wait = min(wait, time.Until(due))
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
		case <-r.logs.DiskError():
		case <-r.queued:
			r.apply(ctx, r.dequeue())
		case <-silent:
			if time.Since(warned) > silenceWarnInterval {
				warned = time.Now()
				r.opts.Logger.Warn("registry does not answer; topics and brokers may be out of date")
			}
		}
	}
}

func (r *Reconciler) apply(ctx context.Context, events []registry.Event) {
	if len(events) > 0 {
		r.execute(ctx, r.planner.plan(r.state.Snapshot(), r.planner.catalog.Apply(events)))
		r.state.notify(events[len(events)-1].ModRevision)
	}
}

func (r *Reconciler) execute(ctx context.Context, steps []step) {
	for _, s := range steps {
		switch s := s.(type) {
		case reportInvalid:
			if text := s.err.Error(); !r.reported[text] {
				r.reported[text] = true
				r.opts.Logger.Warn("record skipped", "error", s.err)
			}
		case blockCommits:
			r.opts.Coordinator.BlockCommits(s.topic)
		case reconfigureLogs:
			r.execute(ctx, planReopen(r.logs.Reconfigure(s)))
		case publish:
			r.state.publish(s)
		case syncCoordinator:
			r.syncCoordinator(s.except)
		case retireLogs:
			r.logs.Retire(s)
		case enqueueLogs:
			r.logs.Enqueue(s...)
		case openBatch:
			r.logs.OpenBatch(ctx, r.writeOpened)
		case reopenLogs:
			r.logs.Reopen(s)
		case purgeCommits:
			r.opts.Coordinator.PurgeCommits(s.topic, s.id)
			if r.opts.Shares != nil {
				r.opts.Shares.PurgeTopic(s.id)
			}
		case setCount:
			r.opts.Registration.SetCount(s.topic, s.partitions, s.created)
		case scheduleAdoption:
			for i := 0; s.former == "" && i < len(s.logs); i++ {
				s.former = r.logs.StoredTopicID(s.logs[i])
			}
			r.janitor.scheduleAdoption(s)
		case scheduleDeletion:
			r.janitor.scheduleDeletion(s)
		default:
			panic(fmt.Sprintf("cluster: unknown step %T", s))
		}
	}
}

func (r *Reconciler) syncCoordinator(except []logs.Entry) {
	name, known := r.opts.Coordinator.Topic(), r.planner.catalog
	settings, _ := logs.ParseSettings(registry.TopicConfigs{Topic: name, Own: known.Config(name), Broker: r.opts.TopicDefaults}) // the planner reports errors
	r.opts.Leaders.Follow(known.Coordination(name), r.openLogs(name, except), settings.MaxBatchBytes())
	if r.opts.Shares != nil {
		r.opts.Shares.Follow(r.openLogs(registry.ShareStateTopic, except))
	}
}

// openLogs returns the open logs of a published topic, by partition.
func (r *Reconciler) openLogs(name string, except []logs.Entry) map[int32]partition.Partition {
	open := map[int32]partition.Partition{}
	topic, _ := r.state.Snapshot().Topics.Get(name)
	for _, id := range ledBy(topic, r.state.brokerID) {
		if e := r.logs.Get(id); e != nil && e.Log != nil {
			open[id.Number] = e.Log
		}
	}
	for _, e := range except {
		if e.Topic == name {
			delete(open, e.Number)
		}
	}
	return open
}
