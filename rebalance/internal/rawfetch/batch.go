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

// Epoch returns the leader epoch in which the batch was written, or -1.
func (b Batch) Epoch() int32 { return max(b.header().LeaderEpoch, -1) }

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

// Cursor decodes the records of a batch one at a time, so their number takes no memory. Keys,
// values and headers refer to the memory of the batch.
type Cursor struct {
	Valid      bool // there is a current record
	Offset     int64
	NumHeaders int

	timeDelta           int64
	key, value, headers span

	header recordbatch.Header
	data   []byte // all records
	at     int    // where the current record begins in data
	next   int    // where the next record begins in data
	passed int    // how many records precede next
}

// span is a part of Cursor.data. A negative size stands for null.
type span struct{ at, size int }

func (s span) end() int { return s.at + max(s.size, 0) }

func (c *Cursor) bytes(s span) []byte {
	if s.size < 0 {
		return nil
	}
	return c.data[s.at:][:s.size:s.size]
}

// Key returns the key of the current record.
func (c *Cursor) Key() []byte { return c.bytes(c.key) }

// Value returns the value of the current record.
func (c *Cursor) Value() []byte { return c.bytes(c.value) }

// Timestamp returns the time of the current record.
func (c *Cursor) Timestamp() time.Time {
	if c.header.Attributes&recordbatch.LogAppendTime != 0 {
		return time.UnixMilli(c.header.MaxTimestamp)
	}
	return time.UnixMilli(c.header.FirstTimestamp + c.timeDelta)
}

// Size returns the bytes that the key, the value and the decoded headers take.
func (c *Cursor) Size() int {
	return max(c.key.size, 0) + max(c.value.size, 0) + c.headers.size + c.NumHeaders*headerOverhead
}

// Headers iterates over the keys and values of the headers.
func (c *Cursor) Headers(yield func(string, []byte) bool) {
	in := kbin.Reader{Src: c.bytes(c.headers)}
	for range c.NumHeaders {
		if !yield(in.VarintString(), in.VarintBytes()) {
			return
		}
	}
}

// Left returns the number of records from the current one on.
func (c *Cursor) Left() int { return int(c.header.NumRecords) - c.passed + 1 }

// Advance moves to the next record.
func (c *Cursor) Advance() {
	record := fieldAt(c.data, c.next)
	c.Valid = record.size >= 0 && record.end() <= len(c.data)
	if !c.Valid {
		return
	}
	c.at, c.next = c.next, record.end()
	c.passed++
	data := c.data[:c.next]
	timeDelta, at := varintAt(data, record.at+1, 64) // after the attributes
	offsetDelta, at := varintAt(data, at, 32)
	c.timeDelta, c.Offset = timeDelta, c.header.BaseOffset+offsetDelta
	c.key = fieldAt(data, at)
	c.value = fieldAt(data, c.key.end())
	count := fieldAt(data, c.value.end()) // like a length, it cannot exceed the remaining bytes
	at = count.at
	c.NumHeaders, c.headers = max(count.size, 0), span{at, len(data) - at}
	for i := 0; i < c.NumHeaders && at <= len(data); i++ {
		at = fieldAt(data, fieldAt(data, at).end()).end()
	}
	c.Valid = at <= len(data)
}

// Excerpt returns a copy of the records from the current one on, as a batch without compression. If they
// all fit into limit bytes, it adds the batches of rest that do too. The result may be empty.
func (c Cursor) Excerpt(rest []byte, limit int) []byte {
	h, from, to := c.header, c.at, c.at
	h.Attributes &^= recordbatch.CodecMask
	h.NumRecords = 0
	for ; c.Valid && recordbatch.HeaderSize+c.next-from <= limit; c.Advance() {
		h.NumRecords++
		h.LastOffsetDelta = int32(c.Offset - h.BaseOffset)
		to = c.next
	}
	size, following := 0, 0
	if h.NumRecords > 0 {
		size = recordbatch.HeaderSize + to - from
	}
	for b, after := Cut(rest); !c.Valid && b != nil && size+following+len(b) <= limit; b, after = Cut(after) {
		following += len(b)
	}
	out := make([]byte, size, size+following)
	if size > 0 {
		copy(out[recordbatch.HeaderSize:], c.data[from:to])
		h.Seal(out)
	}
	return append(out, rest[:following]...)
}

// varintAt decodes a number of so many bits at data[at:], and returns where it ends. After an error
// that is beyond data, so all later calls fail too.
func varintAt(data []byte, at int, bits uint) (int64, int) {
	var u uint64
	for shift := uint(0); at < len(data) && data[at]>>(bits-shift) == 0; shift += 7 {
		b := data[at]
		at++
		u |= uint64(b&0x7f) << shift
		if b < 0x80 {
			return int64(u>>1) ^ -int64(u&1), at
		}
	}
	return 0, len(data) + 1
}

// fieldAt locates the bytes whose length is at data[at:]. After an error they begin beyond data.
func fieldAt(data []byte, at int) span {
	size, at := varintAt(data, at, 32)
	if size > int64(len(data)-at) {
		return span{at: len(data) + 1}
	}
	return span{at, int(max(size, -1))}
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
	if c.next < len(c.data) {
		return fmt.Errorf("%d bytes follow its last record", len(c.data)-c.next)
	}
	return nil
}
