package storage

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// keptMarkers is how many markers' offsets a log remembers, so that lag need not count them.
const keptMarkers = 1000

// checkTransaction refuses a batch that does not fit its producer's transaction. known is nil
// for an unknown producer, and v for a batch that is not transactional.
func (p *producers) checkTransaction(known *producer, h *Header, v *Verification) error {
	open := known != nil && known.open
	switch {
	case v == nil && open:
		return fmt.Errorf("producer %d has an open transaction, and the batch is not transactional: %w", h.ProducerID, kerr.InvalidTxnState)
	case v == nil:
		return nil
	case !open && !v.Verified:
		return ErrNotInTransaction
	case v.Verified && known != nil && known.ended(v.Number):
		return ErrNotInTransaction
	case open && h.ProducerEpoch != known.epoch:
		// The old epoch's marker is lost, and a commit of the new one would include its records.
		return ErrNotInTransaction
	case !open && p.opened >= p.max:
		return fmt.Errorf("the partition has %d open transactions, which is the limit: %w", p.opened, kerr.PolicyViolation)
	case known == nil && v.FromZero && h.BaseSequence != 0:
		return fmt.Errorf("producer %d begins with sequence %d, not 0: %w", h.ProducerID, h.BaseSequence, kerr.OutOfOrderSequenceNumber)
	}
	return nil
}

// ended reports whether the producer's transaction with a number is over.
func (known *producer) ended(number int32) bool {
	return known.number != NoNumber && !Later(number, known.number)
}

// transactional reports whether the log has seen a transaction of the producer.
func (known *producer) transactional() bool { return known.open || known.marker >= 0 }

// verified notes the number of a producer's open transaction. All earlier ones have ended,
// even if their markers were forgotten or went to an earlier topic of this name.
func (p *producers) verified(id int64, number int32) {
	p.byID[id].number = addSequence(number, -1)
}

// checkMarker refuses a marker, or reports whether its transaction has already ended. It
// never refuses a coordinator, which could only repeat the marker for ever.
func (p *producers) checkMarker(m Marker) (repeated bool, err error) {
	known := p.byID[m.ProducerID]
	switch {
	case m.ProducerID < 0 || m.ProducerEpoch < 0 || m.Number < NoNumber:
		return false, fmt.Errorf("producer %d with epoch %d and transaction %d: %w", m.ProducerID, m.ProducerEpoch, m.Number, kerr.InvalidRequest)
	case m.Number == NoNumber && m.Commit:
		return false, fmt.Errorf("only the coordinator can commit a transaction: %w", kerr.InvalidRequest)
	case known == nil:
		return false, nil
	case m.Number == NoNumber:
		return false, known.checkEpoch(m.ProducerEpoch)
	}
	return known.ended(m.Number), nil
}

// begin opens a transaction at an offset.
func (p *producers) begin(known *producer, first, now int64) {
	known.open, known.first, known.since = true, first, now
	p.opened++
	known.unlink()
	known.linkAfter(&p.open)
}

// end closes an open transaction.
func (p *producers) end(known *producer, commit bool) {
	if commit {
		p.recordsEnd = max(p.recordsEnd, known.batches[known.n-1].next())
	}
	known.open = false
	p.opened--
	known.unlink()
	known.linkAfter(&p.idle)
}

// applyMarker notes a marker that is in the log, and reports whether it aborts any records.
func (p *producers) applyMarker(known *producer, h *Header, m recordbatch.Marker) (_ Aborted, aborts bool) {
	if known.open {
		aborts = !m.Commit
		p.end(known, m.Commit)
	}
	if h.ProducerEpoch > known.epoch {
		known.epoch, known.n = h.ProducerEpoch, 0
	}
	if m.CoordinatorEpoch != NoNumber {
		known.number = m.CoordinatorEpoch
	}
	known.marker = h.BaseOffset
	p.markers = append(p.markers[max(len(p.markers)+1-keptMarkers, 0):], h.BaseOffset)
	return Aborted{ProducerID: known.id, First: known.first, Marker: h.BaseOffset, stable: p.state(h.Next()).Stable}, aborts
}

// state describes the transactions of a log that ends at end.
func (p *producers) state(end int64) TransactionState {
	s := TransactionState{Used: p.used, HighWatermark: end, Stable: end, RecordsEnd: p.recordsEnd, OpenProducer: -1}
	if oldest := p.open.newer; oldest != &p.open {
		s.Stable, s.OpenProducer, s.OpenSince = oldest.first, oldest.id, oldest.since
	}
	return s
}
