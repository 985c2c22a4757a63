package consumer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/internal/rawfetch"
	"github.com/muster-io/muster/rebalance/internal/retry"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// driver is the consumer's membership.Work: it turns ownerships into deliveries. The
// membership's loop calls its methods, and owns the fields unless a comment says otherwise.
type driver struct {
	c        *Consumer
	log      *slog.Logger
	failures *retrylog.Tracker  // of the starts
	warnings *logqueue.Warnings // those that come for each partition
	store    registry.Store
	storage  *storage // where offsets are kept
	resets   *resets

	ctx    context.Context // ends when the driver closes; all its goroutines use it
	cancel context.CancelFunc
	work   sync.WaitGroup
	stop   context.CancelFunc // makes the member leave the group
	// failure is the first error of a handler; it is set once, by whoever fails first.
	failure  atomic.Pointer[error]
	counters atomic.Pointer[counters] // nil without Config.Metrics
	failing  *retry.Board             // safe for concurrent use
	// callAges has a *callAge for each *delivery whose worker has not ended. Unlike the table, it keeps
	// those of lost partitions, whose handlers may still block a stream.
	callAges sync.Map

	view     atomic.Pointer[registry.Snapshot]      // the newest
	learning sync.Mutex                             // keeps learnRequests from applying an older view after a newer one
	marks    atomic.Pointer[[]registry.KV]          // of lost logs, sorted; nil before the first view
	tenure   atomic.Pointer[tenure]                 // the newest
	prepared atomic.Int64                           // the lease that Prepare has seen last
	table    *table                                 // safe for concurrent use
	topics   topicRecords                           // likewise
	fetch    *fetcher                               // likewise
	queued   startQueue                             // likewise
	commits  *committer                             // likewise
	turns    *scheduler                             // likewise
	opener   *rawfetch.Opener                       // likewise
	share    atomic.Pointer[share]                  // nil before the first rebalance
	shared   chan struct{}                          // holds a token when share has changed
	group    rebalance.Snapshot                     // the newest
	ignored  atomic.Int64                           // how many are owned and not read
	workers  map[registry.Partition]<-chan struct{} // closed when no worker of the partition is left
	starting map[registry.Partition]<-chan struct{} // closed when no start of the partition is under way
	reported map[string]bool                        // bad records that were complained about

	partsChecked bool // those of the filter
}

// streamID identifies one stream. The handler has at most one record of each stream.
type streamID struct {
	topic  string // empty where a filter chooses the topics, which share the streams
	stream int32
}

func (d *driver) streamOf(own *membership.Ownership) streamID {
	if d.c.filtered {
		return streamID{stream: own.Stream}
	}
	return streamID{own.Partition.Topic, own.Stream}
}

func newDriver(c *Consumer, stop context.CancelFunc) *driver {
	d := &driver{c: c, log: c.member.Logger(), store: c.cfg.Store,
		stop: stop, table: newTable(),
		workers: map[registry.Partition]<-chan struct{}{}, starting: map[registry.Partition]<-chan struct{}{}, reported: map[string]bool{}}
	d.topics.byName = map[string]*topicRecord{}
	d.shared = make(chan struct{}, 1)
	d.warnings = logqueue.NewWarnings(d.log)
	d.failures = retrylog.NewTracker(d.log)
	d.failing = retry.NewBoard()
	d.opener = rawfetch.NewOpener(c.cfg.MaxBatchBytes)
	d.view.Store(&registry.Snapshot{})
	d.ctx, d.cancel = context.WithCancel(context.Background())
	d.beginTenure()
	d.fetch = newFetcher(d)
	d.turns = newScheduler(c, d.fetch.wake)
	d.commits = newCommitter(d)
	d.storage, d.resets = newStorage(d), newResets(d)
	return d
}

// close ends whatever the driver started, and waits for it.
func (d *driver) close() {
	d.cancel()
	// The fetcher may be waiting for a suspended request of the client, and so would the client's Close.
	d.fetch.links.Resume()
	d.work.Wait()
	d.warnings.Flush()
	d.fetch.close()
	_ = d.storage.Close()
}

// fail makes the consumer leave the group in order, and Run return err.
func (d *driver) fail(err error) {
	d.failure.CompareAndSwap(nil, &err)
	d.stop()
}

