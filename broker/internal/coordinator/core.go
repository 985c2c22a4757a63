package coordinator

import (
	"errors"
	"fmt"
	"time"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// core is what happens in one partition that is led, without a goroutine, a clock or
// the log: its driver tells it what was submitted, appended and committed, and does
// what it says. The machine runs ahead of the log by one unit: the records that go
// into it with one append.
//
//	load, load, ..., loaded        what the log holds
//	begin, (nextBatch, appended or appendFailed)..., until nextBatch has nothing
//	highWatermark, expire, fail    at any time between units
//	takeDone                       the calls that are to be answered
type core[M Machine] struct {
	machine       M
	commitTimeout time.Duration
	maxBatchBytes int
	onTimer       func(m M, key string, now time.Time) Result
	onLoaded      func(m M, now time.Time) Result

	now       time.Time // as the driver saw it last
	next      int64     // offset of the next record that the machine takes in
	committed int64     // the high watermark
	failed    error     // why nothing is done any more
	load      loading

	queue   fifo[*operation[M]] // to be run
	held    *outcome[M]         // was run, and waits until the unit before it is appended
	unit    []outcome[M]        // what was run on a machine that is ahead of the log
	base    int64               // offset of the unit's first record
	batches recordbatch.Builder
	pending fifo[pendingCall]
	open    map[*Call]struct{} // held until a Result releases them
	timers  timers
	done    []completion
}

// operation is something to be run on a machine, again if what it saw is reverted.
type operation[M Machine] struct {
	run   func(m M, now time.Time) Result
	call  *Call  // nil for a timer
	timer string // key

	hold      bool // see Runtime.Hold
	unlimited bool // see Runtime.Post
	inline    bool // see Runtime.Run
}

// outcome is an operation that was run.
type outcome[M Machine] struct {
	*operation[M]
	result Result
	after  int64 // offset after all that it has seen, its own records included
}

func (o *outcome[M]) waits() bool {
	return o.call != nil && (len(o.result.Records) > 0 || o.result.Barrier)
}

// completion is a call that is to be answered.
type completion struct {
	call *Call
	err  error
}

// loadedTimer is the key of the timer that calls onLoaded. Machines cannot set it.
const loadedTimer = ""

// timerRetry is when a timer fires again whose records could not be appended.
const timerRetry = time.Second

// begin takes in a turn: what was submitted since the last one, and the time.
func (c *core[M]) begin(now time.Time, submitted []*operation[M]) {
	c.now = now
	if c.failed != nil {
		for _, op := range submitted {
			c.complete(op.call, c.failed)
		}
		return
	}
	for {
		due, ok := c.timers.due(now)
		if !ok {
			break
		}
		c.queue.push(c.timerOperation(due.Key))
	}
	for _, op := range submitted {
		c.queue.push(op)
	}
}

func (c *core[M]) timerOperation(key string) *operation[M] {
	if key == loadedTimer {
		return &operation[M]{run: c.onLoaded}
	}
	return &operation[M]{timer: key, run: func(m M, now time.Time) Result { return c.onTimer(m, key, now) }}
}

// nextBatch runs what waits, until there are as many records as one batch holds, and
// returns them to be appended; nil if there are none. What was appended or not is
// told before nextBatch is called again.
func (c *core[M]) nextBatch() []byte {
	c.batches.MaxBytes = c.maxBatchBytes
	c.base = c.next
	for {
		o, ok := c.runNext()
		if !ok {
			return c.takeBatches()
		}
		size, fits := c.sizeOf(o.result.Records)
		if !fits {
			c.complete(o.call, ErrTooLarge)
			continue
		}
		if size > 0 && c.batches.Len() > 0 && c.batches.Len()+size > c.maxBatchBytes {
			c.held = new(o) // &o would move each outcome to the heap
			return c.takeBatches()
		}
		c.apply(o)
	}
}

// maxKeptBatch bounds the buffer that each partition keeps for its next batch.
const maxKeptBatch = 128 << 10

// takeBatches returns the batches built so far, or nil. The caller owns them.
func (c *core[M]) takeBatches() []byte {
	b := c.batches.Finish()
	if len(b) > maxKeptBatch {
		c.batches.Reset(nil)
		return b
	}
	c.batches.Reset(b)
	return append([]byte(nil), b...)
}

// runNext runs the next operation, unless its outcome is known.
func (c *core[M]) runNext() (outcome[M], bool) {
	if c.held != nil {
		o := *c.held
		c.held = nil
		return o, true
	}
	for c.queue.len() > 0 {
		op := c.queue.pop()
		result := op.run(c.machine, c.now)
		if !result.Once && !op.hold {
			return outcome[M]{operation: op, result: result}, true
		}
		if write, ok := c.takeEffect(op, result); ok {
			return write, true
		}
	}
	return outcome[M]{}, false
}

// sizeOf is what records take at most; false if one fits no batch.
func (c *core[M]) sizeOf(records []Record) (size int, fits bool) {
	for i := range records {
		n := recordbatch.RecordOverhead + len(records[i].Key) + len(records[i].Value)
		if recordbatch.HeaderSize+n > c.maxBatchBytes {
			return 0, false
		}
		size += n
	}
	return size, true
}

// apply lets the machine take in an outcome's records, so that what follows sees them.
func (c *core[M]) apply(o outcome[M]) {
	for i := range o.result.Records {
		r := &o.result.Records[i]
		c.batches.Add(c.now.UnixMilli(), r.Key, r.Value)
		c.machine.Apply(c.next, r.Key, r.Value)
		c.next++
	}
	o.after = c.next
	if c.next == c.base {
		c.settle(&o) // it has seen nothing that is not in the log
		return
	}
	c.unit = append(c.unit, o)
}

func (c *core[M]) setTimers(list []Timer) {
	for _, t := range list {
		if t.Key != loadedTimer {
			c.timers.set(t)
		}
	}
}

// settle takes in an outcome that will not be reverted.
func (c *core[M]) settle(o *outcome[M]) {
	c.setTimers(o.result.Timers)
	if o.call != nil && len(o.result.Records) == 0 {
		o.call.needs = strictProof
	}
	if !o.waits() || o.after <= c.committed {
		c.complete(o.call, nil)
		return
	}
	c.pending.push(pendingCall{call: o.call, after: o.after, deadline: c.now.Add(c.commitTimeout)})
}

// appended tells that the unit is in the log.
func (c *core[M]) appended(base, next int64) {
	if base != c.base || next != c.next {
		c.fail(errForeign)
		return
	}
	for i := range c.unit {
		c.settle(&c.unit[i])
	}
	c.clearUnit()
}

// appendFailed tells that nothing of the unit is in the log. Whoever wanted records in
// it is told; all that has seen them is run again.
func (c *core[M]) appendFailed(err error) {
	err = forClient(err)
	c.machine.Revert(c.base)
	c.next = c.base
	var again []*operation[M]
	for i := range c.unit {
		o := &c.unit[i]
		switch {
		case len(o.result.Records) == 0:
			again = append(again, o.operation)
		case o.call != nil:
			c.complete(o.call, err)
		case !c.timers.isSet(o.timer):
			c.timers.set(Timer{Key: o.timer, At: c.now.Add(timerRetry)})
		}
	}
	c.clearUnit()
	if c.held != nil && !c.held.result.Once {
		again = append(again, c.held.operation)
		c.held = nil
	}
	for c.queue.len() > 0 {
		again = append(again, c.queue.pop())
	}
	for _, op := range again {
		c.queue.push(op)
	}
}

func (c *core[M]) clearUnit() {
	clear(c.unit)
	c.unit = c.unit[:0]
}

// highWatermark tells how far the log is committed.
func (c *core[M]) highWatermark(offset int64) {
	switch {
	case c.failed != nil || offset <= c.committed:
		return
	case offset > c.next:
		c.fail(errForeign)
		return
	}
	c.committed = offset
	c.machine.Committed(offset)
	for c.pending.len() > 0 && c.pending.first().after <= offset {
		c.complete(c.pending.pop().call, nil)
	}
}

// expire ends the waiting of those that have waited too long.
func (c *core[M]) expire(now time.Time) {
	for c.pending.len() > 0 && !c.pending.first().deadline.After(now) {
		c.complete(c.pending.pop().call, ErrTimedOut)
	}
}

// fail ends everything: the log takes no more, or it is not ours any more, or not ours
// alone. The machine is not used again.
func (c *core[M]) fail(err error) {
	if c.failed != nil {
		return
	}
	if errors.Is(err, errForeign) {
		c.failed = fmt.Errorf("%w: %w", ErrLoading, err)
	} else {
		c.failed = forClient(err)
	}
	for c.pending.len() > 0 {
		c.complete(c.pending.pop().call, c.failed)
	}
	for i := range c.unit {
		c.complete(c.unit[i].call, c.failed)
	}
	c.clearUnit()
	if c.held != nil {
		c.complete(c.held.call, c.failed)
		c.held = nil
	}
	for c.queue.len() > 0 {
		c.complete(c.queue.pop().call, c.failed)
	}
	for call := range c.open {
		c.complete(call, c.failed)
	}
	c.open, c.timers = nil, timers{}
}

func (c *core[M]) complete(call *Call, err error) {
	switch {
	case call == nil:
	case call.written != nil:
		c.resume(call.written, err)
	default:
		c.done = append(c.done, completion{call, err})
	}
}

// takeDone returns the calls that are to be answered, in order. They are the caller's
// until the next call of a method.
func (c *core[M]) takeDone() []completion {
	done := c.done
	c.done = c.done[:0]
	return done
}

// wake is when begin and expire are to be called at the latest; zero for never.
func (c *core[M]) wake() time.Time {
	at := c.timers.next()
	if c.pending.len() > 0 {
		if deadline := c.pending.first().deadline; at.IsZero() || deadline.Before(at) {
			at = deadline
		}
	}
	return at
}

// pendingCall is a call that waits for the high watermark.
type pendingCall struct {
	call     *Call
	after    int64
	deadline time.Time
}
