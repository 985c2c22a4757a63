package storage

import (
	"encoding/binary"
	"errors"
)

// Version 1 of a snapshot is for logs that have had a transaction. A producer may have no
// batches. After the last producer come a snapshotTotals, its snapshotTransactions with the
// open ones last and oldest first, the markers' offsets as i64, and the abortSums.

type snapshotTotals struct {
	RecordsEnd                  int64
	Transactions, Markers, Sums uint32
}

// snapshotTransaction has the fields of a transactional producer.
type snapshotTransaction struct {
	ID           int64
	Number       int32
	Marker       int64
	Open         bool
	First, Since int64
}

func (p *producers) appendTransactions(b []byte, sums []abortSum) []byte {
	var list []snapshotTransaction
	for known := range p.all {
		if known.transactional() {
			list = append(list, snapshotTransaction{known.id, known.number, known.marker, known.open, known.first, known.since})
		}
	}
	totals := snapshotTotals{p.recordsEnd, uint32(len(list)), uint32(len(p.markers)), uint32(len(sums))}
	for _, part := range []any{totals, list, p.markers, sums} {
		b, _ = binary.Append(b, binary.BigEndian, part) // fails only for types without a fixed size
	}
	return b
}

// decodeTransactions reads what version 1 adds, and returns the bytes after it.
func (s *loadedSnapshot) decodeTransactions(b []byte) ([]byte, error) {
	var totals snapshotTotals
	n, err := binary.Decode(b, binary.BigEndian, &totals)
	if err != nil || int64(max(totals.Transactions, totals.Markers, totals.Sums)) > int64(len(b)/8) {
		return nil, errSnapshotCut
	}
	b = b[n:]
	p, list, sums := s.producers, make([]snapshotTransaction, totals.Transactions), make([]abortSum, totals.Sums)
	p.used, p.recordsEnd, p.markers = true, totals.RecordsEnd, make([]int64, totals.Markers)
	for _, part := range []any{list, p.markers, sums} {
		if n, err = binary.Decode(b, binary.BigEndian, part); err != nil {
			return nil, errSnapshotCut
		}
		b = b[n:]
	}
	for _, t := range list {
		known := p.byID[t.ID]
		if known == nil || known.open || t.Open && known.n == 0 {
			return nil, errors.New("its transactions do not match its producers")
		}
		known.number, known.marker = t.Number, t.Marker
		if t.Open {
			p.begin(known, t.First, t.Since)
		}
	}
	s.aborts = make(map[int64]abortSum, len(sums))
	for _, sum := range sums {
		s.aborts[sum.Segment] = sum
	}
	return b, nil
}
