package consumer

import (
	"bytes"
	"context"
	"sync"
	"time"

	"github.com/muster-io/muster/rebalance/internal/rawfetch"
	"github.com/muster-io/muster/registry"
)

// A Record is a record that the consumer delivers to the application. It stays valid for as long
// as the application keeps it. It usually points into its fetched batch, and keeps all of that in memory.
// The consumer bounds that memory only for records that are held, so copy what you keep of any other. One that a test writes as a literal is owned and has the token 0;
// see also [NewRecord].
type Record struct {
	Partition registry.Partition
	Offset    int64
	Timestamp time.Time
	Key       []byte
	Value     []byte
	Headers   []Header

	origin origin
}

// Header is a header of a record.
type Header struct {
	Key   string
	Value []byte
}

// Owned reports whether the consumer still owns the record's partition. It was true just
// before the delivery. A slow handler should check it again before an action that must not
// happen twice.
func (r *Record) Owned() bool { return r.from().owned() }

// Releasing reports whether a handoff or a stop waits for the records of this record's partition. It is not for users.
func (r *Record) Releasing() bool { return r.from().releasing() }

// Token returns the fencing token of the ownership. Each later owner of the partition, in any
// process, has a higher one.
func (r *Record) Token() int64 { return r.from().token() }

// Hold keeps the record unfinished after the handler returns, until some goroutine calls
// done. The handler must call Hold before it returns. done(nil) marks the record as consumed;
// an error has the same effect as one from the handler. A handler can thus work on several
// records of a partition at once and finish them in any order. The committed offset advances
// only to the first unfinished record.
//
// done must be called for every held record, even after the partition is lost. The consumer
// waits for it, as it does for a handler, before it releases the partition or delivers it
// again. Config.MaxBufferedBytes bounds the held records of a partition, but lets a second record
// follow a single one of any size. [Config.Flush] tells the application when the consumer waits for them.
//
// If held records keep more than an eighth of Config.MaxTotalBytes of their fetched batches in memory, the
// consumer delivers copies until enough of them are finished.
func (r *Record) Hold() (done func(error)) {
	finish := r.from().hold()
	if finish == nil {
		return func(error) {}
	}
	var once sync.Once
	return func(err error) { once.Do(func() { finish(err) }) }
}

// origin is where a Record comes from: a ticket, a batch or a test.
type origin interface {
	owned() bool
	releasing() bool
	token() int64
	hold() (done func(error))
}

func (t *ticket) owned() bool  { return t.o.Alive() }
func (t *ticket) token() int64 { return t.o.Token }

func (t *ticket) releasing() bool {
	select {
	case <-t.o.Revoked():
		return true
	default:
		return false
	}
}

func (t *ticket) hold() func(error) {
	t.held = true
	pin := t.o.runPin.Load()
	pin.addHolds(1, &t.o.d.turns.pinned)
	return func(err error) {
		pin.addHolds(-1, &t.o.d.turns.pinned)
		t.o.d.finished(t, err)
	}
}

// NewRecord returns a copy of r for the test of a handler. It has the given token, and is owned
// until ctx ends. If the handler holds it, done receives the result; done may be nil.
func NewRecord(ctx context.Context, r Record, token int64, done func(error)) *Record {
	r.origin = testOrigin{ctx, token, done}
	return &r
}

type testOrigin struct {
	ctx   context.Context
	fence int64
	done  func(error)
}

func (t testOrigin) owned() bool       { return t.ctx.Err() == nil }
func (t testOrigin) releasing() bool   { return false }
func (t testOrigin) token() int64      { return t.fence }
func (t testOrigin) hold() func(error) { return t.done }

func (r *Record) from() origin {
	if r.origin == nil {
		return testOrigin{ctx: context.Background()}
	}
	return r.origin
}

// decode fills in a new record from the cursor's current one.
func (r *Record) decode(p registry.Partition, c *rawfetch.Cursor, from origin) {
	r.Partition = p
	r.Offset = c.Offset
	r.Timestamp = c.Timestamp()
	r.Key = c.Key()
	r.Value = c.Value()
	r.origin = from
	if c.NumHeaders > 0 {
		r.Headers = make([]Header, 0, c.NumHeaders)
		for key, value := range c.Headers {
			r.Headers = append(r.Headers, Header{Key: key, Value: value})
		}
	}
}

// detach copies what the record has of its batch.
func (r *Record) detach() {
	r.Key = bytes.Clone(r.Key)
	r.Value = bytes.Clone(r.Value)
	for i := range r.Headers {
		r.Headers[i].Value = bytes.Clone(r.Headers[i].Value)
	}
}

// A slab allocates values in groups. It reuses none, because the application may keep its records.
type slab[T any] struct {
	values []T
	used   int
}

const slabSize = 64

// next returns a new value. The caller needs at most left of them, this one included.
func (s *slab[T]) next(left int) *T {
	if s.used == len(s.values) {
		s.values, s.used = make([]T, min(left, slabSize)), 0
	}
	s.used++
	return &s.values[s.used-1]
}

// opened is a fetched batch whose records are being delivered.
type opened struct {
	rawfetch.Cursor
	fetch    uint64 // the number of the fetcher.add that requested it
	pin      *pin   // of the records that are not isolated
	copies   bool   // the records of this run must not point into the batch
	isolates bool   // they must share no allocation either
	cut      bool   // the last run has ended the partition's turn
	keep     int64  // the most that it keeps after that cut
	records  slab[Record]
	tickets  slab[ticket]
}

// beginRun decides whether the next records are isolated, and returns their pin.
func (b *opened) beginRun(budget *pinBudget) *pin {
	b.isolates = budget.isSpent()
	if b.isolates {
		return nil
	}
	return b.pin
}

func (b *opened) newTicket() *ticket {
	if b.isolates {
		return new(ticket)
	}
	return b.tickets.next(b.Left())
}

// newRecord returns the cursor's current record.
func (b *opened) newRecord(p registry.Partition, from origin) (r *Record) {
	if b.isolates {
		r = new(Record)
	} else {
		r = b.records.next(b.Left())
	}
	r.decode(p, &b.Cursor, from)
	if b.isolates || b.copies {
		r.detach()
	}
	return r
}
