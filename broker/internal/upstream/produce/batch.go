package produce

import (
	"fmt"
	"math"
	"math/bits"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/messageset"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// batch is one record batch, in memory that belongs to the lanes.
type batch struct {
	bytes     []byte
	converted bool // it was a message set, so the lane may change it
}

// AddSet adds a part with a message set, which must not be empty, to a request. It keeps
// nothing of set. The error wraps a *kerr.Error.
func (l *Lanes) AddSet(r *Request, p Partition, set []byte) error {
	if l.ctx.Err() != nil { // decompressing more could delay the stop for long
		return errStopped
	}
	// Plain messages shrink as records, apart from the header of the batch.
	b, err := messageset.ToBatch(l.memory.get(recordbatch.HeaderSize+len(set)), set, r.Received.UnixMilli())
	if err != nil {
		return err
	}
	l.converted.Add(float64(len(set)))
	return r.add(p, batch{bytes: b, converted: true})
}

// AddBatch is like AddSet, for a record batch. It copies the batch, which costs less than new
// memory for each request. It refuses only what could make Kafka refuse a whole request, which may
// have batches of other clients.
func (l *Lanes) AddBatch(r *Request, p Partition, records []byte) error {
	b, rest, err := recordbatch.Cut(records)
	switch {
	case err != nil:
		return fmt.Errorf("%v: %w", err, kerr.CorruptMessage)
	case len(rest) > 0:
		return fmt.Errorf("a partition takes one record batch, but %d bytes follow it: %w", len(rest), kerr.InvalidRecord)
	case b.Attributes&recordbatch.Transactional != 0:
		return fmt.Errorf("transactions are not supported: %w", kerr.InvalidTxnState)
	}
	return r.add(p, batch{bytes: append(l.memory.get(len(records)), records...)})
}

func headerOf(b []byte) (h recordbatch.Header) {
	h.Load(b)
	return h
}

// stamp gives a batch its producer and its first sequence number.
func stamp(b []byte, p producer, sequence int32) {
	h := headerOf(b)
	h.ProducerID, h.ProducerEpoch, h.BaseSequence = p.id, p.epoch, sequence
	h.Seal(b)
}

// join returns one batch, in buf, with the records of uncompressed converted batches.
func join(buf []byte, entries []entry) []byte {
	out := recordbatch.Builder{MaxBytes: math.MaxInt, NoCRC: true} // stamp adds it
	out.Reset(buf)
	for i := range entries {
		h := headerOf(entries[i].bytes)
		copyRecords(&out, &h, entries[i].bytes[recordbatch.HeaderSize:], h.NumRecords)
	}
	return out.Finish()
}

// split returns two batches with half the records of a converted batch each.
func split(whole []byte) (halves [2][]byte, err error) {
	b := recordbatch.Batch{Header: headerOf(whole), Body: whole[recordbatch.HeaderSize:]}
	records, err := b.Records(math.MaxInt32) // messageset has bounded them
	if err != nil {
		return halves, fmt.Errorf("split a batch: %w", err)
	}
	for i, count := range [2]int32{b.NumRecords / 2, b.NumRecords - b.NumRecords/2} {
		plain, out := recordbatch.Builder{MaxBytes: math.MaxInt}, recordbatch.Builder{}
		records = copyRecords(&plain, &b.Header, records, count)
		if err := out.AddCompressed(b.Codec(), &plain); err != nil {
			return halves, fmt.Errorf("split a batch: %w", err)
		}
		halves[i] = out.Finish()
	}
	return halves, nil
}

// copyRecords adds the first count records to out, and returns the rest.
func copyRecords(out *recordbatch.Builder, h *recordbatch.Header, records []byte, count int32) []byte {
	var r recordbatch.Record
	for range count {
		records, _ = r.Parse(records) // cannot fail: a Builder wrote them
		out.Add(h.FirstTimestamp+r.TimestampDelta, r.Key, r.Value)
	}
	return records
}

// The memory of batches between these sizes is used again. Smaller ones are cheap to allocate,
// and larger ones are rare.
const (
	minReusedBytes = 1 << 10
	maxReusedBytes = 8 << 20
)

// memory keeps unused buffers. Those in pool i have at least 1<<i bytes.
type memory [bits.UintSize]sync.Pool // of *[]byte

// get returns an empty buffer for n bytes.
func (m *memory) get(n int) []byte {
	if n < minReusedBytes || n > maxReusedBytes {
		return make([]byte, 0, n)
	}
	order := bits.Len(uint(n - 1))
	if b, ok := m[order].Get().(*[]byte); ok {
		return (*b)[:0]
	}
	return make([]byte, 0, 1<<order)
}

func (m *memory) put(b []byte) {
	if cap(b) >= minReusedBytes && cap(b) <= maxReusedBytes {
		kept := b // only this copy moves to the heap
		m[bits.Len(uint(cap(b)))-1].Put(&kept)
	}
}
