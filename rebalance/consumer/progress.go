package consumer

import (
	"sync"
	"sync/atomic"

	"github.com/muster-io/muster/offsets"
)

// progress tracks a delivery: the next record to deliver, the records that the application
// has, and the offset up to which it has finished all records.
type progress struct {
	// next is the offset before which all records are finished, and so the offset to commit.
	// It is None until the start is known. Writers hold mu.
	next atomic.Int64

	mu       sync.Mutex
	position int64     // the offset of the next record to deliver
	passed   int64     // end of the last delivered batch
	skipped  int64     // how far next has moved since the last finished record or seek
	open     []handout // delivered since the last seek, from the first unfinished one on; by offset
	inHand   int       // records that the application has, including those from before a seek
	bytes    int       // their size
	seeks    uint64
	floor    uint64        // batches from a fetcher.add with a lower number are skipped
	paused   bool          // by the application
	held     bool          // paused by a reset request
	changed  chan struct{} // closed when a record is finished or the pause ends; nil if nobody waits
}

// handout is a delivered record.
type handout struct {
	offset   int64
	finished bool
}

func (p *progress) init() { p.next.Store(offsets.None) }

// moveTo sets the position; mu must be held. Finishing a record that was delivered earlier no
// longer advances next.
func (p *progress) moveTo(offset int64) {
	p.position, p.open = offset, nil
	p.seeks++
	p.next.Store(offset)
	p.passed, p.skipped = offset, 0
	p.signal()
}

// superseded reports whether the partition has been fetched anew since that fetch began.
func (p *progress) superseded(fetch uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return fetch < p.floor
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
	if len(p.open) == 0 {
		p.skipped += p.position - p.next.Swap(p.position)
	}
}

// nextSince returns next, and whether it has passed only offsets without a record since it was at was.
func (p *progress) nextSince(was int64) (next int64, idle bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	next = p.next.Load()
	return next, next-p.skipped <= was && was <= next
}

// reached reports whether all records before end are finished.
func (p *progress) reached(end int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.held && p.passed >= end && (len(p.open) == 0 || p.open[0].offset >= end)
}

// ticket tracks one record from just before its delivery until it is finished.
type ticket struct {
	p      *progress
	offset int64
	bytes  int
	seeks  uint64
	ended  bool // guarded by p.mu
}

type verdict int

const (
	handOver verdict = iota
	skip             // the record was fetched before a seek or a restart of the fetch
	wait             // the partition is paused, or the application holds too much
	stop             // the worker must end
)

// begin records that a record is being delivered, or returns the reason why it must not be.
func (p *progress) begin(offset int64, bytes, limit int, fetch uint64) (ticket, verdict) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case fetch < p.floor || offset < p.position:
		return ticket{}, skip
	case p.full(limit):
		return ticket{}, wait
	}
	p.position = offset + 1
	p.open = append(p.open, handout{offset: offset})
	p.inHand++
	p.bytes += bytes
	return ticket{p: p, offset: offset, bytes: bytes, seeks: p.seeks}, handOver
}

func (p *progress) full(limit int) bool { return p.paused || p.held || p.inHand > 0 && p.bytes > limit }

// end records that the application no longer has the record. Only the first call counts,
// because a handler may both hold a record and return an error. The offset advances only over
// records that are finished without a gap.
func (t *ticket) end(finished bool) {
	p := t.p
	p.mu.Lock()
	defer p.mu.Unlock()
	if t.ended {
		return
	}
	t.ended = true
	p.inHand--
	p.bytes -= t.bytes
	if finished && t.seeks == p.seeks {
		p.finish(t.offset, t.offset+1)
	}
	p.signal()
}

// stands reports whether the record may still be delivered: there was no seek, and there is
// no pause.
func (t *ticket) stands() bool {
	t.p.mu.Lock()
	defer t.p.mu.Unlock()
	return t.seeks == t.p.seeks && !t.p.paused && !t.p.held
}

// putBack makes the record the next one to deliver, unless there was a seek. It must be the
// last record that was begun.
func (t *ticket) putBack() {
	t.end(false)
	p := t.p
	p.mu.Lock()
	defer p.mu.Unlock()
	// If the record is no longer open, the application's Commit has finished it.
	if last := len(p.open) - 1; t.seeks == p.seeks && last >= 0 && p.open[last].offset == t.offset {
		p.position, p.open = t.offset, p.open[:last]
	}
}

// finish marks the records in [from, to) as finished; mu must be held.
func (p *progress) finish(from, to int64) {
	for i := range p.open {
		if at := p.open[i].offset; from <= at && at < to {
			p.open[i].finished = true
		}
	}
	for len(p.open) > 0 && p.open[0].finished {
		p.open, p.skipped = p.open[1:], 0
	}
	if len(p.open) > 0 {
		p.next.Store(p.open[0].offset)
	} else {
		p.next.Store(p.position)
	}
}

// finishBelow marks the delivered records before offset as finished.
func (p *progress) finishBelow(offset int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.next.Load() != offsets.None {
		p.finish(0, offset)
	}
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

func (p *progress) pause(on bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.paused = on
	p.signal()
}
