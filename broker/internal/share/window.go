package share

import (
	"time"

	"github.com/muster-io/muster/internal/kafka/private"
)

// A Session is the share session that holds a lock. Sessions are compared by address, so the end of a
// member's session cannot release the records of its next one.
type Session struct{ Member string }

// A flight is the state of a record in a Window.
type flight struct {
	mark
	writing  bool // a Change of it is being stored; until then nothing else may change it
	rejected bool // while archiving; forgotten at a load
	holder   *Session
	deadline time.Time
}

func (f flight) is(s state) bool { return f.state == s && !f.writing }

// A Window has the records in flight of one share-partition.
//
// Acquiring and renewing take effect at once, and are not stored. Everything else is a Change, which
// the caller stores with Table.Write and then passes to Settle. So no member ever sees the effect of
// a change that a crash could undo. Methods return a nil Change if there is nothing to store.
type Window struct {
	epochs  Epochs
	start   int64
	flights []span[flight]
	moved   time.Time // when the start or the end last did
	paused  time.Time // after a failed write, nothing is acquired or released until then

	memory Memory
	bytes  int
}

// writePause is how long a Window rests after a failed write.
const writePause = time.Second

// tightLocks is how many offsets at its front a Window may still use while memory is tight.
const tightLocks = 16

// NewWindow returns a Window in which no record is acquired. s comes from Table.Open.
func NewWindow(s Stored, m Memory, now time.Time) *Window {
	w := &Window{epochs: s.Epochs, start: s.start, moved: now, memory: m}
	var flights []span[flight]
	for _, m := range s.marks {
		flights = append(flights, span[flight]{m.first, m.last, flight{mark: m.v}})
	}
	w.set(flights)
	return w
}

// Close returns the window's memory to the account.
func (w *Window) Close() { w.memory.Charge(&w.bytes, 0) }

// Epochs returns those of the state from which w began.
func (w *Window) Epochs() Epochs { return w.epochs }

// end returns the offset after the last record in flight.
func (w *Window) end() int64 {
	if len(w.flights) == 0 {
		return w.start
	}
	return w.flights[len(w.flights)-1].last + 1
}

func (w *Window) set(flights []span[flight]) {
	if len(flights) == 0 {
		return
	}
	all := overlay(w.flights, flights, w.start)
	w.start, w.flights = advance(w.start, all)
	if len(w.flights) < cap(all)/2 {
		w.flights = append([]span[flight](nil), w.flights...)
		all = w.flights
	}
	w.memory.Charge(&w.bytes, flightBytes*cap(all))
}

// A Change gives some records of a Window new states. Its exported fields count them.
type Change struct {
	Accepted, Released, Rejected, Exhausted int64

	epochs      Epochs
	targets     []span[flight]
	redelivered int64
	letters     []private.DeadLetter
}

func (c *Change) add(f span[flight], to state, rejected bool) {
	c.targets = join(c.targets, span[flight]{f.first, f.last, flight{mark: mark{to, f.v.deliveries}, rejected: rejected}})
}

// endDelivery adds the end of the delivery of acquired records.
func (c *Change) endDelivery(f span[flight], how int8, s *Settings, now time.Time) {
	if f.v.deliveries > 1 {
		c.redelivered += f.len()
	}
	switch {
	case how == Gap:
		c.add(f, archived, false)
	case how == Accept:
		c.Accepted += f.len()
		c.add(f, acknowledged, false)
	case how == Reject:
		c.Rejected += f.len()
		c.giveUp(f, true, s, now)
	case int(f.v.deliveries) >= s.DeliveryLimit:
		c.Exhausted += f.len()
		c.giveUp(f, false, s, now)
	default:
		c.Released += f.len()
		c.add(f, available, false)
	}
}

func (c *Change) giveUp(f span[flight], rejected bool, s *Settings, now time.Time) {
	if s.DeadLetterTopic == "" {
		c.add(f, archived, false)
	} else {
		c.add(f, archiving, rejected)
	}
	for offset := max(f.first, f.last+1-private.MaxDeadLetters); offset <= f.last; offset++ {
		c.letters = append(lastOf(c.letters, private.MaxDeadLetters-1),
			private.DeadLetter{Offset: offset, AtMs: now.UnixMilli(), Deliveries: f.v.deliveries, Rejected: rejected, Member: f.v.holder.Member})
	}
}

