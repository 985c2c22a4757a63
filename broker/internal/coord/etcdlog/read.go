package etcdlog

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"slices"
	"sort"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/registry"
)

const (
	// listingIdle is how long a listing is kept without a reader.
	listingIdle = 10 * time.Second
	// listTimeout bounds each page of a listing, and the wait for the write that it has met.
	listTimeout = 20 * time.Second
	// maxBatchSpan keeps the offsets of a batch within 32 bits.
	maxBatchSpan = 1 << 30
	// maxLoggedBad is how many unreadable keys a listing logs.
	maxLoggedBad = 10
)

// listing has the live records of a partition below an offset, in order, and the last one.
type listing struct {
	records []coordkeys.Record
	end     int64
	used    time.Time
}

// list reads the partition's keys. It skips those that it cannot decode.
func (l *Log) list(ctx context.Context) (*listing, error) {
	kvs, _, err := registry.List(ctx, pageLimited{l.w.opts.Store}, l.lead.Prefix, 0)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", l.lead.Prefix, err)
	}
	found, bad := &listing{records: make([]coordkeys.Record, 0, len(kvs)), used: time.Now()}, 0
	var tombstone *coordkeys.Record
	for _, kv := range kvs {
		var r coordkeys.Record
		if kv.Key[len(l.lead.Prefix):] == coordkeys.Last {
			if r.Offset, err = registry.ParseOffset(kv); err == nil {
				found.end = max(found.end, r.Offset)
			}
		} else if r, err = coordkeys.Decode(kv); err == nil && r.Value == nil {
			tombstone = new(r)
		} else if err == nil {
			found.records, found.end = append(found.records, r), max(found.end, r.Offset+1)
		}
		if err != nil && bad < maxLoggedBad {
			bad++
			l.w.opts.Logger.Warn("record skipped", "partition", l.lead.Partition, "error", err)
		}
	}
	slices.SortFunc(found.records, byOffset)
	found.records = slices.CompactFunc(found.records, func(a, b coordkeys.Record) bool { return a.Offset == b.Offset })
	found.complete(tombstone)
	return found, nil
}

// pageLimited gives each page of a list its own time, so that a partition of any size can be read.
type pageLimited struct{ registry.Store }

func (s pageLimited) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	return s.Store.Range(ctx, r)
}

func byOffset(a, b coordkeys.Record) int { return cmp.Compare(a.Offset, b.Offset) }

func (l *Log) dropIdleListing() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.listing != nil && time.Since(l.listing.used) > listingIdle {
		l.listing = nil
	}
}

// cached returns the records from an offset up to end, if they are in memory.
func (l *Log) cached(offset int64) (records []coordkeys.Record, end int64, ok bool, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch found := l.listing; {
	case l.err != nil:
		return nil, 0, true, l.err
	case offset < 0 || offset > l.end():
		return nil, 0, true, fmt.Errorf("%w: %d is not within 0 to %d", kerr.OffsetOutOfRange, offset, l.end())
	case offset >= l.watermark:
		return nil, offset, true, nil
	case offset >= l.first:
		return l.tail[offset-l.first : l.watermark-l.first], l.watermark, true, nil
	case found == nil || offset >= found.end:
		return nil, 0, false, nil
	case offset == 0 && found.end < l.first: // a new reader would miss the tombstones in between
		return nil, 0, false, nil
	default:
		found.used = time.Now()
		return found.from(offset), found.end, true, nil
	}
}

func (found *listing) from(offset int64) []coordkeys.Record {
	return found.records[sort.Search(len(found.records), func(i int) bool { return found.records[i].Offset >= offset }):]
}

