// Package untimed keeps a search by time from skipping records of unknown age.
//
// Producers of Kafka 0.8 and 0.9 send no timestamps, and a broker's search by time passes over their
// records. Such a record counts as older than a time only if a record with an earlier timestamp than
// that time follows it.
//
// Kafka searches only the first segment whose time is not too early, and takes the file's time for a segment
// without timestamps. So it may find nothing although later segments have records from that time on. The same
// happens if that segment's only late records are deleted. Timestamps may be in any order, so an older record at
// the end of the log proves nothing about those before it. If the broker finds nothing, only the log's largest
// timestamp or a scan can confirm that.
package untimed

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

const (
	// maxBatch bounds a decompressed batch.
	maxBatch = 1 << 30
	// maxScanFetches bounds the scan for a record that the broker has missed.
	maxScanFetches = 256
	// shortScan is a number of offsets that is quicker to scan than to narrow down by searches.
	shortScan = 1000
	// The old formats have their timestamp, if any, right after these bytes.
	atMagic, oldHeaderSize = 16, 18
)

// A Log is one partition.
type Log struct {
	Start, End int64
	// Search returns the broker's answer for a time in milliseconds: the offset of the first record
	// from that time on, or -1 if the broker finds none.
	Search func(timestamp int64) (int64, error)
	// MaxTimestamp returns the largest timestamp in the log, or -1 if the broker does not tell, as before Kafka 3.0.
	MaxTimestamp func() (int64, error)
	// Read returns the records of one uncommitted fetch at an offset, in any format.
	Read func(offset int64) ([]byte, error)
}

// AskMaxTimestamp is the time with which ListOffsets asks for a log's largest timestamp.
const AskMaxTimestamp = -3

// MaxTimestampIn returns the answer to AskMaxTimestamp about one partition, or -1. res may be nil.
func MaxTimestampIn(res *kmsg.ListOffsetsResponse) int64 {
	// Before version 7, a broker takes the question for an ordinary time, and answers with its first record.
	if res == nil || res.Version < 7 || len(res.Topics) != 1 || len(res.Topics[0].Partitions) != 1 {
		return -1
	}
	if answer := res.Topics[0].Partitions[0]; answer.ErrorCode == 0 {
		return answer.Timestamp
	}
	return -1
}

// Rewind returns the offset at which a reader misses no record that may be from a time on. answer is
// the broker's for that time, or -1. The result is that answer, or else the end of the log, unless the log has
// records without a timestamp before that, or records that the broker may have missed.
//
// A log with timestamps costs one fetch, and any other a few for each doubling of its length. Where
// both kinds of records alternate, the result may therefore be earlier than it has to be. So may the
// result of a scan that ends at its limit.
func (l Log) Rewind(answer int64, at, now time.Time) (int64, error) {
	found := answer
	if answer < 0 {
		found = l.End
	}
	if !at.Before(now) { // each record has arrived before now
		return found, nil
	}
	s := search{Log: l, time: at.UnixMilli()}
	result, err := s.rewindOverUntimed(found)
	if err != nil || answer >= 0 || result <= l.Start {
		return result, err
	}
	missed, err := s.findMissed(result)
	if err != nil || missed == result {
		return result, err
	}
	return s.rewindOverUntimed(missed)
}

// findMissed returns the first offset before limit that may have a timestamp from the time on, or else limit.
func (s *search) findMissed(limit int64) (int64, error) {
	largest, err := s.MaxTimestamp()
	if allOlder := largest >= 0 && largest < s.time; err != nil || allOlder {
		return limit, err
	}
	from, err := s.skipSearched(limit)
	if err != nil {
		return limit, err
	}
	for fetches := 0; from < limit && fetches < maxScanFetches; fetches++ {
		p, err := s.probe(from, limit)
		if err != nil || p.newer < limit {
			return p.newer, err
		}
		from = p.reached
	}
	return min(from, limit), nil
}

