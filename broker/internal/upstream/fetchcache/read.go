package fetchcache

import (
	"errors"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/messageset"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/registry"
)

// A Query is what a reader wants of a partition.
type Query struct {
	Topic     string
	ID        uuid.UUID // zero for any
	Partition int32
	Epoch     int32 // of the leader; negative for any
	Committed bool
	Offset    int64

	Magic int8 // 0 or 1 for messages, 2 for record batches
	Zstd  bool // the reader knows that codec

	MaxBytes int  // 0 asks only for the bounds, unless Whole is set
	Whole    bool // the first entry may exceed MaxBytes
	Pieces   bool // the region may end with a piece of the message that does not fit
	// Content says that the reader has enough. It gets what is there, but does not wait for more.
	Content bool
	// Since, unless it is zero, allows AtEnd only if Kafka was asked for the end after that time.
	Since time.Time

	Waiter *Waiter
	Holder Holder
}

// A Holder is the response that regions are read for. It is asked for them when memory is short.
type Holder interface {
	// Hurry asks for the response to be sent now. It must be quick, and must not use the Cache.
	Hurry()
	// Drop ends the connection of a client that does not take the response.
	Drop()
}

// A State says why a Result has no more records.
type State int

const (
	// More: there may be more, and another Read tells.
	More State = iota
	// Full: the next entry does not fit.
	Full
	// AtEnd: Kafka has no more. The Waiter is woken when that changes.
	AtEnd
	// Coming: Kafka is asked, or its records are converted. The Waiter is woken with the outcome.
	Coming
	// Late is like Coming, for a partition whose last request has failed or brought nothing.
	Late
)

// A Result is what a reader gets.
type Result struct {
	Region  *Region // nil without records; otherwise the reader must release it
	Next    int64   // the offset to go on from
	Aborted []Transaction
	State   State
	// Throttled and Barren explain Late. Kafka has answered without records: for a quota, or because it
	// has none from that offset on, although the log goes further.
	Throttled, Barren bool
	Bounds
	Err error // wraps a *kerr.Error
}

// A Waiter is a reader's place in line for one partition. Each Read replaces the wait before it.
type Waiter struct {
	// Wake is called once when another Read is due. It must be quick, and must not use the Cache.
	Wake func()

	in      *waiters
	promise promise // of the chunk that it was woken for
	offset  int64
	form    form // that its reader takes
	zstd    bool
	refusal error // of that offset
	bounds  Bounds
}

type waiters struct{ set map[*Waiter]struct{} }

func (ws *waiters) add(w *Waiter, offset int64) {
	if ws.set == nil {
		ws.set = map[*Waiter]struct{}{}
	}
	ws.set[w], w.in, w.offset = struct{}{}, ws, offset
}

func (ws *waiters) wake() { ws.refuse(nil, noBounds) }

// refuse wakes the waiters, and has their next Read fail.
func (ws *waiters) refuse(err error, bounds Bounds) {
	for w := range ws.set {
		w.in, w.refusal, w.bounds = nil, err, bounds
		w.Wake()
	}
	clear(ws.set)
}

func (w *Waiter) stop() {
	if w.in != nil {
		delete(w.in.set, w)
	}
	w.in, w.refusal = nil, nil
}

// offer wakes waiters for a chunk.
func (m *machine) offer(ws *waiters, c *chunk, now time.Time) {
	for w := range ws.set {
		m.promise(&w.promise, c, now)
	}
	ws.wake()
}

// A form is a format in which chunks are kept.
type form int

const (
	asItCame form = iota
	asBatches
	asMagic0
	asMagic1
	asPlainMagic0 // for readers that have no room for a wrapper
	asPlainMagic1
	forms
)

func (f form) format() messageset.Format {
	if f == asBatches {
		return messageset.Format{Magic: recordbatch.Magic}
	}
	return messageset.Format{Magic: int8(f-asMagic0) % 2, Plain: f >= asPlainMagic0}
}

// read serves a reader from one chunk, or has it wait.
func (m *machine) read(q *Query, now time.Time) Result {
	w := q.Waiter
	refusal := w.refusal
	w.stop()
	m.redeem(&w.promise, now) // nothing is evicted before this Read returns
	if err := m.checkRoute(q); err != nil {
		return Result{Bounds: noBounds, Err: err}
	}
	if refusal != nil && w.offset == q.Offset {
		return Result{Bounds: w.bounds, Err: refusal}
	}
	p := m.part(partKey{registry.TopicPartition{Topic: q.Topic, Number: q.Partition}, q.Committed})
	r := Result{Next: q.Offset, Bounds: p.Bounds}
	if q.MaxBytes <= 0 && !q.Whole {
		return r
	}
	f := asBatches
	if q.Magic < recordbatch.Magic {
		f = asMagic0 + form(q.Magic)
	}
	w.form, w.zstd = f, q.Zstd
	for {
		c, raw := p.lookup(f, q.Zstd, r.Next)
		if c == nil && raw == nil || r.Next < p.Start {
			m.miss(p, f, q, &r, now)
			return r
		}
		if !m.confirmed(p, q, &r, now) {
			return r
		}
		if c == nil {
			m.await(p, jobKey{f, r.Next}, q, &r, now)
			return r
		}
		start := c.seek(r.Next)
		switch {
		case c.err != nil:
			return Result{Bounds: noBounds, Err: c.err}
		case start.at == len(c.bytes): // control batches, which old readers do not get
			m.pin(c, now)
			c.finished, r.Next = true, c.to
			m.unpin(c, now)
		case (f == asMagic0 || f == asMagic1) && q.Pieces && wrapperExceeds(c.bytes[start.at:], q.MaxBytes):
			f += asPlainMagic0 - asMagic0
		default:
			m.serve(c, start, q, &r, now)
			m.readAhead(p, f, c, now)
			return r
		}
	}
}

