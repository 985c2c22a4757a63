package rawfetch

import (
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// headerOverhead is the memory that a decoded record header takes besides its text.
const headerOverhead = 40

// Batch is an encoded record batch.
type Batch []byte

// Cut returns the first batch in data, or nil if there is no whole one. Unlike recordbatch.Cut
// it accepts a damaged header, so that the consumer can report the offsets of the batch.
func Cut(data []byte) (b Batch, rest []byte) {
	if len(data) < recordbatch.HeaderSize {
		return nil, data
	}
	h := Batch(data).header()
	size := h.Size()
	if size < recordbatch.HeaderSize || size > int64(len(data)) {
		return nil, data
	}
	return data[:size], data[size:]
}

func (b Batch) header() (h recordbatch.Header) {
	h.Load(b)
	return h
}

// First returns the first offset of the batch.
func (b Batch) First() int64 { return b.header().BaseOffset }

// Next returns the offset after the batch. It is past First, even if the header is damaged.
func (b Batch) Next() int64 {
	h := b.header()
	h.LastOffsetDelta = max(h.LastOffsetDelta, 0)
	return h.Next()
}

// Verify reports damage on the disk or on the way.
func (b Batch) Verify() error {
	if magic := recordbatch.MagicOf(b); magic != recordbatch.Magic {
		return fmt.Errorf("its format %d is unknown", magic)
	}
	if recordbatch.Checksum(b) != b.header().CRC {
		return errors.New("its CRC does not match")
	}
	return nil
}

// Record is a decoded record. It refers to the memory of its batch.
type Record struct {
	Offset     int64
	Timestamp  time.Time
	Key, Value []byte
	NumHeaders int
	headers    []byte
}

// Size returns the bytes that the key, the value and the decoded headers take.
func (r *Record) Size() int {
	return len(r.Key) + len(r.Value) + len(r.headers) + r.NumHeaders*headerOverhead
}

// Headers iterates over the keys and values of the headers.
func (r *Record) Headers(yield func(string, []byte) bool) {
	in := kbin.Reader{Src: r.headers}
	for range r.NumHeaders {
		if !yield(in.VarintString(), in.VarintBytes()) {
			return
		}
	}
}

// Cursor decodes the records of a batch one at a time, so their number takes no memory.
type Cursor struct {
	Record // the current one, if Valid
	Valid  bool

	header recordbatch.Header
	rest   []byte
}

// Advance moves to the next record.
func (c *Cursor) Advance() {
	length, n := kbin.Varint(c.rest)
	c.Valid = n > 0 && length >= 0 && int(length) <= len(c.rest)-n
	if !c.Valid {
		return
	}
	in := kbin.Reader{Src: c.rest[n:][:length]}
	c.rest = c.rest[n:][length:]
	in.Int8() // attributes
	ms := c.header.FirstTimestamp + in.Varlong()
	if c.header.Attributes&recordbatch.LogAppendTime != 0 {
		ms = c.header.MaxTimestamp
	}
	c.Timestamp = time.UnixMilli(ms)
	c.Offset = c.header.BaseOffset + int64(in.Varint())
	c.Key, c.Value = in.VarintBytes(), in.VarintBytes()
	c.NumHeaders = int(max(in.VarintArrayLen(), 0))
	c.headers = in.Src
	for i := 0; i < 2*c.NumHeaders && in.Ok(); i++ {
		in.VarintBytes()
	}
	c.Valid = in.Ok()
}

// validate checks all records against the header, on a copy of the cursor. A wrong offset
// would make the consumer skip the records of later batches.
func (c Cursor) validate(limit int) error {
	previous, last := c.header.BaseOffset-1, c.header.BaseOffset+int64(c.header.LastOffsetDelta)
	for i := range c.header.NumRecords {
		c.Advance()
		switch {
		case !c.Valid:
			return fmt.Errorf("record %d of %d is missing or malformed", i+1, c.header.NumRecords)
		case c.Offset <= previous || c.Offset > last:
			return fmt.Errorf("record %d has the wrong offset %d", i+1, c.Offset)
		case c.NumHeaders > limit/headerOverhead:
			return ErrTooLarge
		}
		previous = c.Offset
	}
	if len(c.rest) > 0 {
		return fmt.Errorf("%d bytes follow its last record", len(c.rest))
	}
	return nil
}
