// Package untimed keeps a search by time from skipping records of unknown age.
//
// Producers of Kafka 0.8 and 0.9 send no timestamps, and a broker's search by time passes over their
// records. Such a record counts as older than a time only if a record with an earlier timestamp than
// that time follows it.
package untimed

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/muster-io/muster/internal/base/lasting"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

const (
	// maxBatch bounds a decompressed batch.
	maxBatch = 1 << 30
	// The old formats have their timestamp, if any, right after these bytes.
	atMagic, oldHeaderSize = 16, 18
)

// A Log is one partition.
type Log struct {
	Start int64
	// FirstTimed returns the offset of the first record that has a timestamp, or -1.
	FirstTimed func() (int64, error)
	// Read returns the records of one uncommitted fetch at an offset, in any format.
	Read func(offset int64) ([]byte, error)
}

// Rewind returns the offset at which a reader misses no record that may be from a time on. found is
// the first record whose timestamp says so, or else the end of the log. The result is found, unless
// records without a timestamp precede that.
//
// A log with timestamps costs one fetch, and any other a few for each doubling of its length. Where
// both kinds of records alternate, the result may therefore be earlier than it has to be.
func (l Log) Rewind(found int64, at, now time.Time) (int64, error) {
	if found <= l.Start || !at.Before(now) { // each record has arrived before now
		return found, nil
	}
	var scanner recordbatch.Scanner
	last, err := l.probe(&scanner, found-1, found)
	if err != nil || last.timed == found-1 {
		return found, err
	}
	older, err := l.FirstTimed()
	if err != nil {
		return found, err
	}
	if older < 0 || older >= found {
		first, err := l.probe(&scanner, l.Start, found)
		return min(first.untimed, found), err
	}
	// The record at older has an earlier timestamp, and no probe has shown another from limit on.
	limit, result := found, found
	for step := int64(1); older+1 < limit; step = min(4*step, limit-older) {
		from := max(limit-step, older+(limit-older)/2)
		p, err := l.probe(&scanner, from, limit)
		switch {
		case err != nil:
			return found, err
		case p.timed >= 0:
			older = p.timed
			continue
		case p.untimed < limit:
			result = p.untimed
		}
		limit = from
	}
	return result, nil
}

// A sample is what one fetch shows of a range of offsets.
type sample struct {
	timed   int64 // the last record with a timestamp, or -1
	untimed int64 // the first offset that has a record without one, or that the fetch has not reached
}

// probe samples the offsets from one up to a limit.
func (l Log) probe(scanner *recordbatch.Scanner, from, limit int64) (sample, error) {
	entries, err := l.Read(from)
	if err != nil {
		return sample{}, fmt.Errorf("read offset %d: %w", from, err)
	}
	s, reached := sample{timed: -1, untimed: limit}, from
	visit := func(offset, timestamp int64) {
		switch {
		case offset < from || offset >= limit:
		case timestamp >= 0:
			s.timed = offset
		default:
			s.untimed = min(s.untimed, offset)
		}
	}
	for len(entries) >= oldHeaderSize+8 && reached < limit {
		size := recordbatch.LengthPrefix + int64(binary.BigEndian.Uint32(entries[8:]))
		if size > int64(len(entries)) || size < oldHeaderSize+8 { // a fetch may end within an entry
			break
		}
		next, err := visitEntry(scanner, entries[:size], reached, visit)
		if err != nil {
			return s, fmt.Errorf("read offset %d: %w", reached, err)
		}
		entries, reached = entries[size:], max(reached, next)
	}
	if reached == from {
		return s, fmt.Errorf("read offset %d: %w", from, lasting.ErrEmpty)
	}
	s.untimed = min(s.untimed, reached)
	return s, nil
}

// visitEntry visits the records of a batch or an old message, and returns the offset after them. from is
// the first offset that it can have.
func visitEntry(scanner *recordbatch.Scanner, entry []byte, from int64, visit func(offset, timestamp int64)) (next int64, _ error) {
	if magic := entry[atMagic]; magic < recordbatch.Magic {
		// A compressed message has the offset of the last one that it wraps, and stands for them all.
		last, timestamp := int64(binary.BigEndian.Uint64(entry)), int64(-1)
		if magic == 1 {
			timestamp = int64(binary.BigEndian.Uint64(entry[oldHeaderSize:]))
		}
		visit(min(from, last), timestamp)
		visit(last, timestamp)
		return last + 1, nil
	}
	batch, _, err := recordbatch.Cut(entry)
	if err != nil || batch.NumRecords == 0 {
		return batch.Next(), err
	}
	_, err = scanner.Scan(&batch.Header, batch.Body, maxBatch, func(delta int32, timestamp int64) {
		if batch.Attributes&recordbatch.LogAppendTime != 0 {
			timestamp = batch.MaxTimestamp
		}
		visit(batch.BaseOffset+int64(delta), timestamp)
	})
	return batch.Next(), err
}
