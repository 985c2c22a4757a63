// Package recordbatch reads and writes Kafka's record batches (magic 2).
//
// To read, [Cut] a batch off a buffer, take its [Batch.Records] and call [Record.Parse]
// for each. Parsing accepts any input and returns slices of it. It checks only the
// format: the CRC and the rules for producers are left to the caller.
//
// To write, use a [Builder]. To change a batch, change its [Header] and call [Header.Seal].
package recordbatch

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
)

// Positions of the header fields, which are big-endian.
const (
	atLength          = 8
	atLeaderEpoch     = 12
	atMagic           = 16
	atCRC             = 17
	atAttributes      = 21
	atLastOffsetDelta = 23
	atFirstTimestamp  = 27
	atMaxTimestamp    = 35
	atProducerID      = 43
	atProducerEpoch   = 51
	atBaseSequence    = 53
	atNumRecords      = 57

	HeaderSize = 61
	// LengthPrefix is the number of leading bytes that Header.Length does not count.
	LengthPrefix = atLength + 4
	// ChecksumStart is the position of the first byte that Header.CRC covers.
	ChecksumStart = atAttributes

	// Magic is the format of record batches.
	Magic = 2
)

// Bits of Header.Attributes.
const (
	CodecMask     = 0x07
	LogAppendTime = 1 << 3 // MaxTimestamp is the time of every record
	Transactional = 1 << 4
	Control       = 1 << 5
	DeleteHorizon = 1 << 6 // FirstTimestamp is the time from which compaction may drop the tombstones
)

// ErrLastOffsetDelta reports a header whose range of offsets is impossible.
var ErrLastOffsetDelta = errors.New("last offset delta")

// Header is the fixed part of a record batch.
type Header struct {
	BaseOffset      int64
	Length          int32 // as on disk: without the first 12 bytes
	LeaderEpoch     int32
	CRC             uint32
	Attributes      int16
	LastOffsetDelta int32
	FirstTimestamp  int64
	MaxTimestamp    int64
	ProducerID      int64 // -1 without idempotence
	ProducerEpoch   int16
	BaseSequence    int32
	NumRecords      int32
}

// Size returns the length of the whole batch in bytes.
func (h *Header) Size() int64 { return int64(h.Length) + LengthPrefix }

// Next returns the offset after the last record.
func (h *Header) Next() int64 { return h.BaseOffset + int64(h.LastOffsetDelta) + 1 }

// Codec returns the compression of the records.
func (h *Header) Codec() int8 { return int8(h.Attributes & CodecMask) }

// Load is like Parse, but checks nothing. b must have HeaderSize bytes.
func (h *Header) Load(b []byte) {
	_ = b[HeaderSize-1]
	h.BaseOffset = int64(binary.BigEndian.Uint64(b))
	h.Length = int32(binary.BigEndian.Uint32(b[atLength:]))
	h.LeaderEpoch = int32(binary.BigEndian.Uint32(b[atLeaderEpoch:]))
	h.CRC = binary.BigEndian.Uint32(b[atCRC:])
	h.Attributes = int16(binary.BigEndian.Uint16(b[atAttributes:]))
	h.LastOffsetDelta = int32(binary.BigEndian.Uint32(b[atLastOffsetDelta:]))
	h.FirstTimestamp = int64(binary.BigEndian.Uint64(b[atFirstTimestamp:]))
	h.MaxTimestamp = int64(binary.BigEndian.Uint64(b[atMaxTimestamp:]))
	h.ProducerID = int64(binary.BigEndian.Uint64(b[atProducerID:]))
	h.ProducerEpoch = int16(binary.BigEndian.Uint16(b[atProducerEpoch:]))
	h.BaseSequence = int32(binary.BigEndian.Uint32(b[atBaseSequence:]))
	h.NumRecords = int32(binary.BigEndian.Uint32(b[atNumRecords:]))
}

// MagicOf returns the format of the batch at the start of b, which must have HeaderSize bytes.
func MagicOf(b []byte) byte { return b[atMagic] }

