package api

import (
	"bytes"
	"fmt"
	"os"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/messageset"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// A region goes to the client as it lies in the log, unless it has batches that the client cannot read.
//
// Clients of Fetch 4 to 9 read record batches, but do not know zstd.
//
// Compaction and the replacement of a lost log leave batches without records. kafkajs and kafka-go never get past a
// response that has only such batches, kafka-python 2.0 crashes at one, and kafka-go panics at two of those batches in
// a row. So they are left out. A transaction's marker has a record, and always stays.
//
// If the log has nothing but empty batches for a reader, the last one is sent alone. Only that batch moves the
// reader's position to the end, for which kcat -e and many programs wait.

// headerScan is how much of a region is read at once to find the headers of small batches.
const headerScan = 16 << 10

// nextRecords is nextRegion without the empty batches. It moves part.next past the regions that have no others.
func (f *fetching) nextRecords(part *fetchPart, maxBytes int) (partition.Region, []partition.Aborted, error) {
	for {
		region, aborted, err := f.nextRegion(part, maxBytes)
		if region == nil || !region.Compacted() || !hasBatch(region, isEmptyBatch) {
			return region, aborted, err
		}
		batches, err := readRegion(region)
		next := region.Next()
		region.Release()
		if err != nil {
			return nil, nil, err
		}
		kept, empty := dropEmptyBatches(batches)
		if len(kept) > 0 {
			return &convertedRegion{Reader: *bytes.NewReader(kept), next: next}, aborted, nil
		}
		// The region has no marker, so the next one lists its aborted transactions too.
		part.next, part.empty = next, empty
	}
}

func isEmptyBatch(h *recordbatch.Header) bool {
	return h.NumRecords == 0 && h.Size() == recordbatch.HeaderSize
}

// dropEmptyBatches moves the batches with records to the front, and returns them with a copy of the last empty one.
// It keeps all that follows a damaged header, so that the client reports the damage.
func dropEmptyBatches(batches []byte) (kept, empty []byte) {
	kept = batches[:0]
	var header recordbatch.Header
	for len(batches) >= recordbatch.HeaderSize && header.Parse(batches) == nil && header.Size() <= int64(len(batches)) {
		batch := batches[:header.Size()]
		if isEmptyBatch(&header) {
			empty = append(empty[:0], batch...)
		} else {
			kept = append(kept, batch...)
		}
		batches = batches[len(batch):]
	}
	return append(kept, batches...), empty
}

// endsEmpty reports whether the reader gets an empty batch, because the log has nothing else for it.
func (f *fetching) endsEmpty(part *fetchPart) bool {
	hasOnlyEmpty := part.empty != nil && part.bytes == 0
	return hasOnlyEmpty && f.version >= fetchEmptyBatch && partition.ReadableEnd(part.p, f.committed) <= part.next
}

// withoutZstd returns the region itself if it has no zstd batch. Otherwise it releases the
// region, and returns as many of its batches as fit into room uncompressed, at least one.
func (h *handlers) withoutZstd(region partition.Region, room int) (partition.Region, error) {
	if !hasBatch(region, func(h *recordbatch.Header) bool { return h.Codec() == recordbatch.Zstd }) {
		return region, nil
	}
	defer region.Release()
	h.converting <- struct{}{}
	defer func() { <-h.converting }()
	batches, err := readRegion(region)
	if err != nil {
		return nil, err
	}
	var converter messageset.Converter
	var out []byte
	var next int64
	for len(batches) > 0 {
		more, err := converter.Append(out, batches, messageset.Format{Magic: recordbatch.Magic})
		if len(out) > 0 && (err != nil || len(more) > room) {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("convert %s: %w", region, err)
		}
		var header recordbatch.Header
		header.Load(batches)
		out, next, batches = more, header.Next(), batches[header.Size():]
	}
	return &convertedRegion{Reader: *bytes.NewReader(out), next: next}, nil
}

func readRegion(region partition.Region) ([]byte, error) {
	batches := make([]byte, region.Size())
	if _, err := region.ReadAt(batches, 0); err != nil {
		return nil, fmt.Errorf("%w: %w", kerr.KafkaStorageError, err)
	}
	return batches, nil
}

// hasBatch reports whether a header in a region matches. It leaves damage to be reported by whoever
// reads the batches.
func hasBatch(region partition.Region, matches func(*recordbatch.Header) bool) bool {
	buf := make([]byte, min(region.Size(), headerScan))
	var ahead []byte // what has been read from at on
	var header recordbatch.Header
	for at, size := 0, 0; region.Size()-at >= recordbatch.HeaderSize; at += size {
		ahead = ahead[min(size, len(ahead)):]
		if len(ahead) < recordbatch.HeaderSize {
			ahead = buf[:min(len(buf), region.Size()-at)]
			if size > headerScan/4 { // the next batch is likely to be large, too
				ahead = ahead[:recordbatch.HeaderSize]
			}
			if _, err := region.ReadAt(ahead, int64(at)); err != nil {
				return false
			}
		}
		if header.Parse(ahead) != nil {
			return false
		}
		if matches(&header) {
			return true
		}
		size = int(header.Size())
	}
	return false
}

// convertedRegion is a region on the heap.
type convertedRegion struct {
	bytes.Reader
	next int64
}

func (r *convertedRegion) Size() int               { return int(r.Reader.Size()) }
func (r *convertedRegion) Next() int64             { return r.next }
func (r *convertedRegion) Compacted() bool         { return false }
func (r *convertedRegion) Release()                {}
func (r *convertedRegion) File() (*os.File, int64) { return nil, 0 }
func (r *convertedRegion) String() string {
	return fmt.Sprintf("converted batches before offset %d", r.next)
}
