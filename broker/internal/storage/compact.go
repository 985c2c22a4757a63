package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// CompactOptions say how a log is compacted.
type CompactOptions struct {
	// Now is the time, in milliseconds since 1970.
	Now int64
	// MinLag is min.compaction.lag.ms: a segment with a record younger than that is left
	// alone, and all after it.
	MinLag time.Duration
	// TombstoneGrace is delete.retention.ms: how long a tombstone stays after it was
	// first cleaned, for readers that are behind to see it.
	TombstoneGrace time.Duration
	// KeepLast keeps the log's last record even if it is a tombstone whose time is over, for
	// readers that wait for it. In Kafka it is in the active segment, which is never compacted.
	KeepLast bool
	// MaxMemory bounds the bytes of the map of keys; 80 MiB by default, which is enough
	// for 1.5 million keys. A sixteenth of it comes on top for what is kept of offsets. With more, the log is gone through several times.
	MaxMemory int64
}

const defaultCompactMemory = 80 << 20

// Compacted tells what one call of Compact did.
type Compacted struct {
	Dir                           string
	Passes                        int
	Clean                         int64 // below this offset each key is there once
	SegmentsBefore, SegmentsAfter int   // of those that were gone through
	BytesBefore, BytesAfter       int64
	// Of all passes together.
	RecordsBefore, RecordsAfter int64
	Tombstones                  int64 // removed since their time was over
	Keyless                     int64 // removed since they had no key
	Undecodable                 int64 // batches that stayed since they cannot be read
}

func (c Compacted) String() string {
	return fmt.Sprintf("%s: compacted below offset %d, from %d bytes in %d segments to %d bytes in %d",
		c.Dir, c.Clean, c.BytesBefore, c.SegmentsBefore, c.BytesAfter, c.SegmentsAfter)
}

// Dirt tells how much of a log has not been compacted.
type Dirt struct {
	CleanBytes  int64 // compacted
	DirtyBytes  int64 // sealed since
	ActiveBytes int64 // durable in the active segment
	// DirtySince is the time of the first record in DirtyBytes as its producer gave it,
	// ActiveSince when the active segment was begun; milliseconds since 1970, -1 if there is none.
	DirtySince  int64
	ActiveSince int64
	// TombstonesDue is when the next tombstone may go; 0 if there is none.
	TombstonesDue int64
	// Held says that an open transaction keeps sealed segments from being compacted.
	Held bool
}

// compaction is what a log keeps for it. Its lock comes before all others.
type compaction struct {
	mu      sync.Mutex
	state   atomic.Pointer[compactionState] // written under mu
	broken  atomic.Pointer[error]           // a swap was not finished: only opening the log again helps; likewise
	closing chan struct{}
}

func (c *compaction) begin(state compactionState) {
	c.state.Store(&state)
	c.closing = make(chan struct{})
}

// end stops a compaction and waits for it. The log takes no other one after it.
func (c *compaction) end() {
	close(c.closing)
	c.mu.Lock()
	defer c.mu.Unlock()
}

// why is an ErrCompactionBroken if the last compaction was cut off, or nil.
func (c *compaction) why() error {
	if broken := c.broken.Load(); broken != nil {
		return *broken
	}
	return nil
}

// Roll begins a new active segment, so that what the present one holds can be
// compacted. It does nothing where that is empty.
func (l *Log) Roll() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.closed:
		return ErrClosed
	case l.durable.failure() != nil:
		return l.durable.failure()
	case l.position == 0:
		return nil
	}
	return l.rollOver()
}

// Dirt tells how much there is to compact.
func (l *Log) Dirt() (Dirt, error) {
	v, err := l.acquire()
	if err != nil {
		return Dirt{}, err
	}
	defer v.readers.leave()
	state := l.compaction.state.Load()
	d := Dirt{ActiveBytes: v.position, DirtySince: -1, ActiveSince: -1, TombstonesDue: state.horizon}
	d.Held = v.transactionState().Stable < v.segments[len(v.segments)-1].base
	if v.position > 0 {
		d.ActiveSince = l.began.Load()
	}
	for _, s := range v.segments[:len(v.segments)-1] {
		if s.base < state.clean {
			d.CleanBytes += s.size
			continue
		}
		if d.DirtyBytes == 0 {
			h, err := newCursor(s, 0, s.size, headerSize).header()
			if err != nil {
				return d, l.damaged(s, 0, s.base, err)
			}
			d.DirtySince = h.MaxTimestamp
			if h.understated() {
				d.DirtySince = h.FirstTimestamp
			}
		}
		d.DirtyBytes += s.size
	}
	return d, nil
}