// skipSearched returns an offset before which no record has a timestamp from the time on. A record that the broker does
// find for an earlier time is such an offset, so skipSearched looks for the latest time for which the broker finds one.
func (s *search) skipSearched(limit int64) (int64, error) {
	from := s.Start
	succeeds, fails := int64(-1), s.time
	// If the timestamps are in order, the first guess leads to the end of the log.
	for guess := s.latestOlder; limit-from > shortScan && succeeds+1 < fails; guess = succeeds + (fails-succeeds)/2 {
		offset, err := s.Search(guess)
		switch {
		case err != nil:
			return from, err
		case offset < 0:
			fails = guess
		default:
			succeeds = guess
			from = max(from, offset)
		}
	}
	return from, nil
}

// rewindOverUntimed moves found back over the records of unknown age. It reads only samples, so it may overlook
// a record before found that has a timestamp from the time on.
func (s *search) rewindOverUntimed(found int64) (int64, error) {
	if found <= s.Start {
		return found, nil
	}
	last, err := s.probe(found-1, found)
	if err != nil || last.older == found-1 {
		return found, err
	}
	older, err := s.findOlder(found)
	switch {
	case err != nil:
		return found, err
	case older >= 0:
	case last.newer < found: // the broker has missed records, so it may have missed older ones too
		older = s.Start - 1
	default:
		first, err := s.probe(s.Start, found)
		return min(first.doubtful, found), err
	}
	// The record at older has an earlier timestamp, and no probe has shown another from limit on.
	limit, result := found, found
	for step := int64(1); older+1 < limit; step = min(4*step, limit-older) {
		from := max(limit-step, older+(limit-older)/2)
		p, err := s.probe(from, limit)
		switch {
		case err != nil:
			return found, err
		case p.older >= 0:
			older = p.older
			if p.newer < limit {
				limit, result = p.newer, p.newer
			}
			continue
		case p.doubtful < limit:
			result = p.doubtful
		}
		limit = from
	}
	return result, nil
}

// A search looks for the records from a time on.
type search struct {
	Log
	time        int64
	latestOlder int64 // the largest timestamp before time that a probe has seen, or 0
	scanner     recordbatch.Scanner
}

// findOlder returns an offset before limit whose record has an earlier timestamp, or -1.
func (s *search) findOlder(limit int64) (int64, error) {
	first, err := s.Search(0)
	if err != nil || first < 0 || first >= limit {
		return -1, err
	}
	p, err := s.probe(first, limit)
	return p.older, err
}

// A sample is what one fetch shows of a range of offsets.
type sample struct {
	older    int64 // the last record with an earlier timestamp, or -1; none counts after newer
	newer    int64 // the first record whose timestamp is not earlier, or the limit
	doubtful int64 // the first offset that has such a record or one without a timestamp, or that the fetch has not reached
	reached  int64 // the offset after the fetched records
}

// probe samples the offsets from one up to a limit.
func (s *search) probe(from, limit int64) (sample, error) {
	entries, err := s.Read(from)
	if err != nil {
		return sample{}, fmt.Errorf("read offset %d: %w", from, err)
	}
	p, reached := sample{older: -1, newer: limit, doubtful: limit}, from
	visit := func(offset, timestamp int64) {
		switch {
		case offset < from || offset >= p.newer:
		case timestamp < 0:
			p.doubtful = min(p.doubtful, offset)
		case timestamp < s.time:
			p.older = offset
			s.latestOlder = max(s.latestOlder, timestamp)
		default:
			p.newer = offset
			p.doubtful = min(p.doubtful, offset)
		}
	}
	for len(entries) >= oldHeaderSize+8 && reached < limit {
		size := recordbatch.LengthPrefix + int64(binary.BigEndian.Uint32(entries[8:]))
		if size > int64(len(entries)) || size < oldHeaderSize+8 { // a fetch may end within an entry
			break
		}
		next, err := visitEntry(&s.scanner, entries[:size], reached, visit)
		if err != nil {
			return p, fmt.Errorf("read offset %d: %w", reached, err)
		}
		entries, reached = entries[size:], max(reached, next)
	}
	if reached == from {
		return p, fmt.Errorf("read offset %d: %w", from, retrylog.ErrEmpty)
	}
	p.doubtful = min(p.doubtful, reached)
	p.reached = reached
	return p, nil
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
