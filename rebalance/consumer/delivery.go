package consumer

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/internal/turns"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// delivery is the state of one partition while the consumer owns it.
type delivery struct {
	*membership.Ownership
	d      *driver
	outlet outlet

	starts chan startAt    // receives the start offset
	done   chan struct{}   // closed when the worker has ended
	former <-chan struct{} // closed when all earlier workers of the partition have ended
	// settled is closed when the search for the start offset has ended, for this delivery and
	// all earlier ones of the partition. earlier is the previous delivery's settled, or nil.
	settled chan struct{}
	earlier <-chan struct{}
	queue   *queue
	// kept is the record that a Stream's reader had when the partition was lost, or nil. Read it only after the worker's end.
	kept *offer
	// runPin is the pin of the records that singly delivers at present.
	runPin atomic.Pointer[pin]
	progress
	activity

	// The scheduler's lock guards what seat points to, and leaving.
	seat     *turns.Partition[*delivery]
	leaving  bool
	admitted chan struct{} // holds a token when the worker has what it has asked the scheduler for

	unreadable  atomic.Pointer[BatchError]   // set while the worker is stopped at it
	lastCommit  atomic.Pointer[error]        // nil until the last commit is due; then the result of its latest attempt
	losses      atomic.Int64                 // how often the broker has lost records
	mark        atomic.Pointer[keys.LostLog] // of the partition, or nil
	marksSeen   atomic.Int64                 // the revision up to which the delivery has followed the marks
	unmarked    atomic.Pointer[rewind]       // the last loss that the delivery has followed without its mark, or nil
	movedTo     atomic.Int64                 // the offset of a move that clearLostLogs has yet to look at, or None
	awaited     atomic.Int64                 // the end that WaitEnd has learned last, or None
	logEnd      atomic.Int64                 // for the lag; None while it is unknown
	listed      atomic.Pointer[logOffset]    // the last end that followEnds has got, or nil
	endFetched  atomic.Bool                  // a fetch has set logEnd since followEnds last looked
	consumed    prometheus.Counter           // nil without Config.Metrics
	lateError   sync.Once                    // logs the first error after the partition was lost
	startFailed bool                         // an attempt to find the start has failed
	warnedFull  time.Time                    // when the worker last warned of too many held records

	// The committer owns the next five fields. ordered is the value that next had at the
	// application's last Commit, or None if there was a later automatic commit or none at
	// all.
	committed      offsets.Position
	committedEpoch offsets.Epoch
	ordered        int64
	// carried is storage.switches at the last commit. sought is the revision of the last
	// reset request that moved the position.
	carried uint64
	sought  int64
	// bounds caches the log's first and last offsets, by ListOffsets timestamp. Only start
	// uses it.
	bounds map[int64]logOffset
	warnAt time.Time // when start next warns of a pending offset
}

func newDelivery(d *driver, own *membership.Ownership, former <-chan struct{}) *delivery {
	o := &delivery{Ownership: own, d: d, starts: make(chan startAt, 1), settled: make(chan struct{}), done: make(chan struct{}), former: former,
		committed: offsets.Position{Offset: offsets.None}, ordered: offsets.None, bounds: map[int64]logOffset{}}
	o.admitted = make(chan struct{}, 1)
	o.queue = newQueue(o)
	o.progress.init()
	o.movedTo.Store(offsets.None)
	o.awaited.Store(offsets.None)
	o.logEnd.Store(offsets.None)
	if c := d.counters.Load(); c != nil {
		o.consumed = c.records.WithLabelValues(own.Partition.Topic)
	}
	return o
}

// An outlet passes a partition's records to the application, singly or in batches. Only the
// worker calls it, and must end if a method returns false.
type outlet interface {
	// deliverRun takes some of the next records.
	deliverRun(records *opened) bool
	// closeBatch follows the last run of an opened batch, which takes that much memory.
	closeBatch(bytes int64) bool
	// due fires when it is time to flush.
	due() <-chan time.Time
	// flush delivers the records that the outlet has kept back.
	flush() bool
}

