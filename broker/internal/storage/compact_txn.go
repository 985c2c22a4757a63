package storage

import (
	"sort"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// Compaction takes only segments that lie wholly below the last stable offset, the oldest
// first, and removes all their aborted records. Recovery relies on that: below
// compactionState.gaps every record is plain or committed, and every transactional record is
// followed by its marker.

// syncedState returns a state of the transactions that no crash can take back.
func (r *compactRun) syncedState() (TransactionState, error) {
	state := r.l.view.Load().transactionState()
	if !state.Used {
		return state, nil
	}
	return state, r.l.AwaitSynced(r.ctx, state.HighWatermark)
}

// abortsByProducer has the aborted transactions that reach into a segment, in order.
type abortsByProducer map[int64][]Aborted

func (r *compactRun) abortsIn(s *segment) (abortsByProducer, error) {
	list, err := r.l.view.Load().aborted(s.base, s.next)
	by := abortsByProducer{}
	for _, a := range list {
		by[a.ProducerID] = append(by[a.ProducerID], a)
	}
	return by, err
}

// covers reports whether a batch has aborted records.
func (by abortsByProducer) covers(h *Header) bool {
	list := by[h.ProducerID]
	i := sort.Search(len(list), func(i int) bool { return list[i].Marker > h.BaseOffset })
	return i < len(list) && list[i].First <= h.BaseOffset
}

// keepsRecords notes that records of a batch stay, so that their marker stays too.
func (s *sieve) keepsRecords(h *Header) {
	if h.transactional() {
		s.unmarked[h.ProducerID] = true
	}
}

// control decides about a control batch. A marker stays as long as its transaction has
// records, and while it is the last of a producer that the log remembers.
func (s *sieve) control(b []byte, h *Header, pinned bool) verdict {
	s.out.RecordsBefore += int64(h.NumRecords)
	if _, ok := recordbatch.ParseMarker(b[headerSize:]); ok {
		needed := s.unmarked[h.ProducerID]
		delete(s.unmarked, h.ProducerID)
		if !needed && !pinned && !s.log.recallsBatch(h) {
			return drops
		}
	}
	s.out.RecordsAfter += int64(h.NumRecords)
	return stays
}
