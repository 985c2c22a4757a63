// Package rawfetch lets a consumer fetch with franz-go and decode the batches itself.
//
// franz-go decodes a whole response at once, and allocates by the counts that producers
// claim. A few kilobytes can thus take gigabytes, and no option or hook bounds that. So
// the connections of [Options] pack the batches of each partition into the value of one
// record, the envelope. The client still tracks leaders, sessions, epochs and offsets. The
// consumer splits an envelope with [Cut], and opens a batch when it has memory for it.
package rawfetch

import (
	"context"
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
func Options(d client.Dialer, dialTimeout time.Duration) []kgo.Opt {
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		nc, err := d.DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return &conn{Conn: nc}, nil
	}
	// Envelopes have no CRC, and add to the size of a response.
	return []kgo.Opt{kgo.Dialer(dial), kgo.DisableFetchCRCValidation(), kgo.BrokerMaxReadBytes(2 * maxResponse)}
}

// conn rewrites Fetch responses. franz-go writes each request with one call, and closes a
// connection after any error.
type conn struct {
	net.Conn
	fetches sync.Map // correlation ID -> version, of unanswered Fetch requests
	unread  []byte
}

func (c *conn) Write(request []byte) (int, error) {
	r := kbin.Reader{Src: request}
	if _, key, version, id := r.Int32(), r.Int16(), r.Int16(), r.Int32(); key == kmsg.Fetch.Int16() {
		c.fetches.Store(id, version)
	}
	return c.Conn.Write(request)
}

func (c *conn) Read(p []byte) (n int, err error) {
	if c.unread == nil {
		if c.unread, err = c.readResponse(); err != nil {
			return 0, err
		}
	}
	n = copy(p, c.unread)
	c.unread = c.unread[n:]
	if len(c.unread) == 0 {
		c.unread = nil
	}
	return n, nil
}

func (c *conn) readResponse() ([]byte, error) {
	var prefix [4]byte
	if _, err := io.ReadFull(c.Conn, prefix[:]); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(prefix[:])
	if size > maxResponse {
		return nil, fmt.Errorf("response of %d bytes: the limit is %d", size, maxResponse)
	}
	frame := make([]byte, 4+size)
	copy(frame, prefix[:])
	if _, err := io.ReadFull(c.Conn, frame[4:]); err != nil {
		return nil, err
	}
	r := kbin.Reader{Src: frame[4:]}
	version, ok := c.fetches.LoadAndDelete(r.Int32())
	if !ok {
		return frame, nil
	}
	res := kmsg.FetchResponse{Version: version.(int16)}
	if res.IsFlexible() {
		kmsg.SkipTags(&r)
	}
	if err := res.ReadFrom(r.Src); err != nil {
		return nil, fmt.Errorf("decode a fetch response: %w", err)
	}
	room := len(frame)
	for _, t := range res.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			if p.ErrorCode == kerr.CorruptMessage.Code {
				p.ErrorCode = kerr.InvalidRecord.Code
			}
			p.RecordBatches = envelope(p.RecordBatches)
			room += envelopeOverhead
		}
	}
	out := res.AppendTo(append(make([]byte, 0, room), frame[:len(frame)-len(r.Src)]...))
	binary.BigEndian.PutUint32(out, uint32(len(out)-4))
	return out, nil
}

// envelopeOverhead is the most that envelope adds.
const envelopeOverhead = 2 * (recordbatch.HeaderSize + recordbatch.RecordOverhead)

// envelope packs the whole batches in data.
func envelope(data []byte) []byte {
	first, rest := Cut(data)
	if first == nil {
		return data
	}
	last := first
	for b, after := Cut(rest); b != nil; b, after = Cut(after) {
		last, rest = b, after
	}
	out := make([]byte, 0, len(data)+envelopeOverhead)
	if first.First() < last.Next()-1 {
		out = appendBatch(out, first.First(), first.header().LeaderEpoch, nil)
	}
	return appendBatch(out, last.Next()-1, last.header().LeaderEpoch, data[:len(data)-len(rest)])
}

// appendBatch appends a batch of one record, without a CRC.
func appendBatch(out []byte, offset int64, epoch int32, value []byte) []byte {
	start := len(out)
	out = append(out, make([]byte, recordbatch.HeaderSize)...)
	out = (&recordbatch.Record{Value: value}).Append(out)
	(&recordbatch.Header{BaseOffset: offset, LeaderEpoch: epoch, NumRecords: 1}).Put(out[start:])
	return out
}