// begin reserves the records of a change until Settle.
func (w *Window) begin(c *Change) *Change {
	if len(c.targets) == 0 {
		return nil
	}
	c.epochs = w.epochs
	w.setWriting(c, true)
	return c
}

func (w *Window) setWriting(c *Change, writing bool) {
	var flights []span[flight]
	for _, to := range c.targets {
		for f := range covering(w.flights, to.first, to.last) {
			f.v.writing = writing
			flights = join(flights, f)
		}
	}
	w.set(flights)
}

// Settle ends a change. If it was not stored, its records are as they were, and keep their locks.
func (w *Window) Settle(c *Change, stored bool, now time.Time) {
	if !stored {
		w.setWriting(c, false)
		w.paused = now.Add(writePause)
		return
	}
	start := w.start
	w.set(c.targets)
	if w.start != start {
		w.moved = now
	}
}

// Release ends the locks of a holder, and then is like Expire.
func (w *Window) Release(h *Session, s *Settings, now time.Time) *Change {
	for i := range w.flights {
		if f := &w.flights[i].v; f.holder == h {
			f.deadline = now
		}
	}
	return w.Expire(s, now)
}

// Expire releases the records whose locks have run out. Call it at the Deadline.
func (w *Window) Expire(s *Settings, now time.Time) *Change {
	if now.Before(w.paused) {
		return nil
	}
	w.paused = time.Time{}
	c := &Change{}
	for _, f := range w.flights {
		if f.v.is(acquired) && !now.Before(f.v.deadline) {
			c.endDelivery(f, Release, s, now)
		}
	}
	return w.begin(c)
}

// Deadline returns the time for the next call of Expire, or the zero time.
func (w *Window) Deadline() (at time.Time) {
	if !w.paused.IsZero() {
		return w.paused
	}
	for _, f := range w.flights {
		if f.v.is(acquired) && (at.IsZero() || f.v.deadline.Before(at)) {
			at = f.v.deadline
		}
	}
	return at
}

// skip adds the archiving of the available records from first to last.
func (w *Window) skip(c *Change, first, last int64) {
	for f := range covering(w.flights, first, last) {
		if f.v.is(available) {
			c.add(f, archived, false)
		}
	}
}

// Trim archives the available records below the start of the log.
func (w *Window) Trim(logStart int64) *Change {
	if logStart <= w.start || !w.paused.IsZero() {
		return nil
	}
	c := &Change{}
	w.skip(c, w.start, logStart-1)
	return w.begin(c)
}

// Uncopied returns the first n records that wait for the dead-letter topic, without time and member.
func (w *Window) Uncopied(n int, s *Settings) (letters []private.DeadLetter) {
	for _, f := range w.flights {
		for offset := f.first; f.v.is(archiving) && offset <= f.last && len(letters) < n; offset++ {
			letters = append(letters, private.DeadLetter{Offset: offset, Deliveries: f.v.deliveries,
				Rejected: f.v.rejected || int(f.v.deliveries) < s.DeliveryLimit})
		}
	}
	return letters
}

// Copied archives records that Uncopied has returned.
func (w *Window) Copied(letters []private.DeadLetter) *Change {
	c := &Change{}
	for _, d := range letters {
		for f := range within(w.flights, d.Offset, d.Offset) {
			c.add(f, archived, false)
		}
	}
	return w.begin(c)
}

// Describe adds what is not stored to the result of Stored.Summary.
func (w *Window) Describe(p *private.SharePartition, s *Settings) {
	p.Oldest, p.Failing = nil, nil
	for f := range within(w.flights, p.Start, maxOffset) {
		if f.v.state == acquired {
			p.InFlight += f.len()
		}
		if f.v.state != available || f.last >= p.LogStart {
			noteUnfinished(p, f.first, f.v)
		}
	}
	if end := w.end(); end >= w.start+int64(s.MaxLocks) && end < p.End {
		p.FullMs = w.moved.UnixMilli()
	}
}

// noteUnfinished updates p.Oldest and p.Failing. Offsets must come in ascending order.
func noteUnfinished(p *private.SharePartition, offset int64, f flight) {
	if f.finished() || f.deliveries == 0 {
		return
	}
	r := private.ShareRecord{Offset: offset, Deliveries: f.deliveries}
	if f.holder != nil {
		r.Member = f.holder.Member
	}
	if p.Oldest == nil {
		p.Oldest = new(r)
	}
	if f.state != archiving && f.deliveries > 1 && (p.Failing == nil || f.deliveries > p.Failing.Deliveries) {
		p.Failing = new(r)
	}
}
