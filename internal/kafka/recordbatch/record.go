package recordbatch

import (
	"encoding/binary"
	"errors"
	"math"
)

const (
	// MinRecordSize is the size of a record whose seven fields take one byte each.
	MinRecordSize = 7
	// RecordOverhead is the most that a record without headers and timestamp delta adds to
	// its key and value: four varints of five bytes and three fields of one.
	RecordOverhead = 4*5 + 3
)

// Record is one record of a batch.
type Record struct {
	Attributes     byte // unused by Kafka
	OffsetDelta    int32
	TimestampDelta int64
	Key, Value     []byte // nil means null
	Headers        []byte // still encoded, including their count; Append takes nil for none
}

// Parse reads the record at the start of b and returns the bytes that follow it, so that
// a caller can skip a malformed record. If the record's length is bad, rest is empty.
func (r *Record) Parse(b []byte) (rest []byte, err error) {
	length, at := varint(b, 0)
	if at < 0 || length < 0 || length > int64(len(b)-at) {
		return nil, errors.New("its length does not fit")
	}
	b, rest = b[at:at+int(length)], b[at+int(length):]
	if len(b) == 0 {
		return rest, errors.New("it has no attributes")
	}
	r.Attributes = b[0]
	r.TimestampDelta, at = varint(b, 1)
	delta, at := varint(b, at)
	if at < 0 || delta < 0 || delta > math.MaxInt32 {
		return rest, errors.New("its deltas are malformed")
	}
	r.OffsetDelta = int32(delta)
	length, at = varint(b, at)
	r.Key, at = field(b, at, length)
	if at < 0 {
		return rest, errors.New("its key does not fit")
	}
	length, at = varint(b, at)
	r.Value, at = field(b, at, length)
	if at < 0 {
		return rest, errors.New("its value does not fit")
	}
	r.Headers = b[at:]
	return rest, nil
}

// CheckHeaders validates the headers, which Parse does not look at.
func (r *Record) CheckHeaders() error {
	if string(r.Headers) == "\x00" { // the usual case, inlined
		return nil
	}
	return checkHeaders(r.Headers)
}

func checkHeaders(b []byte) error {
	count, at := varint(b, 0)
	if at < 0 || count < 0 {
		return errors.New("its count of headers is malformed")
	}
	for range count { // each takes at least two bytes, so a wrong count ends soon
		length, start := varint(b, at)
		_, at = field(b, start, length)
		if at < 0 || length < 0 {
			return errors.New("a header key does not fit")
		}
		length, start = varint(b, at)
		_, at = field(b, start, length)
		if at < 0 {
			return errors.New("a header value does not fit")
		}
	}
	if at != len(b) {
		return errors.New("bytes are left over in it")
	}
	return nil
}

// varint returns the zigzag varint at b[at:] and the position after it. Position -1 means
// failure, and is passed on. Unlike binary.Varint it is small enough to be inlined.
func varint(b []byte, at int) (int64, int) {
	var u uint64
	for shift := uint(0); uint(at) < uint(len(b)); shift += 7 {
		c := b[at]
		if shift == 63 && c > 1 {
			break // more than 64 bits
		}
		u |= uint64(c&0x7f) << (shift & 63)
		at++
		if c < 0x80 {
			return int64(u>>1) ^ -int64(u&1), at
		}
	}
	return 0, -1
}

// field returns length bytes at b[at:], or nil for length -1. Positions are as for varint.
func field(b []byte, at int, length int64) ([]byte, int) {
	if length == -1 {
		return nil, at
	}
	if at < 0 || uint64(length) > uint64(len(b)-at) {
		return nil, -1
	}
	end := at + int(length)
	return b[at:end:end], end
}

// Append appends the encoded record to b.
func (r *Record) Append(b []byte) []byte {
	length := 1 + varintSize(r.TimestampDelta) + varintSize(int64(r.OffsetDelta)) + fieldSize(r.Key) + fieldSize(r.Value) + max(len(r.Headers), 1)
	b = append(binary.AppendVarint(b, int64(length)), r.Attributes)
	b = binary.AppendVarint(b, r.TimestampDelta)
	b = binary.AppendVarint(b, int64(r.OffsetDelta))
	b = appendField(appendField(b, r.Key), r.Value)
	if len(r.Headers) == 0 {
		return append(b, 0)
	}
	return append(b, r.Headers...)
}

func appendField(b, field []byte) []byte {
	if field == nil {
		return append(b, 1) // length -1
	}
	return append(binary.AppendVarint(b, int64(len(field))), field...)
}

func fieldSize(field []byte) int { return varintSize(int64(len(field))) + len(field) }

func varintSize(n int64) int {
	size := 1
	for u := uint64(n<<1 ^ n>>63); u >= 0x80; u >>= 7 {
		size++
	}
	return size
}