// singly is the outlet for a Handler or a Stream. It keeps nothing back.
type singly struct{ o *delivery }

func (singly) closeBatch(int64) bool { return true }
func (singly) due() <-chan time.Time { return nil }
func (singly) flush() bool           { return true }

// workOn delivers records until the partition is revoked or lost. It then waits until the
// application has finished the records that it holds.
func (d *driver) workOn(o *delivery) {
	d.callAges.Store(o, new(callAge))
	defer d.callAges.Delete(o)
	d.deliverAll(o)
	over := o.Context().Done()
	for {
		busy := o.busy()
		if busy == nil {
			break
		}
		offset, _ := o.unfinished()
		o.beginCall(calleeHeld, offset)
		select {
		case <-busy:
		case <-over:
			over = nil
			close(o.done) // the partition is lost, so only the next worker still has to wait
		}
	}
	if over != nil {
		close(o.done)
	}
}

// deliverAll delivers records until the partition is revoked or lost.
func (d *driver) deliverAll(o *delivery) {
	// A handler may still be working on a record from an earlier, lost ownership. Wait for
	// it, but let the partition be revoked meanwhile.
	select {
	case <-o.former:
	case <-o.Revoked():
		return
	case <-o.Context().Done():
		return
	}
	var at startAt
	select {
	case at = <-o.starts:
	case <-o.Revoked():
		return
	case <-o.Context().Done():
		return
	}
	if !o.Alive() {
		return
	}
	o.committed, o.committedEpoch = at.committed, at.committedEpoch // before next is set: the committer looks at next first
	o.mu.Lock()
	o.moveAfter(at.from, at.after.Number())
	o.noteMove(at.coveredFrom(), at.outside)
	d.fetch.addInEpoch(o, at.from, at.epoch)
	o.mu.Unlock()
	if at.outside && !d.replaceCommit(o, nil, at.from) {
		return
	}
	d.resets.begun(o)
	d.followMark(o) // one may have appeared since the start has read them
	d.log.Info("partition assigned", "topic", o.Partition.Topic, "partition", o.Partition.Name(), "stream", o.Stream, "offset", at.from, "token", o.Token)
	if !o.callAssigned(at.from) {
		return
	}
	d.deliverQueued(o)
	o.outlet.flush()
	o.callFlush()
}

// deliverQueued delivers what the fetcher brings, until the worker must end.
func (d *driver) deliverQueued(o *delivery) {
	o.setBlocked(false)
	defer o.setBlocked(true)
	for {
		select {
		case <-o.queue.ready:
		case <-o.outlet.due():
			if !o.outlet.flush() {
				return
			}
		case <-o.Revoked():
			return
		case <-o.Context().Done():
			return
		}
		for {
			b, ok := o.queue.pop()
			if !ok {
				break
			}
			if b.reset {
				if !o.outlet.flush() {
					return
				}
				o.restart(b)
				continue
			}
			goesOn := d.deliverFetched(o, b)
			o.queue.endFetch()
			if !goesOn {
				return
			}
			if b.last {
				o.endExcerpt(b.number)
			}
		}
	}
}

// A run lasts for up to runRecords records or runTime. Passing the handler on after each record would cost
// more than the delivery.
const (
	runRecords = 64
	runTime    = 5 * time.Millisecond
)

// deliverRun delivers the next records while it has the stream's handler.
func (s singly) deliverRun(records *opened) (goesOn bool) {
	o, d := s.o, s.o.d
	var delivered int
	var took time.Duration
	defer func() {
		o.endCall()
		records.keep, records.cut = o.endRun(delivered, took)
	}()
	if records.copies, goesOn = o.beginRun(); !goesOn {
		return false
	}
	o.runPin.Store(records.beginRun(&d.turns.pinned)) // only now, because the stream's earlier runs may have spent the budget
	o.calling.Store(true)
	began := time.Now()
	for range runRecords {
		select {
		case <-o.Revoked():
			return false
		default:
		}
		t, size := records.newTicket(), records.Size()+recordOverhead
		v := o.begin(t, records.Offset, size, d.c.cfg.MaxBufferedBytes, records.fetch)
		if v == handOver {
			v = d.deliverOne(o, records, t)
		}
		if v == stop || v == wait {
			return v == wait
		}
		records.Advance()
		delivered += size
		if took = time.Since(began); !records.Valid || took >= runTime {
			break
		}
	}
	return true
}

