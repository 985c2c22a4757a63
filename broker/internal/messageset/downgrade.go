package messageset

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// Wanted is what an old consumer asked a partition for.
type Wanted struct {
	Magic    int8  // of the messages: Magic0 or Magic1
	Offset   int64 // records before it are left out
	MaxBytes int   // the set is not longer

	// Pieces lets the set end with a piece of the message that did not fit. Those who
	// ask for it take a set that is nothing but a piece for a message too large for them.
	Pieces bool

	// Whole lets the first message exceed MaxBytes.
	Whole bool
}

// A Set is what there is for it.
type Set struct {
	Messages []byte
	Next     int64 // the offset to go on from: the first that is not in Messages as a whole
	Cut      bool  // there is more, which did not fit
}

// FromBatches returns the messages of record batches, back to back in batches. Those that
// were compressed stay so, in a wrapper for each batch. Where that would not fit even when
// it comes first, it is made of fewer messages: consumers of these formats cannot get past
// a message that is larger than what they ask for. What such clients do not know (headers,
// control batches) is left out, and batches with a codec that they may lack become plain messages.
//
// A batch that cannot be converted ends the set; it is an error only when nothing comes
// before it.
func FromBatches(batches []byte, w Wanted) (Set, error) {
	c := converter{Wanted: w, Set: Set{Next: w.Offset}}
	for len(batches) > 0 && !c.Cut {
		batch, rest, err := recordbatch.Cut(batches)
		if err != nil {
			err = corrupt("%v", err)
		} else {
			err = c.add(&batch)
		}
		if err != nil {
			if len(c.Messages) > 0 {
				break
			}
			return Set{Next: c.Next}, err
		}
		batches = rest
	}
	return c.Set, nil
}

type converter struct {
	Wanted
	Set
	inner []byte // reused
	coder recordbatch.Coder
}

// staysCompressed reports whether all readers of an old format have a codec. Those of format 0 disagree
// on the checksum of an lz4 frame, and the ones before Kafka 0.8.2 lack that codec.
func staysCompressed(magic, codec int8) bool {
	if codec == recordbatch.Lz4 {
		return magic == Magic1
	}
	return codec == recordbatch.Gzip || codec == recordbatch.Snappy
}

// records returns the records of a batch, decompressed. They are valid until the next call.
func (c *converter) records(batch *recordbatch.Batch) ([]byte, error) {
	switch codec := batch.Codec(); {
	case codec == recordbatch.None || batch.NumRecords == 0:
		return batch.Body, nil
	case codec > recordbatch.Zstd:
		return nil, fmt.Errorf("records compressed with the unknown codec %d: %w", codec, kerr.UnsupportedCompressionType)
	}
	records, err := c.coder.Decompress(batch.Codec(), batch.Body, maxInner)
	if err != nil {
		return nil, corrupt("decompress the batch at offset %d to at most %d MiB: %v", batch.BaseOffset, maxInner>>20, err)
	}
	return records, nil
}

func (c *converter) add(batch *recordbatch.Batch) error {
	records, err := c.records(batch)
	switch {
	case err != nil || batch.Attributes&recordbatch.Control != 0:
	case staysCompressed(c.Magic, batch.Codec()):
		err = c.addWrapped(batch, records)
	default:
		err = c.addPlain(batch, records)
	}
	if err == nil && !c.Cut {
		// Also past offsets that compaction has emptied.
		c.Next = max(c.Next, batch.Next())
	}
	return err
}

func (c *converter) addPlain(batch *recordbatch.Batch, records []byte) error {
	for r := readerOf(batch, records, c.Magic); !c.Cut; {
		ok, err := r.next()
		if !ok || err != nil {
			return err
		}
		if r.m.offset >= c.Offset {
			c.append(&r.m)
		}
	}
	return nil
}

// append adds a message, if it fits. Its offset is the last that it holds.
func (c *converter) append(m *message) {
	before := len(c.Messages)
	c.Messages = appendMessage(c.Messages, m)
	if len(c.Messages) <= c.MaxBytes || before == 0 && c.Whole {
		c.Next = m.offset + 1
		return
	}
	c.Cut = true
	if c.Pieces {
		before = max(c.MaxBytes, before)
	}
	c.Messages = c.Messages[:before]
}

// addWrapped adds the records of a compressed batch.
func (c *converter) addWrapped(batch *recordbatch.Batch, records []byte) error {
	for most := maxInner; ; most = len(c.inner) / 2 {
		r := readerOf(batch, records, c.Magic)
		wrapper, count, all, err := c.wrap(&r, most)
		if err != nil || count == 0 {
			return err
		}
		if count == 1 || len(c.Messages) > 0 || c.Whole || wrapper.size() <= c.MaxBytes {
			c.append(&wrapper)
			c.Cut = c.Cut || !all
			return nil
		}
	}
}

// wrap puts the next records of r into inner, as messages, and returns their wrapper, whose
// value is valid until the next call. It stops before inner gets longer than most, but takes at
// least one record if there is one; all says that none is left.
func (c *converter) wrap(r *reader, most int) (wrapper message, count int, all bool, err error) {
	c.inner = c.inner[:0]
	wrapper = message{magic: c.Magic, attributes: r.m.attributes | r.batch.Codec(), timestamp: noTimestamp}
	for base := int64(0); ; {
		records, left := r.records, r.left
		ok, err := r.next()
		if err != nil {
			return wrapper, 0, false, err
		}
		if !ok {
			all = true
			break
		}
		if r.m.offset < c.Offset {
			continue
		}
		if count > 0 && len(c.inner)+r.m.size() > most {
			r.records, r.left = records, left
			break
		}
		if count == 0 && c.Magic == Magic1 {
			base = r.m.offset
		}
		wrapper.offset = r.m.offset
		wrapper.timestamp = max(wrapper.timestamp, r.m.timestamp)
		r.m.offset -= base
		c.inner = appendMessage(c.inner, &r.m)
		count++
	}
	if count > 0 {
		wrapper.value, err = c.coder.Compress(wrapper.codec(), c.inner)
	}
	return wrapper, count, all, err
}
