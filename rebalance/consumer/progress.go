package consumer

import (
	"sync"
	"sync/atomic"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/internal/rawfetch"
)

// progress tracks a delivery: the next record to deliver, the records that the application
// has, and the offset up to which it has finished all records.
type progress struct {
	// next is the offset before which all records are finished, and so the offset to commit.
	// It is None until the start is known. Writers hold mu.
	next atomic.Int64

	mu             sync.Mutex
	position       int64   // the offset of the next record to deliver
	passed         int64   // end of the last delivered batch
	skipped        int64   // how far next has moved since the last finished record or seek
	oldest, newest *ticket // ends of the list of unfinished tickets since the last seek, by offset
	inHand         int     // tickets that have not ended, including those from before a seek
	bytes          int     // their size
	seeks          uint64
	floor          uint64 // batches from a fetcher.add with a lower number are skipped
	dropped        uint64 // floor when a pause last dropped the fetched batches
	paused         bool   // by the application
	held           bool   // paused by a reset request
	failed         bool   // paused for good, so that no later record follows one that has failed
	unbounded      bool   // the application has sought the position, which may be beyond the end of the log
	epochs         epochs
	lastReset      appliedReset
	retrying       *retrying     // nil unless a record is to be tried again
	changed        chan struct{} // closed when a record is finished or the pause ends; nil if nobody waits
}

func (p *progress) init() { p.next.Store(offsets.None) }

// moveTo sets the position; mu must be held. Finishing a record that was delivered earlier no
// longer advances next.
func (p *progress) moveTo(offset int64) { p.moveAfter(offset, noEpoch) }

// moveAfter is moveTo for a caller that knows the epoch of the record before offset.
func (p *progress) moveAfter(offset int64, epoch int32) {
	for p.oldest != nil {
		p.unlink(p.oldest)
	}
	p.position = offset
	p.seeks++
	p.unbounded = false
	p.epochs = epochs{{offset - 1, epoch}}
	p.next.Store(offset)
	p.passed, p.skipped = offset, 0
	p.endRetries()
	p.signal()
}

// superseded reports whether the partition has been fetched anew since that fetch began.
func (p *progress) superseded(fetch uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return fetch < p.floor
}

// beginBatch returns the position, and false if the partition has been fetched anew since that fetch began.
func (p *progress) beginBatch(fetch uint64, b rawfetch.Batch) (position int64, wanted bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if fetch < p.floor {
		return 0, false
	}
	if b.Next() > p.position {
		// A gap of compaction counts as part of the batch behind it. The epoch before the gap may end inside it,
		// and the broker would then call the batch's first offset lost.
		p.epochs.note(min(b.First(), p.position), b.Epoch())
	}
	p.unbounded = false
	return p.position, true
}

// passBatch notes that the batch before next is delivered. The offset to commit moves past
// markers and aborted records too, once all earlier records are finished.
func (p *progress) passBatch(fetch uint64, next int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if fetch < p.floor {
		return
	}
	p.passed, p.position = next, max(p.position, next)
	if p.oldest == nil {
		p.skipped += p.position - p.next.Swap(p.position)
		p.noteRecovery()
	}
}

// nextSince returns next with its epoch, and whether it has passed only offsets without a record since it was at was.
func (p *progress) nextSince(was int64) (next int64, _ offsets.Epoch, idle bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	next = p.next.Load()
	return next, offsets.EpochOf(p.epochs.before(next)), next-p.skipped <= was && was <= next
}

// reached reports whether all records before end are finished.
func (p *progress) reached(end int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.held && p.passed >= end && (p.oldest == nil || p.oldest.offset >= end)
}

// ticket tracks one record, or one batch of NewBatch, from just before its delivery until it is
// finished. o.mu guards the fields that change.
type ticket struct {
	o            *delivery
	older, newer *ticket
	offset, last int64 // of its first and last record
	bytes        int
	seeks        uint64
	records      int32
	listed       bool // in the list of unfinished tickets
	dropped      bool // its records are delivered again, because it or an older ticket has failed
	ended        bool
	held         bool // the handler has called Hold; only the handler and then the worker use it
}

// batch returns the records of a ticket that has several; o.mu must be held.
func (t *ticket) batch() keys.Batch {
	if t.records < 2 {
		return keys.Batch{}
	}
	return keys.Batch{First: t.offset, Last: t.last, Records: int(t.records), ReadUncommitted: t.o.d.c.cfg.Isolation == ReadUncommitted}
}

// failure returns the application's error for the ticket's records.
func (t *ticket) failure(err error) *HandlerError {
	t.o.mu.Lock()
	defer t.o.mu.Unlock()
	return &HandlerError{Partition: t.o.Partition, Offset: t.offset, Err: err, batch: t.batch()}
}

// batchAt returns the unfinished batch that begins at offset, or the zero Batch; mu must be held. A call is about the
// newest ticket, and a wait for held records about the oldest.
func (p *progress) batchAt(offset int64) keys.Batch {
	for _, t := range []*ticket{p.newest, p.oldest} {
		if t != nil && t.offset == offset {
			return t.batch()
		}
	}
	return keys.Batch{}
}

type verdict int

const (
	handOver verdict = iota
	skip             // the record was fetched before a seek or a restart of the fetch
	wait             // the partition is paused, or the application holds too much
	stop             // the worker must end
)

