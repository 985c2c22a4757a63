package storage

import (
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// Compression says how batches are stored: compression.type and the level that belongs to it.
type Compression struct {
	Codec int8
	Level int // as Kafka counts them; 0 for the codec's default
}

// Times says what is done about the timestamps of records.
type Times struct {
	// LogAppend gives all records the time of the append: message.timestamp.type.
	LogAppend bool
	// Ahead and Behind are how far the times that producers give may be from the clock:
	// message.timestamp.after.max.ms and message.timestamp.before.max.ms; 0 for any.
	Ahead, Behind time.Duration
}

// adapt makes of checked batches what the options want, and returns them. Where nothing is
// to be changed it costs nothing.
func (o *Options) adapt(b []byte, headers []Header, now int64) ([]byte, error) {
	if o.Compression != nil {
		var err error
		if b, err = o.recompress(b, headers); err != nil {
			return nil, err
		}
	}
	rest := b
	for i := range headers {
		h := &headers[i]
		if h.Attributes&recordbatch.DeleteHorizon != 0 { // compaction would drop its tombstones early
			h.Attributes &^= recordbatch.DeleteHorizon
			h.format().Seal(rest[:h.Size()])
		}
		if o.Times.LogAppend {
			stampAppendTime(rest[:h.Size()], h, now)
		}
		rest = rest[h.Size():]
	}
	return b, nil
}

// check refuses a batch by its smallest and its largest timestamp.
func (t Times) check(earliest, latest, now int64) *BatchError {
	if t.LogAppend {
		return nil
	}
	if t.Ahead > 0 && latest > now+t.Ahead.Milliseconds() {
		return refuse(kerr.InvalidTimestamp, "timestamp %d is more than %s ahead of the broker's clock, %d", latest, t.Ahead, now)
	}
	if t.Behind > 0 && earliest < now-t.Behind.Milliseconds() {
		return refuse(kerr.InvalidTimestamp, "timestamp %d is more than %s behind the broker's clock, %d", earliest, t.Behind, now)
	}
	return nil
}

func stampAppendTime(batch []byte, h *Header, now int64) {
	h.Attributes |= recordbatch.LogAppendTime
	h.MaxTimestamp = now
	h.format().Seal(batch)
}

// recompress returns the batches with the codec of the options. Those that have it stay as
// they came.
func (o *Options) recompress(b []byte, headers []Header) ([]byte, error) {
	out := b
	changed := false
	for i, at := 0, 0; i < len(headers); i++ {
		h := &headers[i]
		batch := b[at : at+int(h.Size())]
		at += len(batch)
		if h.codec() != o.Compression.Codec && !changed {
			changed = true
			out = append(make([]byte, 0, len(b)), b[:at-len(batch)]...)
		}
		if !changed {
			continue
		}
		if h.codec() != o.Compression.Codec {
			var err error
			if batch, err = o.recompressOne(batch, h); err != nil {
				return nil, err
			}
		}
		out = append(out, batch...)
	}
	return out, nil
}

func (o *Options) recompressOne(batch []byte, h *Header) ([]byte, error) {
	records, err := o.records(batch, h)
	if err != nil {
		return nil, unreadable("its records cannot be read: %v", err)
	}
	records, err = recordbatch.Compress(o.Compression.Codec, o.Compression.Level, records)
	if err != nil {
		return nil, err
	}
	if size := headerSize + len(records); size > o.MaxBatchBytes {
		return nil, refuse(kerr.MessageTooLarge, "%d bytes with the topic's compression, and max.message.bytes is %d", size, o.MaxBatchBytes)
	}
	h.Attributes = h.Attributes&^recordbatch.CodecMask | int16(o.Compression.Codec)
	return h.format().Encode(records), nil
}