// from returns the records from an offset up to end, and lists the partition if they are not in
// memory. end equals offset at the watermark.
func (l *Log) from(offset int64) (records []coordkeys.Record, end int64, err error) {
	records, end, ok, err := l.cached(offset)
	if ok {
		return records, end, err
	}
	l.lister <- struct{}{} // each step of its holder has a time limit
	defer func() { <-l.lister }()
	if records, end, ok, err = l.cached(offset); ok {
		return records, end, err
	}
	found, err := l.relist(context.Background()) // Read has no context
	if err != nil {
		return nil, 0, fmt.Errorf("%w: %w", kerr.NotLeaderForPartition, err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.listing = found
	return found.from(offset), found.end, nil
}

// relist lists a partition that is being written.
func (l *Log) relist(ctx context.Context) (*listing, error) {
	if !l.Fresh() {
		return nil, errUnconfirmed // rather than keep a fetch of many partitions waiting for each
	}
	watermark := l.HighWatermark()
	found, err := l.list(ctx)
	if err != nil {
		return nil, err
	}
	// A write that is under way may have replaced records below the watermark.
	found.end = max(found.end, watermark)
	if found.end > l.End() {
		return nil, fmt.Errorf("somebody else has written to %s", l.lead.Prefix)
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	return found, l.AwaitHighWatermark(ctx, found.end)
}

// Read implements partition.Partition. The first batch begins exactly at offset.
func (l *Log) Read(offset int64, maxBytes int) ([]byte, error) {
	b, _, err := l.read(offset, maxBytes)
	return b, err
}

func (l *Log) read(offset int64, maxBytes int) (b []byte, next int64, err error) {
	records, end, err := l.from(offset)
	if err != nil {
		return nil, 0, err
	}
	b, next = encode(records, offset, end, l.lead.Epoch, maxBytes)
	return b, next, nil
}

// encode returns batches that cover the offsets from next up to at most end without a gap, and
// the offset after them. They exceed maxBytes only for their first record. A batch without
// records has the epoch of the next record, or the given one.
func encode(records []coordkeys.Record, next, end int64, epoch int32, maxBytes int) (b []byte, _ int64) {
	for next < end {
		start, limit := len(b), min(end, next+maxBatchSpan)
		h := recordbatch.Header{BaseOffset: next, LeaderEpoch: epoch, FirstTimestamp: -1, MaxTimestamp: -1, ProducerID: -1, ProducerEpoch: -1, BaseSequence: -1}
		if len(records) > 0 {
			h.LeaderEpoch = records[0].Epoch
		}
		b = append(b, make([]byte, recordbatch.HeaderSize)...)
		full := false
		for ; len(records) > 0 && records[0].Offset < limit && records[0].Epoch == h.LeaderEpoch; records = records[1:] {
			r, before := &records[0], len(b)
			if h.NumRecords == 0 {
				h.FirstTimestamp = r.Time
			}
			b = (&recordbatch.Record{OffsetDelta: int32(r.Offset - next), TimestampDelta: r.Time - h.FirstTimestamp, Key: r.Key, Value: r.Value}).Append(b)
			full = len(b) > maxBytes && before > recordbatch.HeaderSize
			if full {
				b = b[:before]
				break
			}
			h.NumRecords, h.MaxTimestamp = h.NumRecords+1, max(h.MaxTimestamp, r.Time)
		}
		if start > 0 && h.NumRecords == 0 && (full || len(b) > maxBytes) {
			return b[:start], next
		}
		if len(records) > 0 {
			limit = min(limit, records[0].Offset)
		}
		h.LastOffsetDelta, next = int32(limit-next-1), limit
		h.Seal(b[start:])
		if full {
			break
		}
	}
	return b, next
}

// GapEnd implements partition.Partition. A log in etcd never replaces a lost one.
func (*Log) GapEnd() int64 { return 0 }

// Region implements partition.Partition.
func (l *Log) Region(offset int64, maxBytes int) (partition.Region, error) {
	b, next, err := l.read(offset, maxBytes)
	if len(b) == 0 {
		return nil, err
	}
	return &region{bytes.NewReader(b), l.lead.Prefix, next}, nil
}

// region is batches in memory.
type region struct {
	*bytes.Reader
	prefix string
	next   int64
}

func (r *region) Size() int               { return int(r.Reader.Size()) }
func (r *region) Next() int64             { return r.next }
func (r *region) String() string          { return r.prefix }
func (r *region) File() (*os.File, int64) { return nil, 0 }
func (r *region) Compacted() bool         { return true }
func (r *region) Release()                {}

// scan calls visit for the records below the watermark, in order, until it returns false.
func (l *Log) scan(visit func(partition.TimedOffset) bool) error {
	for offset, watermark := int64(0), l.HighWatermark(); offset < watermark; {
		records, end, err := l.from(offset)
		if err != nil {
			return err
		}
		for _, r := range records {
			if !visit(partition.TimedOffset{Offset: r.Offset, Timestamp: r.Time, Epoch: r.Epoch}) {
				return nil
			}
		}
		offset = end
	}
	return nil
}

// OffsetForTime implements partition.Partition.
func (l *Log) OffsetForTime(ts int64) (at partition.TimedOffset, ok bool, err error) {
	err = l.scan(func(r partition.TimedOffset) bool {
		at, ok = r, r.Timestamp >= ts
		return !ok
	})
	return at, ok, err
}

// MaxTimestamp implements partition.Partition.
func (l *Log) MaxTimestamp() (at partition.TimedOffset, ok bool, err error) {
	at.Timestamp = -1
	err = l.scan(func(r partition.TimedOffset) bool {
		if r.Timestamp > at.Timestamp {
			at, ok = r, true
		}
		return true
	})
	return at, ok, err
}

// Segments implements partition.Partition. The log counts as one segment that was just written.
func (l *Log) Segments(list []storage.SegmentInfo) ([]storage.SegmentInfo, error) {
	return append(list, storage.SegmentInfo{Next: l.HighWatermark(), Newest: time.Now().UnixMilli()}), nil
}

// Export waits until all records are stored, and returns the partition as batches without gaps.
// The caller must have stopped appending.
func (l *Log) Export(ctx context.Context) ([]byte, error) {
	if err := cmp.Or(l.AwaitHighWatermark(ctx, l.End()), l.Confirm(ctx, l.Ticket())); err != nil {
		return nil, err
	}
	found, err := l.relist(ctx)
	if err != nil {
		return nil, err
	}
	next := found.end
	if len(found.records) > 0 {
		next = found.records[0].Offset
	}
	// Readers would suspect a truncation if an epoch seemed to begin before its first record.
	all, _ := encode(nil, 0, next, 0, math.MaxInt)
	for next < found.end {
		var b []byte
		b, next = encode(found.from(next), next, found.end, l.lead.Epoch, chunkBytes)
		all = append(all, b...)
	}
	return all, nil
}
