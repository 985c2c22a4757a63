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
// control batches) is left out.
//
// A batch that cannot be converted ends the set; it is an error only when nothing comes
// before it. zstd is one: kerr.UnsupportedCompressionType.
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
}

func (c *converter) add(batch *recordbatch.Batch) error {
	var err error
	switch codec := batch.Codec(); {
	case batch.Attributes&recordbatch.Control != 0 || batch.NumRecords == 0:
	case codec == recordbatch.None:
		err = c.addPlain(batch)
	case codec > recordbatch.Lz4:
		err = fmt.Errorf("records compressed with codec %d for a client that does not know it: %w", codec, kerr.UnsupportedCompressionType)
	default:
		err = c.addWrapped(batch, codec)
	}
	if err == nil && !c.Cut {
		// Also past offsets that compaction has emptied.
		c.Next = max(c.Next, batch.Next())
	}
	return err
}

func (c *converter) addPlain(batch *recordbatch.Batch) error {
	for r := readerOf(batch, batch.Body, c.Magic); !c.Cut; {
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
func (c *converter) addWrapped(batch *recordbatch.Batch, codec int8) error {
	records, err := batch.Records(maxInner)
	if err != nil {
		return corrupt("decompress the batch at offset %d: %v", batch.BaseOffset, err)
	}
	for most := maxInner; ; most = len(c.inner) / 2 {
		wrapper, count, all, err := c.wrap(batch, records, most)
		if err != nil || count == 0 {
			return err
		}
		if wrapper.value, err = compress(c.Magic, codec, c.inner); err != nil {
			return err
		}
		wrapper.attributes |= codec
		if count == 1 || len(c.Messages) > 0 || c.Whole || wrapper.size() <= c.MaxBytes {
			c.append(&wrapper)
			c.Cut = c.Cut || !all
			return nil
		}
	}
}

// wrap puts records of a batch into inner, as messages, and returns what is to go around
// them. It stops before inner gets longer than most, but takes at least one record if there is one;
// all says that none is left.
func (c *converter) wrap(batch *recordbatch.Batch, records []byte, most int) (wrapper message, count int, all bool, err error) {
	c.inner = c.inner[:0]
	r := readerOf(batch, records, c.Magic)
	wrapper = message{magic: c.Magic, attributes: r.m.attributes, timestamp: noTimestamp}
	base := int64(0)
	for {
		ok, err := r.next()
		if !ok || err != nil {
			return wrapper, count, true, err
		}
		if r.m.offset < c.Offset {
			continue
		}
		if count > 0 && len(c.inner)+r.m.size() > most {
			return wrapper, count, false, nil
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
}
