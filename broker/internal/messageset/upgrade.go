package messageset

import (
	"cmp"
	"fmt"
	"math"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// ToBatches returns the record batches of a message set, as a producer sent it. Messages
// that were compressed together become one batch in the same compression; others are put
// together up to maxBatchBytes. Nothing of set is kept or changed. An empty set has no batches.
//
// A message at the end that is cut off is passed over, as Kafka always did, unless it is
// all there is. The error has the *kerr.Error for the client inside.
func ToBatches(set []byte, maxBatchBytes int) ([]byte, error) {
	b := batcher{out: recordbatch.Builder{MaxBytes: maxBatchBytes}, inner: recordbatch.Builder{MaxBytes: math.MaxInt}}
	// Plain messages shrink as records, apart from the header of the batch.
	b.out.Reset(make([]byte, 0, recordbatch.HeaderSize+len(set)))
	if err := b.addSet(set); err != nil {
		return nil, err
	}
	return b.out.Finish(), nil
}

// ToBatch is like ToBatches, but returns one batch of any size, because Kafka takes no more from
// a request for a partition. It uses the memory of buf if that is large enough. Messages without
// a timestamp get arrival, in Unix milliseconds. If the set has compressed messages, the whole
// batch is compressed like the first of them. The batch has no CRC yet, because the caller has to
// give it a producer id and a sequence.
func ToBatch(buf, set []byte, arrival int64) ([]byte, error) {
	b := batcher{out: recordbatch.Builder{MaxBytes: math.MaxInt, NoCRC: true}, single: true, arrival: arrival}
	b.out.Reset(buf)
	if err := b.addSet(set); err != nil {
		return nil, err
	}
	if b.codec == recordbatch.None {
		return b.out.Finish(), nil
	}
	compressed := recordbatch.Builder{NoCRC: true}
	compressed.Reset(buf) // written only after the records have been read
	if err := compressed.AddCompressed(b.codec, &b.out); err != nil {
		return nil, err
	}
	return compressed.Finish(), nil
}

// batcher makes record batches.
type batcher struct {
	out   recordbatch.Builder
	inner recordbatch.Builder // the messages of one wrapper

	// For ToBatch, which collects all messages in out.
	single   bool
	arrival  int64
	codec    int8 // of the first wrapper
	unpacked int  // bytes in all wrappers
}

// addSet adds the whole messages of a set.
func (b *batcher) addSet(set []byte) error {
	for rest := set; ; {
		n, err := wholeAt(rest)
		if err != nil {
			return err
		}
		if n == 0 {
			break
		}
		m, err := readMessage(rest[:n])
		if err != nil {
			return err
		}
		if err := b.addMessage(&m); err != nil {
			return err
		}
		rest = rest[n:]
	}
	if b.out.Len() == 0 && len(set) > 0 {
		return corrupt("no message in %d bytes is whole", len(set))
	}
	return nil
}

// timeOf returns the timestamp for the record of a message.
func (b *batcher) timeOf(m *message) int64 {
	if b.single && m.timestamp == noTimestamp {
		return b.arrival
	}
	return m.timestamp
}

// addMessage adds a message, or those that it wraps.
func (b *batcher) addMessage(m *message) error {
	if m.attributes&attrLogAppendTime != 0 && m.magic == Magic1 {
		return fmt.Errorf("only the broker may set the log append time: %w", kerr.InvalidTimestamp)
	}
	if m.codec() == recordbatch.None {
		b.out.Add(b.timeOf(m), m.key, m.value)
		return nil
	}
	return b.unwrap(m)
}

// unwrap adds the messages in a wrapper.
func (b *batcher) unwrap(wrapper *message) error {
	codec := wrapper.codec()
	if codec > recordbatch.Lz4 {
		return fmt.Errorf("compression codec %d in message format %d: %w", codec, wrapper.magic, kerr.UnsupportedCompressionType)
	}
	inner, err := decompress(wrapper.magic, codec, wrapper.value)
	if err != nil {
		return corrupt("decompress a message: %v", err)
	}
	if len(inner) == 0 {
		return corrupt("a compressed message without messages")
	}
	to := &b.inner
	if b.single {
		to, b.codec, b.unpacked = &b.out, cmp.Or(b.codec, codec), b.unpacked+len(inner)
	}
	if b.unpacked > maxInner {
		return fmt.Errorf("a message set decompresses to more than %d bytes: %w", maxInner, kerr.MessageTooLarge)
	}
	for len(inner) > 0 {
		n, err := wholeAt(inner)
		if err == nil && n == 0 {
			err = corrupt("a compressed message is cut off")
		}
		if err != nil {
			return err
		}
		m, err := readMessage(inner[:n])
		if err != nil {
			return err
		}
		if m.codec() != recordbatch.None || m.magic != wrapper.magic {
			return corrupt("a message of format %d with codec %d in a compressed one of format %d", m.magic, m.codec(), wrapper.magic)
		}
		to.Add(b.timeOf(&m), m.key, m.value)
		inner = inner[n:]
	}
	if b.single {
		return nil
	}
	return b.out.AddCompressed(codec, &b.inner)
}