var (
	_ membership.FallibleWork   = (*driver)(nil)
	_ membership.ReadingWork    = (*driver)(nil)
	_ membership.RetryingWork   = (*driver)(nil)
	_ membership.ParentWork     = (*driver)(nil)
	_ membership.OutlastingWork = (*driver)(nil)
)

// Tree implements membership.ParentWork.
func (d *driver) Tree() *deathwatch.Tree { return d.c.cfg.tree }

// StopLimit implements membership.ParentWork.
func (d *driver) StopLimit() time.Duration { return d.c.cfg.stopLimit }

// FollowWork implements membership.OutlastingWork.
func (d *driver) FollowWork(p registry.Partition) membership.Wait {
	o := d.table.get(p)
	if o == nil {
		return membership.NoWait
	}
	workers := membership.WaitFor(d.workers[p])
	return func(ctx context.Context) bool {
		return workers(ctx) && (o.kept == nil || membership.WaitFor(o.kept.finished)(ctx))
	}
}

// Failed implements membership.FallibleWork.
func (d *driver) Failed() bool { return d.failure.Load() != nil }

// Failure implements membership.FallibleWork.
func (d *driver) Failure() []history.Cause {
	if err := d.failure.Load(); err != nil {
		if e, ok := errors.AsType[*HandlerError](*err); ok {
			return history.OfFailure(e.Partition, e.Offset, errors.New(e.cause()))
		}
	}
	return nil
}

// Denial implements membership.ReadingWork.
func (d *driver) Denial(p registry.Partition) error {
	if _, err := d.LastCommit(p); isDenial(err) {
		return err
	}
	return nil
}

// LastCommit implements membership.ReadingWork.
func (d *driver) LastCommit(p registry.Partition) (due bool, _ error) {
	if o := d.table.get(p); o != nil {
		if err := o.lastCommit.Load(); err != nil {
			return true, *err
		}
	}
	return false, nil
}

// Unfinished implements membership.ReadingWork.
func (d *driver) Unfinished(p registry.Partition) (int64, bool) {
	if o := d.table.get(p); o != nil {
		return o.unfinished()
	}
	return 0, false
}

// Narrow implements membership.NarrowWork.
func (*driver) Narrow() {}

// Snapshot takes the group's requests, and tells the fetcher where the brokers are and what the topics are.
func (d *driver) Snapshot(s rebalance.Snapshot, view registry.Snapshot) {
	if d.c.filtered && !d.partsChecked {
		d.partsChecked = true
		d.work.Go(func() { d.warnOfUnmatchedParts(view) })
	}
	d.group = s
	d.view.Store(&view)
	d.learnRequests()
	d.fetch.seed(client.SeedsOf(d.parseBrokers(view.Under(membership.ViewBrokers))))
	d.fetch.topics(s.Incarnations)
	d.topics.keep(s.Incarnations)
}

// parseBrokers returns the broker records by id, and logs those that it cannot parse.
func (d *driver) parseBrokers(kvs []registry.KV) map[int32]registry.BrokerRecord {
	brokers := map[int32]registry.BrokerRecord{}
	for _, kv := range kvs {
		id, rec, err := d.c.cfg.Root.ParseBroker(kv)
		if err != nil {
			d.complain(err)
			continue
		}
		brokers[id] = rec
	}
	return brokers
}

// maxReported bounds what is remembered of bad records.
const maxReported = 1000

// complain logs a bad record once.
func (d *driver) complain(err error) {
	if text := err.Error(); !d.reported[text] && len(d.reported) < maxReported {
		d.reported[text] = true
		d.log.Warn("record skipped", "error", err)
	}
}

// Begin starts the deliveries.
func (d *driver) Begin(list []*membership.Ownership) {
	maps.DeleteFunc(d.starting, func(_ registry.Partition, sought <-chan struct{}) bool {
		select {
		case <-sought:
			return true
		default:
			return false
		}
	})
	maps.DeleteFunc(d.workers, func(_ registry.Partition, left <-chan struct{}) bool { // topics come and go
		select {
		case <-left:
			return true
		default:
			return false
		}
	})
	var starts []*delivery
	for _, own := range list {
		if ignore := d.c.cfg.Ignore; ignore != nil && ignore(own.Partition) {
			d.ignore(own)
			continue
		}
		if d.withoutLog(own) {
			continue
		}
		starts = append(starts, d.deliver(own))
	}
	d.startSoon(starts)
}

