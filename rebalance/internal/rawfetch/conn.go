// Package rawfetch lets a consumer fetch with franz-go and decode the batches itself.
//
// franz-go decodes a whole response at once, and allocates by the counts that producers
// claim. A few kilobytes can thus take gigabytes, and no option or hook bounds that. So
// the connections of [Options] pack the batches of each partition into the value of one
// record, the envelope. The client still tracks leaders, sessions, epochs and offsets. The
// consumer splits an envelope with [Cut], and opens a batch when it has memory for it.
package rawfetch

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// maxResponse is franz-go's default limit for a response.
const maxResponse = 100 << 20

// Options makes a client of d return envelopes instead of records. An envelope has the last
// offset of its batches. A record without a value marks their first offset, unless the
// client has asked for a later one.
//
// CORRUPT_MESSAGE becomes INVALID_RECORD, because the client would retry it in silence.
//
// With committed, the client fetches with read_committed, and aborted batches have no records.
// franz-go's own option would also move a start beyond the last stable offset back to it.
func Options(d client.Dialer, dialTimeout time.Duration, committed bool) []kgo.Opt {
	frames := &sync.Pool{New: func() any { return new([]byte) }}
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		nc, err := d.DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return &conn{Conn: nc, committed: committed, frames: frames, placeholder: []byte(rand.Text())}, nil
	}
	// Envelopes have no CRC, and add to the size of a response.
	return []kgo.Opt{kgo.Dialer(dial), kgo.DisableFetchCRCValidation(), kgo.BrokerMaxReadBytes(2 * maxResponse)}
}

// conn rewrites Fetch responses. franz-go writes each request with one call, and closes a
// connection after any error.
type conn struct {
	net.Conn
	fetches   sync.Map // correlation ID -> version, of unanswered Fetch requests
	committed bool

	unread net.Buffers // the rest of the current response; it refers to frame
	frame  *[]byte     // goes back to frames when the client has copied the response
	frames *sync.Pool
	// placeholder stands for a partition's batches while a response is encoded, so that only
	// Read copies them. It is random, and so occurs nowhere else.
	placeholder []byte
}

func (c *conn) Write(request []byte) (int, error) {
	r := kbin.Reader{Src: request}
	if _, key, version, id := r.Int32(), r.Int16(), r.Int16(), r.Int32(); key == kmsg.Fetch.Int16() {
		c.fetches.Store(id, version)
		if c.committed {
			request = withReadCommitted(request, r, version)
		}
	}
	return c.Conn.Write(request)
}

// The versions of Fetch that change the fields up to the isolation level.
const (
	fetchIsolation = 4
	fetchFlexible  = 12
	fetchNoReplica = 15
)

// withReadCommitted returns a copy of a Fetch request with that level. r is at its client id.
func withReadCommitted(request []byte, r kbin.Reader, version int16) []byte {
	r.Span(max(int(r.Int16()), 0))
	if version >= fetchFlexible {
		kmsg.SkipTags(&r)
	}
	if version < fetchNoReplica {
		r.Int32()
	}
	r.Span(3 * 4) // the wait, and the least and most bytes
	if version >= fetchIsolation && len(r.Src) > 0 {
		request = bytes.Clone(request)
		request[len(request)-len(r.Src)] = client.ReadCommitted
	}
	return request
}

func (c *conn) Read(p []byte) (n int, err error) {
	if len(c.unread) == 0 {
		if c.unread, err = c.readResponse(); err != nil {
			return 0, err
		}
	}
	n, _ = c.unread.Read(p) // its only error is the end of this response
	if len(c.unread) == 0 {
		c.frames.Put(c.frame)
		c.unread, c.frame = nil, nil
	}
	return n, nil
}