// Parse reads the header at the start of b. The rest of the batch may be missing.
func (h *Header) Parse(b []byte) error {
	if len(b) < HeaderSize {
		return fmt.Errorf("%d bytes are less than a batch header", len(b))
	}
	if b[atMagic] != Magic {
		return fmt.Errorf("magic %d where %d is stored", int8(b[atMagic]), Magic)
	}
	h.Load(b)
	if h.Size() < HeaderSize {
		return fmt.Errorf("length %d is less than a batch header", h.Length)
	}
	if h.LastOffsetDelta < 0 || h.LastOffsetDelta == math.MaxInt32 {
		return fmt.Errorf("%w %d", ErrLastOffsetDelta, h.LastOffsetDelta)
	}
	return nil
}

// Seal writes h over the start of a whole batch, and updates Length and CRC in both.
func (h *Header) Seal(batch []byte) {
	h.Put(batch)
	h.CRC = Checksum(batch)
	binary.BigEndian.PutUint32(batch[atCRC:], h.CRC)
}

// Put is like Seal, but leaves the CRC as it is.
func (h *Header) Put(batch []byte) {
	h.Length = int32(len(batch) - LengthPrefix)
	batch[atMagic] = Magic
	binary.BigEndian.PutUint64(batch, uint64(h.BaseOffset))
	binary.BigEndian.PutUint32(batch[atLength:], uint32(h.Length))
	binary.BigEndian.PutUint32(batch[atLeaderEpoch:], uint32(h.LeaderEpoch))
	binary.BigEndian.PutUint16(batch[atAttributes:], uint16(h.Attributes))
	binary.BigEndian.PutUint32(batch[atLastOffsetDelta:], uint32(h.LastOffsetDelta))
	binary.BigEndian.PutUint64(batch[atFirstTimestamp:], uint64(h.FirstTimestamp))
	binary.BigEndian.PutUint64(batch[atMaxTimestamp:], uint64(h.MaxTimestamp))
	binary.BigEndian.PutUint64(batch[atProducerID:], uint64(h.ProducerID))
	binary.BigEndian.PutUint16(batch[atProducerEpoch:], uint16(h.ProducerEpoch))
	binary.BigEndian.PutUint32(batch[atBaseSequence:], uint32(h.BaseSequence))
	binary.BigEndian.PutUint32(batch[atNumRecords:], uint32(h.NumRecords))
}

// Stamp is a faster Seal for the fields that a log assigns: BaseOffset, LeaderEpoch and
// MaxTimestamp. The CRC covers only the last, which rarely changes.
func (h *Header) Stamp(batch []byte) {
	binary.BigEndian.PutUint64(batch, uint64(h.BaseOffset))
	binary.BigEndian.PutUint32(batch[atLeaderEpoch:], uint32(h.LeaderEpoch))
	if int64(binary.BigEndian.Uint64(batch[atMaxTimestamp:])) != h.MaxTimestamp {
		h.Seal(batch)
	}
}

// Encode returns a new sealed batch of h and body.
func (h *Header) Encode(body []byte) []byte {
	batch := append(make([]byte, HeaderSize, HeaderSize+len(body)), body...)
	h.Seal(batch)
	return batch
}

// Checksum computes the CRC of a whole batch.
func Checksum(batch []byte) uint32 {
	return crc32.Checksum(batch[ChecksumStart:], crc32.MakeTable(crc32.Castagnoli))
}

// Batch is a whole record batch.
type Batch struct {
	Header
	Body []byte // the records, possibly compressed
}

// Cut returns the batch at the start of b and the bytes that follow it.
func Cut(b []byte) (batch Batch, rest []byte, err error) {
	if err := batch.Parse(b); err != nil {
		return batch, nil, err
	}
	if batch.Size() > int64(len(b)) || batch.NumRecords < 0 {
		return batch, nil, fmt.Errorf("a batch of %d records and %d bytes in %d", batch.NumRecords, batch.Size(), len(b))
	}
	batch.Body = b[HeaderSize:batch.Size()]
	return batch, b[batch.Size():], nil
}

// Records returns the body, decompressed to at most maxBytes if it is compressed.
func (b *Batch) Records(maxBytes int) ([]byte, error) {
	if b.Codec() == None {
		return b.Body, nil
	}
	return Decompress(b.Codec(), b.Body, maxBytes)
}