// withoutLog reports whether the partition's topic has no log, for which the brokers would be
// asked forever. That stops the consumer, unless a filter selected the topic.
func (d *driver) withoutLog(own *membership.Ownership) bool {
	switch {
	case !d.topic(own.Partition.Topic).NoLog:
		return false
	case d.c.filtered:
		d.ignore(own)
		d.warnings.Happened("partition is owned and not read: its topic has no log", "topic", own.Partition.Topic, "partition", own.Partition.Name())
	default:
		d.fail(fmt.Errorf("topic %s: %w", own.Partition.Topic, ErrNoLog))
	}
	return true
}

// ignore counts a partition that is owned and not read.
func (d *driver) ignore(own *membership.Ownership) {
	d.ignored.Add(1)
	context.AfterFunc(own.Context(), func() { d.ignored.Add(-1) })
}

func (d *driver) deliver(own *membership.Ownership) *delivery {
	former := d.workers[own.Partition]
	if former == nil {
		former = closedChannel()
	}
	o := newDelivery(d, own, former)
	o.earlier = d.starting[own.Partition]
	if b := d.c.batcher; b != nil {
		o.outlet = &gatherer{batcher: b, o: o}
		d.turns.add(o, o) // its partitions do not wait for each other
	} else {
		o.outlet = singly{o}
		d.turns.add(o, d.streamOf(own))
	}
	d.starting[own.Partition] = o.settled
	left := make(chan struct{})
	d.workers[own.Partition] = left
	d.table.put(o)
	d.work.Go(func() {
		defer close(left)
		d.workOn(o)
		d.turns.leave(o)
		<-former // it may outlast this one
	})
	return o
}

func closedChannel() <-chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}

// Drain waits until the handler is done with the record in hand, and commits what
// it finished.
func (d *driver) Drain(own *membership.Ownership) bool {
	o := d.table.of(own)
	if o == nil {
		return own.Alive() // there was nothing to deliver
	}
	select {
	case <-o.done:
	case <-own.Context().Done():
		return false
	}
	if d.c.cfg.ManualCommit {
		return own.Alive()
	}
	ctx, cancel := context.WithTimeout(own.Context(), retryLimit)
	defer cancel()
	_, _ = d.boundSeek(ctx, o) // after an error, the next owner repeats records
	return d.commits.last(o)
}

func (d *driver) Revoked(own *membership.Ownership) {
	o := d.table.of(own)
	if o == nil {
		return
	}
	d.end(o)
	d.log.Info("partition revoked", "topic", o.Partition.Topic, "partition", o.Partition.Name(), "offset", o.next.Load())
	if f := d.c.cfg.Listener.Revoked; f != nil {
		f(o.Partition, o.next.Load())
	}
}

func (d *driver) Lost(own *membership.Ownership, reason string) {
	o := d.table.of(own)
	if o == nil {
		return
	}
	d.end(o)
	left := d.workers[o.Partition]
	d.work.Go(func() { d.warnUntilFinished(o, left) })
	if f := d.c.cfg.Listener.Lost; f != nil {
		f(own.Partition, reason)
	}
}

// warnUntilFinished logs a record that the application keeps after its partition was lost. A
// handler that does so blocks the other partitions of its stream.
func (d *driver) warnUntilFinished(o *delivery, left <-chan struct{}) {
	for delay := membership.WarnAfter; ; delay = d.c.cfg.ComplaintPause {
		select {
		case <-left:
			return
		case <-time.After(delay):
		}
		offset, ok := o.unfinished()
		if !ok {
			return
		}
		d.warnings.Waiting("a record of a lost partition is still unfinished; the consumer waits for it",
			"topic", o.Partition.Topic, "partition", o.Partition.Name(), "offset", offset)
	}
}

func (d *driver) end(o *delivery) {
	d.table.remove(o)
	d.fetch.remove(o)
	o.queue.close()
	d.turns.leave(o)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.endRetries()
}

// Calls that fail are made again after a pause that doubles between these bounds.
const (
	minRetryPause = 100 * time.Millisecond
	maxRetryPause = 2 * time.Second
)

// callLimit bounds one call to the registry, so that a call that hangs is retried. It is long,
// because a repetition would only queue behind the first try, and the store itself ends the calls
// to a node that has failed. Safety does not depend on it, but on the session's deadline.
const callLimit = 15 * time.Second
