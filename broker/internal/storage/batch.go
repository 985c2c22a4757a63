package storage

import (
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

const headerSize = recordbatch.HeaderSize

// DefaultMaxBatchBytes is Kafka's default for max.message.bytes: 1 MiB of records and
// the 12 bytes that the length does not count.
const DefaultMaxBatchBytes = 1<<20 + recordbatch.LengthPrefix

// Header is the fixed part of a record batch, with the fields of Kafka's format.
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

// format converts h for the codec. The fields are repeated above because they are public.
func (h *Header) format() *recordbatch.Header { return (*recordbatch.Header)(h) }

// Size is the length of the whole batch in bytes.
func (h *Header) Size() int64 { return h.format().Size() }

// Next is the offset after the last record.
func (h *Header) Next() int64 { return h.format().Next() }

func (h *Header) lastOffset() int64 { return h.BaseOffset + int64(h.LastOffsetDelta) }

func (h *Header) codec() int8 { return h.format().Codec() }

func (h *Header) idempotent() bool { return h.ProducerID >= 0 }

func (h *Header) transactional() bool { return h.Attributes&recordbatch.Transactional != 0 }

func (h *Header) control() bool { return h.Attributes&recordbatch.Control != 0 }

// hasRecords reports whether a batch has records for consumers. Only their timestamps count
// for search and retention: a marker has the daemon's time, which may be far from theirs.
func (h *Header) hasRecords() bool { return h.NumRecords > 0 && !h.control() }

func (h *Header) lastSequence() int32 { return addSequence(h.BaseSequence, h.LastOffsetDelta) }

// parseHeader reads a header and checks what must hold before any other field
// can be believed. The error is a *BatchError.
func parseHeader(b []byte) (h Header, err error) {
	switch err := h.format().Parse(b); {
	case err == nil:
		return h, nil
	case errors.Is(err, recordbatch.ErrLastOffsetDelta):
		return Header{}, refuse(kerr.InvalidRecord, "%v", err)
	default:
		return Header{}, refuse(kerr.CorruptMessage, "%v", err)
	}
}

// castagnoli returns the table that the CRC of batches uses; the hash package
// keeps it, so this is no more than a look-up.
func castagnoli() *crc32.Table { return crc32.MakeTable(crc32.Castagnoli) }

// splitBatches checks batches from outside, back to back in b, and returns their
// headers with the true MaxTimestamp. It trusts nothing: no length is used before it was
// compared with what is there, and memory grows only with batches that were found.
func (o *Options) splitBatches(b []byte, transactional bool, now int64) ([]Header, error) {
	if len(b) == 0 {
		return nil, refuse(kerr.InvalidRecord, "no batch at all")
	}
	headers := make([]Header, 0, 1)
	room := recordbatch.MaxScanned // for all batches together
	for pos := 0; pos < len(b); {
		h, err := checkBatch(b[pos:], o.MaxBatchBytes)
		if err == nil {
			err = checkKind(&h, transactional)
		}
		size := 0
		if err == nil {
			size, err = o.checkRecords(b[pos:pos+int(h.Size())], &h, room, now)
		}
		if err != nil {
			err.Position = pos
			return nil, err
		}
		headers = append(headers, h)
		pos, room = pos+int(h.Size()), max(room-size, 0)
	}
	return headers, nil
}

// checkBatch checks the header and the CRC of the batch at the start of b.
func checkBatch(b []byte, maxBatchBytes int) (Header, *BatchError) {
	if len(b) < headerSize {
		return Header{}, unreadable("%d bytes are less than a batch header", len(b))
	}
	h, err := parseHeader(b)
	if err != nil {
		return h, err.(*BatchError)
	}
	if h.Size() > int64(maxBatchBytes) {
		return h, refuse(kerr.MessageTooLarge, "%d bytes, and max.message.bytes is %d", h.Size(), maxBatchBytes)
	}
	if h.Size() > int64(len(b)) {
		return h, unreadable("length says %d bytes, %d are there", h.Size(), len(b))
	}
	batch := b[:h.Size()]
	if crc := recordbatch.Checksum(batch); crc != h.CRC {
		return h, refuse(kerr.CorruptMessage, "CRC is %08x, the header says %08x", crc, h.CRC)
	}
	return h, checkFields(&h)
}

// checkFields checks the fields of a header from outside against each other.
func checkFields(h *Header) *BatchError {
	switch {
	case h.NumRecords <= 0 || h.NumRecords-1 != h.LastOffsetDelta:
		return refuse(kerr.InvalidRecord, "%d records, but the last offset delta is %d", h.NumRecords, h.LastOffsetDelta)
	case h.codec() > CodecZstd:
		return refuse(kerr.UnsupportedCompressionType, "compression codec %d is not known", h.codec())
	case h.control():
		return refuse(kerr.InvalidRecord, "a producer cannot write control batches")
	case h.Attributes&recordbatch.LogAppendTime != 0:
		return refuse(kerr.InvalidTimestamp, "only the broker may set the log append time")
	case h.ProducerID < -1:
		return refuse(kerr.InvalidRecord, "producer id %d", h.ProducerID)
	case h.idempotent() && (h.ProducerEpoch < 0 || h.BaseSequence < 0):
		return refuse(kerr.InvalidRecord, "producer %d with epoch %d and sequence %d", h.ProducerID, h.ProducerEpoch, h.BaseSequence)
	}
	return nil
}

// checkKind checks that a batch is transactional if, and only if, the append is.
func checkKind(h *Header, transactional bool) *BatchError {
	switch {
	case h.transactional() && !transactional:
		return refuse(kerr.InvalidTxnState, "it is transactional, but was not sent in a transaction")
	case transactional && (!h.transactional() || !h.idempotent()):
		return refuse(kerr.InvalidRecord, "a batch in a transaction must be transactional and have a producer id")
	}
	return nil
}

// checkRecords checks the records of a batch against its header and the options, sets
// h.MaxTimestamp, and returns their uncompressed size.
func (o *Options) checkRecords(batch []byte, h *Header, maxBytes int, now int64) (int, *BatchError) {
	if o.Compacted || o.Compression != nil && o.Compression.Codec != h.codec() {
		maxBytes = min(maxBytes, recordbatch.MaxDecompressed) // they will be held in memory
	}
	sum, err := o.summarize(batch, h, maxBytes, nil)
	switch {
	case errors.Is(err, recordbatch.ErrTooLong):
		return 0, refuse(kerr.MessageTooLarge, "its records decompress to more than %d bytes; send smaller batches", maxBytes)
	case err != nil:
		return 0, unreadable("its records cannot be read: %v", err)
	case sum.OffsetGaps:
		return 0, refuse(kerr.InvalidRecord, "the offset deltas of its records do not count up from 0")
	case sum.Keyless && o.Compacted:
		return 0, refuse(kerr.InvalidRecord, "a record has no key, and the topic is compacted")
	}
	h.MaxTimestamp = sum.Latest
	return sum.Bytes, o.Times.check(sum.Earliest, sum.Latest, now)
}

// eachRecord calls f for the uncompressed records of a batch until f returns false. Unlike
// checkRecords it allows the gaps that compaction leaves.
func eachRecord(b []byte, h *Header, f func(recordbatch.Record) bool) (err error) {
	rec := recordbatch.Record{OffsetDelta: -1}
	for i := range h.NumRecords {
		last := rec.OffsetDelta
		if b, err = rec.Parse(b); err == nil {
			err = rec.CheckHeaders()
		}
		if err != nil {
			return fmt.Errorf("record %d: %w", i, err)
		}
		if rec.OffsetDelta <= last || rec.OffsetDelta > h.LastOffsetDelta {
			return fmt.Errorf("record %d: its offset is out of order or outside the batch", i)
		}
		if !f(rec) {
			return nil
		}
	}
	if len(b) != 0 {
		return fmt.Errorf("%d bytes after the last record", len(b))
	}
	return nil
}

// checkStored checks a batch that was read back from a segment, whole, at the place
// where offset want is expected. It returns why the batch is bad, or "".
func (s *segment) checkStored(batch []byte, h *Header, want int64) string {
	if !s.follows(h, want) {
		return "its base offset does not follow the batch before it"
	}
	if recordbatch.Checksum(batch) != h.CRC {
		return "its CRC does not match"
	}
	return ""
}
