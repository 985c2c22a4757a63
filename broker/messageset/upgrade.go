package messageset

import (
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
	for rest := set; ; {
		n, err := wholeAt(rest)
		if err != nil {
			return nil, err
		}
		if n == 0 {
			break
		}
		m, err := readMessage(rest[:n])
		if err != nil {
			return nil, err
		}
		if err := b.addMessage(&m); err != nil {
			return nil, err
		}
		rest = rest[n:]
	}
	if b.out.Len() == 0 && len(set) > 0 {
		return nil, corrupt("no message in %d bytes is whole", len(set))
	}
	return b.out.Finish(), nil
}

// batcher makes record batches.
type batcher struct {
	out   recordbatch.Builder
	inner recordbatch.Builder // the messages of one wrapper
}

// addMessage adds a message, or those that it wraps.
func (b *batcher) addMessage(m *message) error {
	if m.attributes&attrLogAppendTime != 0 && m.magic == Magic1 {
		return fmt.Errorf("only the broker may set the log append time: %w", kerr.InvalidTimestamp)
	}
	if m.codec() == recordbatch.None {
		b.out.Add(m.timestamp, m.key, m.value)
		return nil
	}
	return b.unwrap(m)
}

// unwrap makes a batch of the messages in a wrapper.
func (b *batcher) unwrap(wrapper *message) error {
	codec := wrapper.codec()
	if codec > recordbatch.Lz4 {
		return fmt.Errorf("compression codec %d in message format %d: %w", codec, wrapper.magic, kerr.UnsupportedCompressionType)
	}
	inner, err := decompress(wrapper.magic, codec, wrapper.value)
	if err != nil {
		return corrupt("decompress a message: %v", err)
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
		b.inner.Add(m.timestamp, m.key, m.value)
		inner = inner[n:]
	}
	if b.inner.Len() == 0 {
		return corrupt("a compressed message without messages")
	}
	return b.out.AddCompressed(codec, &b.inner)
}
