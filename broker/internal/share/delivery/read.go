package delivery

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// A budget is what a response may still take.
type budget struct {
	share.Want
	bytes int
	used  bool // if not, a batch of any size fits
}

// An extent is the part of a log from which records can be acquired.
type extent struct {
	partition.Region // nil if there are none
	from             int64
	aborted          []partition.Aborted
}

// nextExtent needs w.mu. The caller must release the region.
func (w *window) nextExtent(maxBytes int, settings *share.Settings) (e extent, err error) {
	if w.machine == nil {
		return e, errDropped
	}
	w.store(w.machine.Trim(w.log.Start()))
	from, ok := w.machine.Next(settings)
	if !ok || from >= partition.ReadableEnd(w.log, settings.ReadCommitted) {
		return e, nil
	}
	var committed partition.Committed
	if t, ok := partition.TransactionsOf(w.log); ok && settings.ReadCommitted {
		e.Region, committed, err = t.CommittedRegion(from, maxBytes)
	} else {
		e.Region, err = w.log.Region(from, maxBytes)
	}
	if errors.Is(err, kerr.OffsetOutOfRange) { // the log's start has just moved, which wakes the fetch
		err = nil
	}
	e.from, e.aborted = from, committed.Aborted
	return e, err
}

// availableBytes estimates the size of the records that can be acquired. It returns enough if waiting
// would add nothing.
func (w *window) availableBytes(enough int, settings *share.Settings) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	end := partition.ReadableEnd(w.log, settings.ReadCommitted)
	e, err := w.nextExtent(enough, settings)
	switch {
	case err != nil:
		return enough
	case e.Region == nil:
		return 0
	}
	defer e.Release()
	if e.Next() < end {
		return enough
	}
	return e.Size()
}

// acquire locks records for a session, and returns them with their batches.
func (w *window) acquire(s *session, b *budget, settings *share.Settings) (got share.ResponsePartition, _ error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	e, err := w.nextExtent(b.bytes, settings)
	if err != nil || e.Region == nil {
		return got, err
	}
	if b.used && e.Size() > b.bytes || !w.service.sessions.use(s, w) {
		e.Release()
		return got, nil
	}
	a := w.machine.Acquire(e.from, b.Want, settings)
	if got.Records, err = e.offer(a); err != nil {
		w.service.warn("records cannot be read for a share group", w.key.Group, "error", err)
	}
	var skipped *share.Change
	got.Acquired, skipped = a.Finish(s.holder, time.Now())
	w.store(skipped)
	if len(got.Acquired) == 0 { // otherwise the next fetch meets the error
		return got, err
	}
	w.setTimer()
	n := 0
	for _, r := range got.Acquired {
		n += int(r.LastOffset - r.FirstOffset + 1)
	}
	for _, r := range got.Records {
		b.bytes -= r.Size()
	}
	b.Records, b.used = b.Records-n, true
	w.service.delivered.Add(float64(n))
	return got, nil
}

// headerReadAhead is how much is read with a header, so that small batches share a system call.
const headerReadAhead = 2 << 10

// offer shows a the batches of the extent, of which it reads only the headers. It gives up the region,
// and returns the pieces of it that a needs. They are valid in spite of an error.
func (e extent) offer(a *share.Acquisition) (pieces []partition.Region, _ error) {
	whole := &piece{Region: e.Region, users: new(1)}
	defer whole.Release()
	buffer, ahead, last := make([]byte, headerReadAhead), []byte(nil), (*piece)(nil)
	for at, next := 0, int64(0); at < e.Size() && a.More(); {
		if len(ahead) < recordbatch.HeaderSize {
			ahead = buffer[:min(len(buffer), e.Size()-at)]
			if _, err := e.ReadAt(ahead, int64(at)); err != nil {
				return pieces, fmt.Errorf("%w: %w", kerr.KafkaStorageError, err)
			}
		}
		var h recordbatch.Header
		if h.Parse(ahead) != nil || h.Size() > int64(e.Size()-at) || h.BaseOffset < next || h.Next() > e.Next() {
			return pieces, fmt.Errorf("%w: impossible header at position %d of %s", kerr.CorruptMessage, at, e.Region)
		}
		size := int(h.Size())
		if a.Offer(h.BaseOffset, h.Next()-1, h.NumRecords == 0 || e.isAborted(&h)) {
			if last == nil || last.at+last.size != at {
				last = &piece{Region: e.Region, users: whole.users, at: at}
				*last.users++
				pieces = append(pieces, last)
			}
			last.size, last.next = last.size+size, h.Next()
		}
		at, next, ahead = at+size, h.Next(), ahead[min(size, len(ahead)):]
	}
	return pieces, nil
}

// isAborted is false for a marker. As in Kafka, members get markers and acknowledge them as gaps.
func (e extent) isAborted(h *recordbatch.Header) bool {
	if h.Attributes&recordbatch.Transactional == 0 {
		return false
	}
	return slices.ContainsFunc(e.aborted, func(a partition.Aborted) bool {
		return a.ProducerID == h.ProducerID && a.First < h.Next() && h.BaseOffset < a.Marker
	})
}

// A piece is some adjacent batches of a region, which is released with its last piece.
type piece struct {
	partition.Region
	users    *int
	at, size int
	next     int64
}

func (p *piece) Size() int   { return p.size }
func (p *piece) Next() int64 { return p.next }

func (p *piece) ReadAt(b []byte, at int64) (int, error) { return p.Region.ReadAt(b, int64(p.at)+at) }

func (p *piece) File() (*os.File, int64) {
	f, position := p.Region.File()
	return f, position + int64(p.at)
}

func (p *piece) Release() {
	*p.users--
	if *p.users == 0 {
		p.Region.Release()
	}
}
