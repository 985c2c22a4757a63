package rawfetch

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Positions in the header of a batch.
const (
	atLength     = 8
	atEpoch      = 12 // the length counts from here
	atMagic      = 16
	atCRC        = 17
	atAttributes = 21 // the CRC counts from here
	atLastDelta  = 23
	headerSize   = 61
)

const (
	magic = 2

	codecMask     = 0x07
	logAppendTime = 0x08
	control       = 0x20

	// headerOverhead is the memory that a decoded record header takes besides its text.
	headerOverhead = 40
)

// Batch is an encoded record batch.
type Batch []byte

// Cut returns the first batch in data, or nil if there is no whole one.
func Cut(data []byte) (b Batch, rest []byte) {
	if len(data) < headerSize {
		return nil, data
	}
	size := atEpoch + int64(Batch(data).int32At(atLength))
	if size < headerSize || size > int64(len(data)) {
		return nil, data
	}
	return data[:size], data[size:]
}

func (b Batch) int32At(at int) int32 { return int32(binary.BigEndian.Uint32(b[at:])) }
func (b Batch) epoch() int32         { return b.int32At(atEpoch) }

// First returns the first offset of the batch.
func (b Batch) First() int64 { return int64(binary.BigEndian.Uint64(b)) }

// Next returns the offset after the batch.
func (b Batch) Next() int64 { return b.First() + int64(max(b.int32At(atLastDelta), 0)) + 1 }

// Verify reports damage on the disk or on the way.
func (b Batch) Verify() error {
	if b[atMagic] != magic {
		return fmt.Errorf("its format %d is unknown", b[atMagic])
	}
	if crc32.Checksum(b[atAttributes:], crc32.MakeTable(crc32.Castagnoli)) != uint32(b.int32At(atCRC)) {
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

	header kmsg.RecordBatch
	rest   []byte
}

// Advance moves to the next record.
func (c *Cursor) Advance() {
	length, n := kbin.Varint(c.rest)
	if c.Valid = n > 0 && length >= 0 && int(length) <= len(c.rest)-n; !c.Valid {
		return
	}
	in := kbin.Reader{Src: c.rest[n:][:length]}
	c.rest = c.rest[n:][length:]
	in.Int8() // attributes
	ms := c.header.FirstTimestamp + in.Varlong()
	if c.header.Attributes&logAppendTime != 0 {
		ms = c.header.MaxTimestamp
	}
	c.Timestamp = time.UnixMilli(ms)
	c.Offset = c.header.FirstOffset + int64(in.Varint())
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
	previous, last := c.header.FirstOffset-1, c.header.FirstOffset+int64(c.header.LastOffsetDelta)
	for i := range c.header.NumRecords {
		switch c.Advance(); {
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