// Compact removes from the sealed segments the records that a newer one with the same
// key replaces, and those without a key; tombstones too once their time is over. The
// other records keep their offsets, and batches theirs. A batch is kept without
// records while its producer may send it again, and at the end of a segment.
//
// It stops before the segment of the last stable offset. It removes aborted records, which
// replace nothing, and the markers of transactions that have no records left.
//
// Appends and reads go on meanwhile. It can be stopped at any time by ctx; what has
// been done then stays. Damage is a *CorruptionError.
func (l *Log) Compact(ctx context.Context, opts CompactOptions) (Compacted, error) {
	c := &l.compaction
	c.mu.Lock()
	defer c.mu.Unlock()
	if opts.MaxMemory == 0 {
		opts.MaxMemory = defaultCompactMemory
	}
	run := compactRun{l: l, ctx: ctx, opts: opts, state: *c.state.Load()}
	run.out = Compacted{Dir: l.dir, Clean: run.state.clean}
	err := c.why()
	if err == nil {
		err = run.all()
	}
	if err != nil {
		return run.out, fmt.Errorf("compact %s: %w", l.dir, err)
	}
	tell(l.opts.Listener.Compacted, run.out)
	return run.out, nil
}

// compactRun is one call of Compact.
type compactRun struct {
	l     *Log
	ctx   context.Context
	opts  CompactOptions
	state compactionState
	out   Compacted
}

// alive returns why the work has to stop, or nil.
func (r *compactRun) alive() error {
	select {
	case <-r.ctx.Done():
		return context.Cause(r.ctx)
	case <-r.l.compaction.closing:
		return ErrClosed
	default:
		return r.l.durable.failure()
	}
}

// all makes passes until nothing is left to clean.
func (r *compactRun) all() error {
	if err := r.alive(); err != nil {
		return err
	}
	synced, err := r.syncedState()
	if err != nil {
		return err
	}
	end := r.limit(synced.Stable)
	due := r.state.horizon != 0 && r.state.horizon <= r.opts.Now && r.state.clean > 0
	if r.state.clean >= end && !due {
		return nil
	}
	end = max(end, r.state.clean)
	r.measure(end, &r.out.SegmentsBefore, &r.out.BytesBefore)
	for first := true; first || r.state.clean < end; first = false {
		keys := newKeyMap(r.opts.MaxMemory)
		needed := newOffsetSet(r.state.clean, end, r.opts.MaxMemory/16)
		upTo, err := r.mapKeys(keys, needed, end)
		if err != nil {
			return err
		}
		if err := r.pass(keys, needed, upTo); err != nil {
			return err
		}
		r.out.Passes++
	}
	r.out.Clean = r.state.clean
	r.measure(end, &r.out.SegmentsAfter, &r.out.BytesAfter)
	return nil
}

// limit is the offset below which all may be compacted. What is not on disk may not: a
// crash would take the record that has replaced another, and that would be gone.
func (r *compactRun) limit(stable int64) int64 {
	settled := r.l.settled.Load()
	v := r.l.view.Load()
	last := 0
	for last < len(v.segments)-1 && v.segments[last].base < settled && v.segments[last].next <= stable {
		last++
	}
	youngest := int64(math.MaxInt64)
	if r.opts.MinLag > 0 {
		youngest = r.opts.Now - r.opts.MinLag.Milliseconds()
	}
	for _, s := range v.segments[:last] {
		if s.latest.timestamp > youngest {
			return s.base
		}
	}
	return v.segments[last].base
}

func (r *compactRun) measure(end int64, segments *int, bytes *int64) {
	for _, s := range r.l.view.Load().segments {
		if s.base < end {
			*segments++
			*bytes += s.size
		}
	}
}

// mapKeys notes the keys from where the log is clean on, and the offsets by which pass
// tells that a batch has to be looked at again: those of the newest record of each key,
// and the first one of what cannot be judged by its keys. It returns the offset at which
// the map was full, or end.
func (r *compactRun) mapKeys(keys *keyMap, needed *offsetSet, end int64) (int64, error) {
	from, upTo := r.state.clean, end
	var found []keySlot // of a batch; none of them count if the batch is undecodable
	for _, s := range r.sealed(end) {
		if s.base+s.span() <= from {
			continue
		}
		err := r.walk(s, func(b []byte, h *Header, aborted bool) error {
			switch {
			case h.Next() <= from || h.control() || aborted:
				return nil
			case h.BaseOffset >= upTo:
				return errStopWalk
			}
			found = found[:0]
			records, err := r.l.opts.records(b, h)
			if err == nil {
				err = eachRecord(records, h, func(rec recordbatch.Record) bool {
					if rec.Key == nil {
						needed.add(h.BaseOffset + int64(rec.OffsetDelta))
					} else {
						found = append(found, keySlot{hashKey(rec.Key), h.BaseOffset + int64(rec.OffsetDelta)})
					}
					return true
				})
			}
			if err != nil {
				needed.add(h.BaseOffset)
				return nil // it stays, and so do those before it
			}
			upTo = noteKeys(keys, needed, found, from, upTo)
			return nil
		})
		if err != nil && !errors.Is(err, errStopWalk) {
			return 0, err
		}
		if upTo < end {
			break
		}
	}
	return upTo, nil
}