func (m *machine) checkRoute(q *Query) error {
	route, err := m.routes.Route(q.Topic, q.ID, q.Partition)
	switch {
	case errors.Is(err, kerr.LeaderNotAvailable): // there may be chunks, and soon a leader
		return nil
	case err != nil:
	case q.Epoch < 0 || q.Epoch == route.Epoch:
		return nil
	case q.Epoch < route.Epoch:
		return kerr.FencedLeaderEpoch
	default:
		err = kerr.UnknownLeaderEpoch
	}
	m.out.stale = append(m.out.stale, q.Topic)
	return err
}

// lookup returns a chunk with an offset that a reader of form f can take, and the one that came
// from Kafka. Either may be nil.
func (p *part) lookup(f form, zstd bool, offset int64) (c, raw *chunk) {
	raw = p.shelves[asItCame].find(offset)
	if raw != nil && f == asBatches && !raw.old && (zstd || !raw.zstd) {
		return raw, raw
	}
	return p.shelves[f].find(offset), raw
}

// wrapperExceeds reports whether the message at the start of b is compressed and larger than room.
func wrapperExceeds(b []byte, room int) bool {
	size, _ := entryAt(b)
	return size > room && b[atMagic+1]&recordbatch.CodecMask != recordbatch.None
}

// confirmed reports whether the chunks of p may be served. If not, the reader waits while Kafka is
// asked about its offset.
func (m *machine) confirmed(p *part, q *Query, r *Result, now time.Time) bool {
	key := jobKey{asItCame, r.Next}
	switch {
	case p.following || now.Sub(p.heard) < trustTime:
	case p.failing.IsZero() && p.source != nil:
		m.await(p, key, q, r, now)
		return false
	case len(p.jobs) == 0: // to notice when Kafka is back
		m.want(p, key, now)
	}
	return true
}

// miss has a reader wait for records that are not in memory.
func (m *machine) miss(p *part, f form, q *Query, r *Result, now time.Time) {
	if q.Content {
		return
	}
	atTail := p.following && r.Next >= max(p.tail, p.Start) && r.Next <= max(p.tail, p.valid)
	if !atTail || r.Next >= p.visible() && p.endInDoubt(q.Since, now) {
		j := m.await(p, jobKey{asItCame, r.Next}, q, r, now)
		c, raw := p.lookup(f, q.Zstd, r.Next-1)
		j.size, j.onward = max(j.size, q.MaxBytes, 1), j.onward || c != nil || raw != nil
		return
	}
	p.atEnd.add(q.Waiter, r.Next)
	p.attended, p.ahead = now, 0
	r.State = AtEnd
	if r.Next < p.visible() {
		r.State = Coming
	}
}

// endInDoubt reports whether the log of a followed partition may go further than the session has shown.
func (p *part) endInDoubt(since, now time.Time) bool {
	stalled := now.Sub(p.source.polled) >= trustTime && now.Sub(p.heard) >= trustTime
	return stalled || p.asked.Before(since) || p.asked.Before(p.outgrown)
}

// await has a reader wait for a job. It returns nil if the reader is content.
func (m *machine) await(p *part, key jobKey, q *Query, r *Result, now time.Time) *job {
	if q.Content {
		return nil
	}
	j := m.want(p, key, now)
	if len(j.waiters.set) == 0 && key.form == asItCame && p.source != nil {
		m.kick(p.source) // the job may have been put off
	}
	j.waiters.add(q.Waiter, key.offset)
	r.State = Coming
	if key.form != asItCame {
		return j
	}
	failing := !p.failing.IsZero()
	r.Barren = !failing && j.barren
	r.Throttled = !failing && p.source != nil && now.Before(p.source.throttledUntil)
	if failing || r.Barren || r.Throttled {
		r.State = Late
	}
	return j
}

// serve gives the reader the entries from start on that it has room for.
func (m *machine) serve(c *chunk, start mark, q *Query, r *Result, now time.Time) {
	end := c.fit(start, max(q.MaxBytes, 0))
	if size, _ := entryAt(c.bytes[start.at:]); end.at == start.at && q.Whole {
		end = c.fit(start, size)
	}
	last := end.at
	if end.at < len(c.bytes) {
		r.State = Full
		if q.Pieces {
			last = max(last, start.at+q.MaxBytes)
		}
	}
	if last == start.at {
		return
	}
	r.Aborted = c.abortedIn(r.Next, end.offset)
	r.Next = max(r.Next, end.offset)
	r.Region = &Region{chunk: c, bytes: c.bytes[start.at:last], next: r.Next, holder: q.Holder}
	m.regions[r.Region] = struct{}{}
	m.pin(c, now)
	c.reads++
	c.finished = c.finished || end.at == len(c.bytes)
}

func (m *machine) release(r *Region, now time.Time) {
	delete(m.regions, r)
	m.unpin(r.chunk, now)
}

// readAhead prepares what follows c while c is sent, if its reader has shown that it reads on.
func (m *machine) readAhead(p *part, f form, c *chunk, now time.Time) {
	if p.following && c.to >= p.tail {
		p.attended, p.ahead = now, 0
		return
	}
	if !c.onward && c.reads < 2 || c.to >= p.visible() || !m.roomy() || p.source != nil && p.source.rations[forChunks].applies(now) {
		return
	}
	switch raw := p.shelves[asItCame].find(c.to); {
	case p.shelves[f].find(c.to) != nil:
	case raw == nil:
		j := m.want(p, jobKey{asItCame, c.to}, now)
		j.size, j.onward = max(j.size, firstChunk), true
	case c.shelf == &p.shelves[f] && f != asItCame:
		m.want(p, jobKey{f, c.to}, now).onward = true
	}
}
