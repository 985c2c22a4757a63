package storage

import (
	"errors"
	"fmt"
	"io"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// TimedOffset is a record's offset with its timestamp and the leader epoch of its batch.
type TimedOffset struct {
	Offset    int64
	Timestamp int64
	Epoch     int32
}

// timesOf returns the time index of a segment and its latest batch.
func (v *view) timesOf(i int) (entries[timeEntry], timeEntry) {
	if i == len(v.segments)-1 {
		return v.times, v.latest
	}
	return v.segments[i].times, v.segments[i].latest
}

// OffsetForTime returns the first durable record whose timestamp is ts or later; ok
// is false if there is none.
func (l *Log) OffsetForTime(ts int64) (TimedOffset, bool, error) {
	v, err := l.acquire()
	if err != nil {
		return TimedOffset{}, false, err
	}
	defer v.readers.leave()
	for i := range v.segments {
		times, latest := v.timesOf(i)
		// -1 stands for a segment without timestamps, which has no time index. Its
		// records can match only a time before 1970.
		if latest.timestamp < ts && ts >= 0 {
			continue
		}
		from, end := v.segments[i].base, v.durable
		if i+1 < len(v.segments) {
			end = v.segments[i+1].base
		}
		from = max(from, l.Start())
		if from >= end {
			continue
		}
		e, ok, err := lastNotAfter(times, func(e timeEntry) bool { return e.timestamp > ts })
		if err != nil {
			return TimedOffset{}, false, fmt.Errorf("look up time %d in %s: %w", ts, l.dir, err)
		}
		if ok && e.offset >= from && e.offset < end {
			from = e.offset
		}
		at, ok, err := l.firstSince(v, i, from, ts)
		if ok || err != nil {
			return at, ok, err
		}
	}
	return TimedOffset{}, false, nil
}

// firstSince walks over a segment from the batch that holds an offset on.
func (l *Log) firstSince(v *view, i int, from, ts int64) (TimedOffset, bool, error) {
	if from >= v.durable {
		return TimedOffset{}, false, nil
	}
	c, _, err := l.locate(v, i, from)
	if err != nil {
		return TimedOffset{}, false, err
	}
	c.decoders = l.opts.Decoders
	for {
		h, err := c.timedHeader()
		if errors.Is(err, io.EOF) {
			return TimedOffset{}, false, nil
		}
		if err != nil {
			return TimedOffset{}, false, l.damaged(c.seg, c.position, from, err)
		}
		if h.MaxTimestamp >= ts && h.hasRecords() {
			at, ok, err := l.recordSince(c, &h, ts)
			if ok || err != nil {
				return at, ok, err
			}
			// A compressed batch whose header claims more than its records hold.
		}
		c.skip(&h)
	}
}

// recordSince returns the first record with timestamp ts or later in the batch
// under the cursor.
func (l *Log) recordSince(c *cursor, h *Header, ts int64) (found TimedOffset, ok bool, err error) {
	err = l.visit(c, h, func(at TimedOffset) bool {
		if at.Timestamp >= ts {
			found, ok = at, true
		}
		return !ok
	})
	return found, ok, err
}

// visit calls f for the records of the batch under the cursor until it returns
// false; for those that were deleted it does not. If it cannot read them, the start of the
// batch stands for them all.
func (l *Log) visit(c *cursor, h *Header, f func(TimedOffset) bool) error {
	b, err := c.batch(h)
	if err != nil {
		return err
	}
	if why := c.seg.checkStored(b, h, h.BaseOffset); why != "" {
		return &CorruptionError{
			Dir: l.dir, Segment: c.seg.base, Position: c.position, Offset: h.BaseOffset, Reason: why}
	}
	from := max(h.BaseOffset, l.Start())
	start := TimedOffset{Offset: from, Timestamp: h.MaxTimestamp, Epoch: h.LeaderEpoch}
	if h.Attributes&recordbatch.LogAppendTime != 0 {
		f(start) // all records have the batch's time
		return nil
	}
	more, last := true, int32(-1)
	var disorder error
	_, err = l.opts.summarize(b, h, recordbatch.MaxScanned, func(delta int32, timestamp int64) {
		if delta <= last || delta > h.LastOffsetDelta {
			disorder = errors.New("the offset of a record is out of order or outside the batch")
		}
		last = delta
		if offset := h.BaseOffset + int64(delta); more && disorder == nil && offset >= from {
			more = f(TimedOffset{Offset: offset, Timestamp: timestamp, Epoch: h.LeaderEpoch})
		}
	})
	if err = errors.Join(err, disorder); err != nil && more {
		// Its producer has sent what nobody can read. Passing over it could pass
		// over records; the start of the batch is at most too early.
		tell(l.opts.Listener.BatchUndecodable, BatchUndecodable{Dir: l.dir, Offset: h.BaseOffset, Err: err})
		f(start)
	}
	return nil
}

// MaxTimestamp returns the first of the durable records with the largest timestamp.
// ok is false if no durable record has a timestamp. As in Kafka, it may be the last marker.
func (l *Log) MaxTimestamp() (TimedOffset, bool, error) {
	v, err := l.acquire()
	if err != nil {
		return TimedOffset{}, false, err
	}
	defer v.readers.leave()
	record, ok, err := l.latestRecord(v)
	if err != nil {
		return record, false, err
	}
	marker, there, err := l.lastMarker(v)
	if there && (!ok || marker.Timestamp > record.Timestamp) {
		return marker, true, nil
	}
	return record, ok && err == nil, err
}

// lastMarker returns the last marker, unless it has been removed. The time indexes have none.
func (l *Log) lastMarker(v *view) (TimedOffset, bool, error) {
	if v.transactions == nil {
		return TimedOffset{}, false, nil
	}
	markers := v.transactions.markers
	if len(markers) == 0 || markers[len(markers)-1] < l.Start() {
		return TimedOffset{}, false, nil
	}
	offset := markers[len(markers)-1]
	_, h, err := l.locate(v, v.find(offset), offset)
	return TimedOffset{Offset: offset, Timestamp: h.MaxTimestamp, Epoch: h.LeaderEpoch}, err == nil && h.BaseOffset == offset, err
}

// latestRecord is MaxTimestamp without markers.
func (l *Log) latestRecord(v *view) (TimedOffset, bool, error) {
	best, found := timeEntry{timestamp: -1}, -1
	for i := range v.segments {
		// The view is of a moment at which all that it holds was durable.
		latest, err := l.latestOf(v, i)
		if err != nil {
			return TimedOffset{}, false, err
		}
		if latest.timestamp > best.timestamp {
			best, found = latest, i
		}
	}
	if found < 0 {
		return TimedOffset{}, false, nil
	}
	c, h, err := l.locate(v, found, best.offset)
	if err != nil {
		return TimedOffset{}, false, err
	}
	// Not simply the one with the header's timestamp: a compressed batch that the first
	// release stored may claim more than its records hold.
	h.MaxTimestamp = best.timestamp
	largest, ok := TimedOffset{}, false
	err = l.visit(c, &h, func(at TimedOffset) bool {
		if !ok || at.Timestamp > largest.Timestamp {
			largest, ok = at, true
		}
		return true
	})
	return largest, ok, err
}

// latestOf returns the first batch with the largest timestamp of a segment, of what can
// still be read of it.
func (l *Log) latestOf(v *view, i int) (timeEntry, error) {
	start, end := l.Start(), v.durable
	if i+1 < len(v.segments) {
		end = v.segments[i+1].base
	}
	switch _, latest := v.timesOf(i); {
	case start <= v.segments[i].base:
		return latest, nil
	case start >= end:
		return timeEntry{timestamp: -1}, nil
	}
	best := timeEntry{timestamp: -1}
	c, _, err := l.locate(v, i, start)
	for err == nil {
		var h Header
		c.decoders = l.opts.Decoders
		if h, err = c.timedHeader(); errors.Is(err, io.EOF) {
			return best, nil
		}
		if err != nil {
			return best, l.damaged(c.seg, c.position, start, err)
		}
		latest := h.MaxTimestamp
		if h.BaseOffset < start {
			latest = -1
			err = l.visit(c, &h, func(at TimedOffset) bool {
				latest = max(latest, at.Timestamp)
				return true
			})
		}
		if latest > best.timestamp && h.hasRecords() {
			best = timeEntry{latest, h.lastOffset()}
		}
		c.skip(&h)
	}
	return best, err
}