// deliverOne returns handOver if it has delivered the record, wait if the record was put
// back, and stop if the worker must end.
func (d *driver) deliverOne(o *delivery, from *opened, t *ticket) verdict {
	rec := from.newRecord(o.Partition, t)
	// Check the ownership once more, right before the delivery. Alive reads the session's
	// clock, so a process that was suspended past its deadline delivers no buffered record.
	if !o.Alive() {
		t.end(false)
		return stop
	}
	err := d.handle(t, rec)
	switch {
	case err == nil && t.held: // the application will call done
	case errors.Is(err, errPutBack):
		t.putBack(false)
		return wait
	case !d.finished(t, err):
		return stop
	}
	return handOver
}

// handle passes the record to the handler or, without one, to its Stream. It does without
// callApplication, which would take a lock for each record.
func (d *driver) handle(t *ticket, r *Record) (err error) {
	o := t.o
	defer func() {
		if value := recover(); value != nil {
			err = d.c.panicked(value, calleeHandler.String(), o.Partition, t.offset, keys.Batch{})
		}
	}()
	if d.c.handler != nil {
		return d.c.handler(o.Context(), r)
	}
	return d.c.streams[d.streamOf(o.Ownership)].hand(o.Context(), t, r)
}

// finished records the application's result for a record. It returns false if the worker must
// end.
func (d *driver) finished(t *ticket, err error) bool {
	o := t.o
	switch {
	case err == nil:
		t.end(true)
		return true
	case errors.Is(err, errNotTaken), errors.Is(err, membership.ErrNotStarted):
		// Nobody took the record, and the partition is being released.
	case errors.Is(err, ErrStop):
		o.fail()
		d.stop()
	case !o.Alive():
		// Ignore the error: the record now belongs to another owner.
		o.lateError.Do(func() {
			d.log.Info("handler ended after its partition was lost", "topic", o.Partition.Topic, "partition", o.Partition.Name(), "offset", t.offset, "error", t.failure(err).cause())
		})
	case d.c.cfg.Retry:
		d.retryLater(t, t.failure(err))
		t.end(false)
		return true
	default:
		o.fail()
		d.fail(t.failure(err))
	}
	t.end(false)
	return false
}

// restart moves to the offset that the reset policy chose, unless the application has called
// Seek since.
func (o *delivery) restart(b queued) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if b.number >= o.floor {
		o.unmarked.Store(&rewind{was: o.position, to: b.offset})
		o.moveTo(b.offset)
		o.noteMove(startAt{from: b.offset, skipsNone: o.d.c.cfg.Reset != Largest}.coveredFrom(), true)
	}
}

// table holds the current deliveries.
type table struct {
	mu   sync.Mutex
	list map[registry.Partition]*delivery
}

func newTable() *table {
	return &table{list: map[registry.Partition]*delivery{}}
}

func (t *table) put(o *delivery) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.list[o.Partition] = o
}

func (t *table) get(p registry.Partition) *delivery {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.list[p]
}

// of returns the delivery of an ownership, or nil if it has ended.
func (t *table) of(own *membership.Ownership) *delivery {
	if o := t.get(own.Partition); o != nil && o.Ownership == own {
		return o
	}
	return nil
}

func (t *table) remove(o *delivery) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.list[o.Partition] == o {
		delete(t.list, o.Partition)
	}
}

func (t *table) size() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.list)
}

func (t *table) all() []*delivery {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := make([]*delivery, 0, len(t.list))
	for _, o := range t.list {
		list = append(list, o)
	}
	return list
}
