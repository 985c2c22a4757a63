package recordbatch

// Builder packs records into batches that have no producer. The log assigns their offsets.
type Builder struct {
	// MaxBytes limits the size of a batch, unless it has only one record.
	MaxBytes int
	// NoCRC leaves the checksum to a caller that changes the header and seals the batch itself.
	NoCRC bool

	buf []byte // sealed batches, then the open one

	// The open batch, if count > 0.
	start         int // in buf
	count         int32
	first, latest int64 // timestamps
}

// Reset discards all batches and makes b write into buf.
func (b *Builder) Reset(buf []byte) { b.buf, b.count = buf[:0], 0 }

// Len returns the size of all batches so far.
func (b *Builder) Len() int { return len(b.buf) }

// Add appends a record, in a new batch if the open one may not have room for it.
func (b *Builder) Add(timestamp int64, key, value []byte) {
	size := RecordOverhead + varintSize(timestamp-b.first) - 1 + len(key) + len(value)
	if b.count == 0 || len(b.buf)-b.start+size > b.MaxBytes {
		b.seal(None)
		b.start, b.first, b.latest = len(b.buf), timestamp, timestamp
		b.buf = append(b.buf, make([]byte, HeaderSize)...)
	}
	var r Record // a literal would be built and then copied, which is measurably slower
	r.OffsetDelta, r.TimestampDelta, r.Key, r.Value = b.count, timestamp-b.first, key, value
	b.buf, b.count, b.latest = r.Append(b.buf), b.count+1, max(b.latest, timestamp)
}

// AddCompressed appends the only batch of src, which must still be open, as a compressed
// batch of any size. It resets src.
func (b *Builder) AddCompressed(codec int8, src *Builder) error {
	body, err := Compress(codec, 0, src.buf[HeaderSize:])
	if err != nil {
		return err
	}
	b.seal(None)
	b.start, b.count, b.first, b.latest = len(b.buf), src.count, src.first, src.latest
	b.buf = append(append(b.buf, src.buf[:HeaderSize]...), body...)
	b.seal(codec)
	src.Reset(src.buf)
	return nil
}

// Finish seals the open batch and returns the buffer with all batches.
func (b *Builder) Finish() []byte {
	b.seal(None)
	return b.buf
}

func (b *Builder) seal(codec int8) {
	if b.count == 0 {
		return
	}
	h := Header{
		Attributes: int16(codec), NumRecords: b.count, LastOffsetDelta: b.count - 1, FirstTimestamp: b.first, MaxTimestamp: b.latest,
		LeaderEpoch: -1, ProducerID: -1, ProducerEpoch: -1, BaseSequence: -1,
	}
	if b.NoCRC {
		h.Put(b.buf[b.start:])
	} else {
		h.Seal(b.buf[b.start:])
	}
	b.count = 0
}