func (c *conn) readResponse() (net.Buffers, error) {
	var prefix [4]byte
	if _, err := io.ReadFull(c.Conn, prefix[:]); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(prefix[:])
	if size > maxResponse {
		return nil, fmt.Errorf("response of %d bytes: the limit is %d", size, maxResponse)
	}
	c.frame = c.frames.Get().(*[]byte)
	if len(*c.frame) < int(4+size) {
		*c.frame = make([]byte, 4+size+size/8) // the next response may be a little larger
	}
	frame := (*c.frame)[:4+size]
	copy(frame, prefix[:])
	if _, err := io.ReadFull(c.Conn, frame[4:]); err != nil {
		return nil, err
	}
	r := kbin.Reader{Src: frame[4:]}
	version, ok := c.fetches.LoadAndDelete(r.Int32())
	if !ok {
		return net.Buffers{frame}, nil
	}
	res := kmsg.FetchResponse{Version: version.(int16)}
	if res.IsFlexible() {
		kmsg.SkipTags(&r)
	}
	if err := res.ReadFrom(r.Src); err != nil {
		return nil, fmt.Errorf("decode a fetch response: %w", err)
	}
	var envelopes []net.Buffers
	for _, t := range res.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			if p.ErrorCode == kerr.CorruptMessage.Code {
				p.ErrorCode = kerr.InvalidRecord.Code
			}
			if c.committed && len(p.AbortedTransactions) > 0 {
				p.RecordBatches = emptyAborted(p.RecordBatches, client.NewAborts(p.AbortedTransactions))
			}
			if e := envelope(p.RecordBatches); e != nil {
				envelopes = append(envelopes, e)
				p.RecordBatches = c.placeholder
			}
		}
	}
	header := bytes.Clone(frame[:len(frame)-len(r.Src)])
	return c.insertEnvelopes(res.AppendTo(header), res.IsFlexible(), envelopes), nil
}

// insertEnvelopes replaces the placeholders in an encoded response, and corrects its size.
func (c *conn) insertEnvelopes(rest []byte, flexible bool, envelopes []net.Buffers) (out net.Buffers) {
	length := func(n int) []byte {
		if flexible {
			return kbin.AppendCompactArrayLen(nil, n)
		}
		return kbin.AppendArrayLen(nil, n)
	}
	field := append(length(len(c.placeholder)), c.placeholder...)
	for _, e := range envelopes {
		var before []byte
		before, rest, _ = bytes.Cut(rest, field)
		out = append(append(out, before, length(sizeOf(e))), e...)
	}
	if len(rest) > 0 {
		out = append(out, rest)
	}
	binary.BigEndian.PutUint32(out[0], uint32(sizeOf(out)-4))
	return out
}

func sizeOf(parts net.Buffers) (n int) {
	for _, part := range parts {
		n += len(part)
	}
	return n
}

// emptyAborted removes the records of the aborted batches, in place. Their headers stay, so that
// the consumer passes their offsets. A damaged batch stays whole, because its header proves nothing.
func emptyAborted(data []byte, aborts *client.Aborts) []byte {
	out := data[:0]
	b, rest := Cut(data)
	for ; b != nil; b, rest = Cut(rest) {
		h := b.header()
		aborted := aborts.Step(&h)
		if aborted && b.Verify() == nil {
			b, h.NumRecords, h.Attributes = b[:recordbatch.HeaderSize], 0, h.Attributes&^recordbatch.CodecMask
			h.Seal(b)
		}
		out = append(out, b...)
	}
	return append(out, rest...)
}

// envelope packs the whole batches in data. It returns nil if there is none.
func envelope(data []byte) (out net.Buffers) {
	first, rest := Cut(data)
	if first == nil {
		return nil
	}
	last := first
	for b, after := Cut(rest); b != nil; b, after = Cut(after) {
		last, rest = b, after
	}
	if first.First() < last.Next()-1 {
		out = appendBatch(out, first.First(), first.header().LeaderEpoch, nil)
	}
	return appendBatch(out, last.Next()-1, last.header().LeaderEpoch, data[:len(data)-len(rest)])
}

// appendBatch appends a batch of one record, without a CRC. It does not copy the value.
func appendBatch(out net.Buffers, offset int64, epoch int32, value []byte) net.Buffers {
	fields := kbin.AppendVarint([]byte{0, 0, 0, 1}, int32(len(value))) // no attributes, deltas or key
	record := net.Buffers{fields, value, {0}}                          // no headers
	head := kbin.AppendVarint(make([]byte, recordbatch.HeaderSize), int32(sizeOf(record)))
	h := recordbatch.Header{BaseOffset: offset, LeaderEpoch: epoch, NumRecords: 1}
	h.Put(head)
	binary.BigEndian.PutUint32(head[recordbatch.LengthPrefix-4:], uint32(int(h.Length)+sizeOf(record)))
	return append(append(out, head), record...)
}
