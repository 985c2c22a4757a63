package messageset

import (
	"fmt"
	"math"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// maxSharedWrapper bounds the messages in one wrapper of a Converter, so that nearly every
// consumer has room for it. The codecs of the old formats look no further back than this.
const maxSharedWrapper = 64 << 10

// maxKept bounds the buffers that a Converter keeps from one entry to the next.
const maxKept = 8 << 20

// A Format is what a consumer can read. None of them includes zstd.
type Format struct {
	Magic int8 // Magic0, Magic1, or 2 for record batches
	Plain bool // messages are never compressed; it does not apply to record batches
}

// A Converter converts the entries of a log without regard to one consumer's offset and
// limits, so that many consumers can share the result. It reuses its buffers. The zero
// value is ready for use by one goroutine.
type Converter struct {
	out   converter
	batch []byte // made of an old message
}

// Append appends one entry of a log to dst in the given format, with the same offsets. The
// entry is a whole record batch, or a whole message of an old segment. Append checks its CRC.
// After an error, which wraps a *kerr.Error, it returns dst as it was.
func (c *Converter) Append(dst, entry []byte, to Format) ([]byte, error) {
	defer c.shrink()
	if len(entry) > atMagic && entry[atMagic] < recordbatch.Magic {
		if err := c.upgrade(entry); err != nil {
			return dst, err
		}
		entry = c.batch
	}
	batch, _, err := recordbatch.Cut(entry)
	if err != nil {
		return dst, corrupt("%v", err)
	}
	entry = entry[:batch.Size()]
	if crc := recordbatch.Checksum(entry); crc != batch.CRC {
		return dst, corrupt("the CRC of the batch at offset %d is %08x, it says %08x", batch.BaseOffset, crc, batch.CRC)
	}
	if to.Magic == recordbatch.Magic && batch.Codec() != recordbatch.Zstd {
		return append(dst, entry...), nil
	}
	records, err := c.out.records(&batch)
	if err != nil {
		return dst, err
	}
	if to.Magic == recordbatch.Magic {
		all := append(append(dst, entry[:recordbatch.HeaderSize]...), records...)
		batch.Attributes &^= recordbatch.CodecMask
		batch.Seal(all[len(dst):])
		return all, nil
	}
	c.out.Wanted, c.out.Set = Wanted{Magic: to.Magic, MaxBytes: math.MaxInt}, Set{Messages: dst}
	switch {
	case batch.Attributes&recordbatch.Control != 0:
	case to.Plain || !staysCompressed(to.Magic, batch.Codec()):
		err = c.out.addPlain(&batch, records)
	default:
		err = c.addWrappers(&batch, records)
	}
	if err != nil {
		return dst, err
	}
	return c.out.Messages, nil
}

// shrink lets go of the caller's buffer, and of those that a very large entry has left behind.
func (c *Converter) shrink() {
	c.out.Messages = nil
	if c.out.coder.Size()+cap(c.out.inner)+cap(c.batch) > maxKept {
		*c = Converter{}
	}
}

// addWrappers adds all records of a compressed batch.
func (c *Converter) addWrappers(batch *recordbatch.Batch, records []byte) error {
	for r := readerOf(batch, records, c.out.Magic); ; {
		wrapper, count, _, err := c.out.wrap(&r, maxSharedWrapper)
		if err != nil || count == 0 {
			return err
		}
		c.out.append(&wrapper)
	}
}

// upgrade puts the records of a stored message into c.batch, uncompressed.
func (c *Converter) upgrade(entry []byte) error {
	wrapper, _, err := cutMessage(entry)
	if err != nil {
		return err
	}
	inner := entry
	if codec := wrapper.codec(); codec > recordbatch.Lz4 {
		return fmt.Errorf("compression codec %d in message format %d: %w", codec, wrapper.magic, kerr.UnsupportedCompressionType)
	} else if codec != recordbatch.None {
		if inner, err = decompress(wrapper.magic, codec, wrapper.value); err != nil {
			return corrupt("decompress the message at offset %d: %v", wrapper.offset, err)
		}
	}
	h := recordbatch.Header{LeaderEpoch: -1, ProducerID: -1, ProducerEpoch: -1, BaseSequence: -1, MaxTimestamp: noTimestamp}
	c.batch = append(c.batch[:0], make([]byte, recordbatch.HeaderSize)...)
	for first := int64(0); len(inner) > 0 || h.NumRecords == 0; h.NumRecords++ {
		var m message
		if m, inner, err = cutMessage(inner); err != nil {
			return err
		}
		if h.NumRecords == 0 {
			first, h.FirstTimestamp = m.offset, m.timestamp
		}
		delta := m.offset - first
		if m.codec() != recordbatch.None || delta < int64(h.LastOffsetDelta) || delta >= math.MaxInt32 {
			return corrupt("the message at offset %d holds one with offset %d and codec %d", wrapper.offset, m.offset, m.codec())
		}
		h.LastOffsetDelta, h.MaxTimestamp = int32(delta), max(h.MaxTimestamp, m.timestamp)
		r := recordbatch.Record{OffsetDelta: int32(delta), TimestampDelta: m.timestamp - h.FirstTimestamp, Key: m.key, Value: m.value}
		c.batch = r.Append(c.batch)
	}
	// A wrapper has the offset of its last message, whether the inner offsets are absolute or not.
	h.BaseOffset = wrapper.offset - int64(h.LastOffsetDelta)
	if wrapper.magic == Magic1 && wrapper.attributes&attrLogAppendTime != 0 {
		h.Attributes, h.MaxTimestamp = recordbatch.LogAppendTime, wrapper.timestamp
	}
	h.Seal(c.batch)
	return nil
}

// cutMessage reads the message at the start of b, which must be whole.
func cutMessage(b []byte) (m message, rest []byte, err error) {
	n, err := wholeAt(b)
	if err != nil {
		return m, nil, err
	}
	if n == 0 {
		return m, nil, corrupt("a stored message is cut off")
	}
	m, err = readMessage(b[:n])
	return m, b[n:], err
}
