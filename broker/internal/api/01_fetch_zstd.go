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

// Clients of Fetch 4 to 9 read record batches, but do not know zstd.

// headerScan is how much of a region is read at once to find the headers of small batches.
const headerScan = 16 << 10

// withoutZstd returns the region itself if it has no zstd batch. Otherwise it releases the
// region, and returns as many of its batches as fit into room uncompressed, at least one.
func (h *handlers) withoutZstd(region partition.Region, room int) (partition.Region, error) {
	if !hasZstd(region) {
		return region, nil
	}
	defer region.Release()
	h.converting <- struct{}{}
	defer func() { <-h.converting }()
	batches := make([]byte, region.Size())
	if _, err := region.ReadAt(batches, 0); err != nil {
		return nil, fmt.Errorf("%w: %w", kerr.KafkaStorageError, err)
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

// hasZstd looks at the headers in a region. It leaves damage to be reported by whoever
// reads the batches.
func hasZstd(region partition.Region) bool {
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
		if header.Codec() == recordbatch.Zstd {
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
func (r *convertedRegion) Release()                {}
func (r *convertedRegion) File() (*os.File, int64) { return nil, 0 }
func (r *convertedRegion) String() string {
	return fmt.Sprintf("converted batches before offset %d", r.next)
}