// noteKeys notes what was found of a batch in [from, upTo). It returns the offset at which
// the map was full, or upTo.
func noteKeys(keys *keyMap, needed *offsetSet, found []keySlot, from, upTo int64) int64 {
	for i := range found {
		offset := found[i].next
		if offset >= upTo {
			return upTo
		}
		if offset < from {
			continue
		}
		replaced, ok := keys.put(found[i].hash, offset)
		if !ok {
			return offset
		}
		needed.remove(replaced)
		needed.add(offset)
	}
	return upTo
}

// errStopWalk ends a walk early.
var errStopWalk = errors.New("the walk is over")

// span is how many offsets a sealed segment has.
func (s *segment) span() int64 { return s.next - s.base }

// sealed returns the segments below an offset, which is the base of one.
func (r *compactRun) sealed(end int64) []*segment {
	segments := r.l.view.Load().segments
	n := 0
	for n < len(segments)-1 && segments[n].base < end {
		n++
	}
	return segments[:n]
}

// walk calls f for every batch of a segment, checked.
func (r *compactRun) walk(s *segment, f func(b []byte, h *Header, aborted bool) error) error {
	aborts, err := r.abortsIn(s)
	if err != nil {
		return err
	}
	c := newCursor(s, 0, s.size, scanChunk)
	next := s.base
	for {
		h, err := c.timedHeader()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return r.l.damaged(s, c.position, next, err)
		}
		b, err := c.batch(&h)
		if err != nil {
			return err
		}
		if why := s.checkStored(b, &h, next); why != "" {
			return &CorruptionError{Dir: r.l.dir, Segment: s.base, Position: c.position, Offset: next, Reason: why}
		}
		if err := r.alive(); err != nil {
			return err
		}
		if err := f(b, &h, aborts.covers(&h)); err != nil {
			return err
		}
		next = h.Next()
		c.skip(&h)
	}
}

// pass cleans all segments that begin below an offset by the keys of the part before
// it that was dirty. Older segments come first: a tombstone must not go before what it
// deletes.
func (r *compactRun) pass(keys *keyMap, needed *offsetSet, upTo int64) error {
	sv := &sieve{log: r.l, keys: keys, needed: needed, end: upTo, now: r.opts.Now,
		grace: r.opts.TombstoneGrace.Milliseconds(), last: -1, out: &r.out, unmarked: map[int64]bool{}}
	if r.opts.KeepLast {
		r.l.mu.Lock()
		sv.last = r.l.producers.recordsEnd - 1
		r.l.mu.Unlock()
	}
	segments := r.sealed(upTo)
	for len(segments) > 0 {
		n := r.group(segments)
		if err := r.clean(sv, segments[:n]); err != nil {
			return err
		}
		segments = segments[n:]
	}
	r.state.clean, r.state.horizon = upTo, sv.horizon
	return r.save()
}

// group returns how many of the segments, from the first on, become one: as many as
// fit segment.bytes, and the 32 bits of offsets in an index.
func (r *compactRun) group(segments []*segment) int {
	size := segments[0].size
	n := 1
	for ; n < len(segments); n++ {
		s := segments[n]
		size += s.size
		if size > r.l.current.Load().SegmentBytes || s.next-1-segments[0].base > math.MaxInt32 {
			break
		}
	}
	return n
}

// breaks ends compaction until the log is opened again: what is on the disk may not be
// what readers have.
func (r *compactRun) breaks(err error) {
	why := fmt.Errorf("%w: an earlier one was cut off: %w", ErrCompactionBroken, err)
	r.l.compaction.broken.Store(&why)
}

// save writes the state and shows it.
func (r *compactRun) save() error {
	known, err := r.state.write(r.l.opts.FS, r.l.dir)
	if err != nil {
		if !known {
			r.breaks(err)
		}
		return fmt.Errorf("write the state of the compaction: %w", err)
	}
	state := r.state
	r.l.compaction.state.Store(&state)
	return nil
}