// begin fills in t for a record that is being delivered, or returns the reason why it must not be.
func (o *delivery) begin(t *ticket, offset int64, bytes, limit int, fetch uint64) verdict {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case fetch < o.floor || offset < o.position:
		return skip
	case o.full(limit):
		return wait
	}
	o.issue(t, offset)
	o.numberCall(calleeHandler, offset, keys.Batch{})
	t.last, t.records, t.bytes = offset, 1, bytes
	o.position = offset + 1
	o.bytes += bytes
	return handOver
}

// issue appends a new ticket to the unfinished ones; mu must be held.
func (o *delivery) issue(t *ticket, offset int64) {
	t.o, t.offset, t.seeks = o, offset, o.seeks
	t.listed = true
	if o.newest == nil {
		o.oldest = t
	} else {
		t.older, o.newest.newer = o.newest, t
	}
	o.newest = t
	o.inHand++
}

// unlink removes t from the unfinished tickets; mu must be held.
func (p *progress) unlink(t *ticket) {
	if t.older == nil {
		p.oldest = t.newer
	} else {
		t.older.newer = t.newer
	}
	if t.newer == nil {
		p.newest = t.older
	} else {
		t.newer.older = t.older
	}
	t.older, t.newer = nil, nil
	t.listed = false
}

func (p *progress) full(limit int) bool { return p.paused || p.held || p.failed || p.exceeds(limit) }

// exceeds reports whether the application holds too much; mu must be held. One record is never too much, because an
// application may need the next record to finish it.
func (p *progress) exceeds(limit int) bool {
	single := p.inHand == 1 && p.oldest != nil && p.oldest.records == 1
	return p.bytes > limit && !single
}

// holdsMore reports whether the application's records take more than limit bytes.
func (p *progress) holdsMore(limit int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.exceeds(limit)
}

// end records that the application no longer has the record. Only the first call counts,
// because a handler may both hold a record and return an error. The offset advances only over
// records that are finished without a gap.
func (t *ticket) end(finished bool) {
	o := t.o
	o.mu.Lock()
	defer o.mu.Unlock()
	if t.ended {
		return
	}
	t.ended = true
	o.inHand--
	if t.seeks < o.lastReset.seeks {
		o.lastReset.inHand--
	}
	o.bytes -= t.bytes
	if finished && o.consumed != nil {
		o.consumed.Add(float64(t.records))
	}
	if finished && t.listed {
		o.finish(t)
	}
	o.signal()
}

// stands reports whether the record may still be delivered: there was no seek and no failure, and
// there is no pause.
func (t *ticket) stands() bool {
	t.o.mu.Lock()
	defer t.o.mu.Unlock()
	return t.seeks == t.o.seeks && !t.dropped && !t.o.paused && !t.o.held && !t.o.failed
}

// putBack makes the ticket's first record the next one to deliver, unless there was a seek. It
// must be the newest ticket. With refetch, the worker no longer has the records.
func (t *ticket) putBack(refetch bool) {
	t.end(false)
	o := t.o
	o.mu.Lock()
	defer o.mu.Unlock()
	if !t.listed { // there was a seek, or the application's Commit has finished it
		return
	}
	o.unlink(t)
	o.position = t.offset
	if refetch {
		o.passed = min(o.passed, t.offset)
		o.fetchOn()
	}
}

// finish marks a listed ticket as finished; mu must be held.
func (p *progress) finish(t *ticket) {
	if t == p.oldest {
		p.skipped = 0
	}
	p.unlink(t)
	if p.oldest != nil {
		p.next.Store(p.oldest.offset)
	} else {
		p.next.Store(p.position)
	}
	p.noteRecovery()
}

// finishBelow marks the delivered records before offset as finished.
func (p *progress) finishBelow(offset int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.oldest != nil && p.oldest.last < offset {
		p.finish(p.oldest)
	}
}

// unfinished returns the offset of the first unfinished record, and whether the application has any.
func (p *progress) unfinished() (int64, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.oldest != nil {
		return p.oldest.offset, p.inHand > 0
	}
	return p.next.Load(), p.inHand > 0
}

func (p *progress) signal() {
	if p.changed != nil {
		close(p.changed)
		p.changed = nil
	}
}

// wait returns nil if waits returns false. Otherwise it returns a channel that is closed at
// the next change.
func (p *progress) wait(waits func() bool) <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !waits() {
		return nil
	}
	if p.changed == nil {
		p.changed = make(chan struct{})
	}
	return p.changed
}

// room returns nil if the next record may be delivered, and otherwise a channel to wait on.
func (p *progress) room(limit int) <-chan struct{} {
	return p.wait(func() bool { return p.full(limit) })
}

// busy returns nil if the application has no record, and otherwise a channel to wait on.
func (p *progress) busy() <-chan struct{} {
	return p.wait(func() bool { return p.inHand > 0 })
}

// hold starts or ends the pause for a reset request. The application cannot end this pause.
func (p *progress) hold(on bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.held != on {
		p.held = on
		p.signal()
	}
}

func (p *progress) isPaused() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.paused
}

func (p *progress) fail() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.failed = true
}

// An appliedReset is an operator's reset for which the partition has moved.
type appliedReset struct {
	offset int64
	seeks  uint64
	inHand int // tickets from before it
}

// noteReset follows the seek of a reset. The partition is held, so all tickets are older.
func (p *progress) noteReset(offset int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastReset = appliedReset{offset, p.seeks, p.inHand}
}

// precedesReset reports whether the application's commit of offset is for records from before the last reset.
func (p *progress) precedesReset(offset int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.lastReset
	readSince := r.offset <= offset && offset <= p.position
	return r.inHand > 0 && r.seeks == p.seeks && !readSince
}
