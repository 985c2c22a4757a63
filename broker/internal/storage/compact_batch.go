package storage

import (
	"math"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// sieve decides which records of a batch stay.
type sieve struct {
	log    *Log
	keys   *keyMap
	needed *offsetSet // of a batch in which it has none, all records are replaced
	end    int64      // records from here on stay: the map does not know of all that may follow them
	now    int64
	grace  int64 // milliseconds for which tombstones stay after this
	last   int64 // the offset of a record that stays in any case, or -1
	out    *Compacted
	// The earliest time at which a tombstone that stayed may go; 0 if there is none.
	horizon int64
	// The producers of which transactional records have stayed since their last marker.
	unmarked map[int64]bool
}

// verdict is what becomes of a batch.
type verdict int

const (
	drops    verdict = iota // nothing is left of it
	stays                   // as it is
	rewrites                // as the sieve returned it
)

// batch returns what is left of a batch. pinned says that its header has to stay.
func (s *sieve) batch(b []byte, h *Header, pinned, aborted bool) ([]byte, verdict, error) {
	if h.NumRecords == 0 {
		if pinned || s.log.recallsBatch(h) {
			return nil, stays, nil
		}
		return nil, drops, nil
	}
	if h.control() {
		return nil, s.control(b, h, pinned), nil
	}
	if aborted || s.replaced(h) { // aborted ones beyond end, too: the segment loses its list of aborts
		s.out.RecordsBefore += int64(h.NumRecords)
		return s.without(h, pinned)
	}
	records, err := s.log.opts.records(b, h)
	var kept []recordbatch.Record
	var tombstones bool
	if err == nil {
		err = eachRecord(records, h, func(rec recordbatch.Record) bool {
			if s.keeps(&rec, h) {
				kept = append(kept, rec)
				tombstones = tombstones || rec.Value == nil && rec.Key != nil
			}
			return true
		})
	}
	s.out.RecordsBefore += int64(h.NumRecords)
	if err != nil || len(kept) > 0 {
		s.keepsRecords(h)
	}
	if err != nil {
		// Nobody can say what is in it, so nobody can say that it is not needed.
		s.out.Undecodable++
		s.out.RecordsAfter += int64(h.NumRecords)
		return nil, stays, nil
	}
	s.out.RecordsAfter += int64(len(kept))
	marked := h.Attributes&recordbatch.DeleteHorizon != 0
	mark := tombstones && !marked && h.lastOffset() < s.end
	overdue := marked && h.FirstTimestamp <= s.now && h.lastOffset() == s.last // it goes with the next records
	if tombstones && (marked || mark) && !overdue {
		horizon := h.FirstTimestamp
		if mark {
			horizon = s.now + min(s.grace, math.MaxInt64-s.now)
		}
		if s.horizon == 0 || horizon < s.horizon {
			s.horizon = max(horizon, 1)
		}
	}
	switch {
	case len(kept) == int(h.NumRecords) && !mark:
		return nil, stays, nil
	case len(kept) > 0:
		out, err := s.rewrite(h, kept, tombstones, mark)
		return out, rewrites, err
	}
	return s.without(h, pinned)
}

// replaced tells by its header alone that no record of a batch stays, of most of those
// of which that is so.
func (s *sieve) replaced(h *Header) bool {
	return h.Next() <= s.end && s.needed.none(h.BaseOffset, h.Next())
}

// without is what is left of a batch of which no record stays.
func (s *sieve) without(h *Header, pinned bool) ([]byte, verdict, error) {
	if pinned || s.log.recallsBatch(h) {
		return emptied(h), rewrites, nil
	}
	return nil, drops, nil
}

// keeps decides about one record.
func (s *sieve) keeps(rec *recordbatch.Record, h *Header) bool {
	offset := h.BaseOffset + int64(rec.OffsetDelta)
	if offset >= s.end || offset == s.last {
		return true
	}
	if rec.Key == nil {
		s.out.Keyless++
		return false
	}
	if s.keys.newest(hashKey(rec.Key)) > offset {
		return false
	}
	if rec.Value == nil && h.Attributes&recordbatch.DeleteHorizon != 0 && h.FirstTimestamp <= s.now {
		s.out.Tombstones++
		return false
	}
	return true
}

// rewrite makes a batch of the records that stay. It goes by the offsets, producer and
// sequences of the batch that it comes from.
func (s *sieve) rewrite(h *Header, kept []recordbatch.Record, tombstones, mark bool) ([]byte, error) {
	next := *h
	next.NumRecords = int32(len(kept))
	next.MaxTimestamp = math.MinInt64
	for i := range kept {
		next.MaxTimestamp = max(next.MaxTimestamp, h.FirstTimestamp+kept[i].TimestampDelta)
	}
	if h.Attributes&recordbatch.LogAppendTime != 0 {
		next.MaxTimestamp = h.MaxTimestamp // it is the time of them all
	}
	switch {
	case mark:
		next.Attributes |= recordbatch.DeleteHorizon
		next.FirstTimestamp = s.now + min(s.grace, math.MaxInt64-s.now)
	case h.Attributes&recordbatch.DeleteHorizon != 0 && !tombstones:
		next.Attributes &^= recordbatch.DeleteHorizon
		next.FirstTimestamp = h.FirstTimestamp + kept[0].TimestampDelta
	}
	var records []byte
	for i := range kept {
		kept[i].TimestampDelta += h.FirstTimestamp - next.FirstTimestamp
		records = kept[i].Append(records)
	}
	records, err := Compress(h.codec(), records)
	if err != nil {
		return nil, err
	}
	return next.format().Encode(records), nil
}

// emptied is a batch without its records: producers are recalled by it, and a reader
// learns from it where the segment ends.
func emptied(h *Header) []byte {
	next := *h
	next.NumRecords = 0
	next.Attributes &^= recordbatch.CodecMask | recordbatch.DeleteHorizon
	next.FirstTimestamp = h.MaxTimestamp
	return next.format().Encode(nil)
}

// recallsBatch tells whether a batch is one of the last of its producer, by which it
// is known when it is sent again.
func (l *Log) recallsBatch(h *Header) bool {
	if !h.idempotent() {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.producers.holds(h)
}
