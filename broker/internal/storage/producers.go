package storage

import (
	"fmt"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

const (
	// keptBatches is how many of its last batches a producer may send again and be
	// recognised: Kafka's clients have at most five requests under way.
	keptBatches = 5

	// maxProducers bounds the table of a partition; each entry takes about 300
	// bytes. Beyond it the producer that was silent for the longest time is
	// forgotten, and may go on: an unknown producer is accepted at any sequence.
	maxProducers = 100_000
)

// producers is what a partition knows about its idempotent producers. It has no
// clock and does no I/O: batches and times go in, answers come out.
//
// Its invariant: the state is a function of the batches in the log below its
// offset, apart from what was forgotten for age or room.
type producers struct {
	byID map[int64]*producer
	// A ring through every producer without an open transaction: idle.older appended last,
	// idle.newer was silent for the longest time. Only these can be forgotten.
	idle producer
	// A ring through the others: open.newer has the oldest transaction.
	open   producer
	opened int // its length
	max    int
	// missed holds, of producers that are not known, the first batch that was refused for
	// the disk's sake, or lost with it. An unknown producer may begin at any sequence, so
	// without it what it sent after that could get in before.
	missed map[int64]missedBatch

	used       bool    // the log has had a transaction
	recordsEnd int64   // the offset after the last plain or committed record
	markers    []int64 // the offsets of the latest; views share it
}

type missedBatch struct {
	epoch    int16
	sequence int32
}

type producer struct {
	id      int64
	epoch   int16
	seen    int64 // milliseconds: when its last batch or marker was appended
	n       int   // batches in use; 0 if a marker has brought the epoch
	batches [keptBatches]producedBatch
	newer   *producer
	older   *producer

	open         bool  // it has an open transaction
	number       int32 // of its last transaction that has ended, or NoNumber
	marker       int64 // the offset of its last marker, or -1
	first, since int64 // the offset and the time at which the open transaction began
}

// producedBatch is one of the last batches of a producer, the oldest first.
type producedBatch struct {
	firstSequence, lastSequence int32
	base                        int64
	timestamp                   int64
}

// next is the offset after the batch. The number of records follows from the sequences.
func (b *producedBatch) next() int64 {
	return b.base + int64(sequenceDistance(b.firstSequence, b.lastSequence)) + 1
}

func newProducers(limit int) *producers {
	p := &producers{byID: map[int64]*producer{}, max: limit}
	p.idle.newer, p.idle.older = &p.idle, &p.idle
	p.open.newer, p.open.older = &p.open, &p.open
	return p
}

// addSequence adds to a sequence number; after the largest comes 0.
func addSequence(sequence, n int32) int32 {
	return int32((int64(sequence) + int64(n)) & math.MaxInt32)
}

func sequenceDistance(first, last int32) int32 {
	return int32((int64(last) - int64(first)) & math.MaxInt32)
}

// check says what to do with a batch: store it (nil, nil), answer with the
// batch that was stored the first time, or refuse it. It changes nothing.
func (p *producers) check(h *Header, v *Verification) (*producedBatch, error) {
	known := p.byID[h.ProducerID]
	if err := known.checkEpoch(h.ProducerEpoch); err != nil {
		return nil, err
	}
	if err := p.checkTransaction(known, h, v); err != nil {
		return nil, err
	}
	if known != nil && h.ProducerEpoch == known.epoch {
		for i := range known.n {
			b := &known.batches[i]
			if b.firstSequence == h.BaseSequence && b.lastSequence == h.lastSequence() {
				return b, nil
			}
		}
	}
	return nil, p.checkSequence(known, h)
}

// checkEpoch refuses an old epoch. known is nil for an unknown producer.
func (known *producer) checkEpoch(epoch int16) error {
	if known != nil && epoch < known.epoch {
		return fmt.Errorf("producer %d has epoch %d, the partition has seen %d: %w", known.id, epoch, known.epoch, kerr.InvalidProducerEpoch)
	}
	return nil
}

func (p *producers) checkSequence(known *producer, h *Header) error {
	if known == nil {
		if m, ok := p.missed[h.ProducerID]; ok && m.epoch == h.ProducerEpoch && m.sequence != h.BaseSequence {
			return fmt.Errorf("producer %d sends sequence %d, and %d could not be stored before: %w",
				h.ProducerID, h.BaseSequence, m.sequence, kerr.OutOfOrderSequenceNumber)
		}
		// Its state may have been forgotten, so it cannot be told from a new one.
		return nil
	}
	if h.ProducerEpoch > known.epoch || known.n == 0 {
		if h.BaseSequence != 0 {
			return fmt.Errorf("producer %d begins epoch %d with sequence %d, not 0: %w",
				h.ProducerID, h.ProducerEpoch, h.BaseSequence, kerr.OutOfOrderSequenceNumber)
		}
		return nil
	}
	if want := addSequence(known.batches[known.n-1].lastSequence, 1); h.BaseSequence != want {
		return fmt.Errorf("producer %d sends sequence %d where %d is expected: %w",
			h.ProducerID, h.BaseSequence, want, kerr.OutOfOrderSequenceNumber)
	}
	return nil
}

// apply notes a batch that is in the log, and reports whether it aborts any records. m is the
// record of a control batch. It accepts whatever the log holds: the checks were made before
// it was stored.
func (p *producers) apply(h *Header, m recordbatch.Marker, now int64) (aborted Aborted, aborts bool) {
	if h.transactional() {
		p.used = true
	} else {
		p.recordsEnd = h.Next()
	}
	if !h.idempotent() {
		return aborted, false
	}
	known := p.byID[h.ProducerID]
	if known == nil {
		known = &producer{id: h.ProducerID, epoch: h.ProducerEpoch, number: NoNumber, marker: -1}
		p.add(known)
		delete(p.missed, h.ProducerID)
	}
	if h.control() {
		aborted, aborts = p.applyMarker(known, h, m)
	} else {
		known.remember(h)
	}
	known.seen = max(known.seen, now)
	switch {
	case known.open:
	case h.transactional() && h.hasRecords(): // a batch that compaction has emptied may have no marker
		p.begin(known, h.BaseOffset, now)
	default:
		known.unlink()
		known.linkAfter(&p.idle)
	}
	return aborted, aborts
}

// remember makes a batch the producer's last.
func (known *producer) remember(h *Header) {
	if known.epoch != h.ProducerEpoch {
		known.epoch, known.n = h.ProducerEpoch, 0
	}
	if known.n == keptBatches {
		copy(known.batches[:], known.batches[1:])
		known.n--
	}
	known.batches[known.n] = producedBatch{
		firstSequence: h.BaseSequence, lastSequence: h.lastSequence(), base: h.BaseOffset, timestamp: h.MaxTimestamp,
	}
	known.n++
}

// miss notes a batch that could not be stored, and will be sent again.
func (p *producers) miss(h *Header) {
	if h.idempotent() {
		p.expect(h.ProducerID, missedBatch{h.ProducerEpoch, h.BaseSequence})
	}
}

func (p *producers) expect(id int64, m missedBatch) {
	before, ok := p.missed[id]
	if p.byID[id] != nil || ok && before.epoch >= m.epoch {
		return
	}
	if p.missed == nil || len(p.missed) >= p.max {
		p.missed = map[int64]missedBatch{}
	}
	p.missed[id] = m
}

// succeed takes over from the table of a log that has failed, of which all from end on is
// lost. What was acknowledged of that, below acked, nobody sends again.
func (p *producers) succeed(before *producers, end, acked int64) {
	for id, known := range before.byID {
		batches := known.batches[:known.n]
		lost := slices.IndexFunc(batches, func(b producedBatch) bool { return b.base >= end })
		if lost < 0 {
			continue
		}
		next := addSequence(batches[known.n-1].lastSequence, 1)
		if again := slices.IndexFunc(batches, func(b producedBatch) bool { return b.base >= max(end, acked) }); again >= 0 {
			next = batches[again].firstSequence
		}
		// A transactional producer stays known. It finds the gap, and must abort.
		if now := p.byID[id]; now != nil && !now.transactional() && batches[lost].base < acked {
			p.forget(now) // it would wait for the first that is lost
		}
		p.expect(id, missedBatch{known.epoch, next})
	}
	for id, m := range before.missed {
		p.expect(id, m)
	}
}

// holds tells whether a stored batch is one of those that are remembered.
func (p *producers) holds(h *Header) bool {
	known := p.byID[h.ProducerID]
	if known != nil && h.control() {
		return known.marker == h.BaseOffset
	}
	if known == nil || known.epoch != h.ProducerEpoch {
		return false
	}
	for i := range known.n {
		if known.batches[i].base == h.BaseOffset {
			return true
		}
	}
	return false
}

// add makes a producer the one that appended last.
func (p *producers) add(known *producer) {
	p.shrink(p.max - 1)
	p.byID[known.id] = known
	known.linkAfter(&p.idle)
}

// shrink forgets producers until n are left, or only those with open transactions.
func (p *producers) shrink(n int) {
	for len(p.byID) > max(n, p.opened) {
		p.forget(p.idle.newer)
	}
}

// all yields the idle producers and then the others, the oldest of each first.
func (p *producers) all(yield func(*producer) bool) {
	for _, ring := range []*producer{&p.idle, &p.open} {
		for known := ring.newer; known != ring; known = known.newer {
			if !yield(known) {
				return
			}
		}
	}
}

// expire forgets producers that were silent since before the given time.
func (p *producers) expire(before int64) int {
	n := 0
	for last := p.idle.newer; last != &p.idle && last.seen < before; last = p.idle.newer {
		p.forget(last)
		n++
	}
	return n
}

func (p *producers) forget(known *producer) {
	known.unlink()
	delete(p.byID, known.id)
}

// The ring: idle.older is the producer that appended last, and following older
// from there ends at idle.newer, the one silent for the longest time.
func (known *producer) linkAfter(at *producer) {
	known.newer, known.older = at, at.older
	at.older.newer = known
	at.older = known
}

func (known *producer) unlink() {
	known.newer.older, known.older.newer = known.older, known.newer
}
