// Package rawfetch lets a consumer fetch with franz-go and decode the batches itself.
//
// franz-go decodes a whole response at once, and allocates by the counts that producers
// claim. A few kilobytes can thus take gigabytes, and no option or hook bounds that. So
// the connections of [Options] put the batches of each partition on a [Shelf], and give the client
// one record for them, the envelope. The client still tracks leaders, sessions, epochs and offsets.
// The consumer gets the batches with [Shelf.Redeem], splits them with [Cut], and opens a batch when
// it has memory for it.
//
// The same connections let [Links] choose how long each fetch waits, and report the failures that last. They
// also pass one socket on among each other, so that a consumer mostly has one for each broker.
package rawfetch

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/pause"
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
func Options(d client.Dialer, shelf *Shelf, links *Links, committed bool) []kgo.Opt {
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := links.dial(ctx, d, network, address)
		if err != nil {
			return nil, err
		}
		c.shelf = shelf
		c.committed = committed
		return c, nil
	}
	// The envelope of a very small batch is larger than that batch. The consumer checks the CRCs itself.
	return []kgo.Opt{kgo.Dialer(dial), kgo.DisableFetchCRCValidation(), kgo.BrokerMaxReadBytes(2 * maxResponse)}
}

// A socket is a connection to a broker. It may serve several of the client's connections in turn; see spare.go.
type socket struct {
	net.Conn
	open     context.Context // ends when the socket is closed
	end      context.CancelFunc
	versions versionsAnswer
}

// newSocket returns a socket that closes when present ends.
func newSocket(present context.Context, nc net.Conn) *socket {
	s := &socket{Conn: nc}
	s.open, s.end = context.WithCancel(present)
	context.AfterFunc(s.open, func() { nc.Close() })
	return s
}

func (s *socket) Close() error {
	defer s.end()
	return s.Conn.Close()
}

// conn rewrites Fetch requests and responses. franz-go writes each request with one call, and closes a
// connection after any error.
type conn struct {
	*socket
	committed bool

	links       *Links
	fetches     atomic.Bool // the client uses the connection for its fetches
	interrupted atomic.Bool // links has closed the connection to end a long fetch

	mu       sync.Mutex
	requests map[int32]requestKind // the unanswered ones, by correlation ID
	retired  bool                  // the socket is no longer this connection's
	sent     time.Time             // of the latest fetch
	pause    time.Duration         // from then to the next one

	spareSince time.Time   // is when the latest lookup was answered
	expiry     *time.Timer // calls closeSurplus; nil before the first lookup is answered

	shelf  *Shelf
	broker string // its address
	unread []byte // the rest of the current response
}

type requestKind struct {
	key     kmsg.Key
	version int16
}

func (c *conn) Write(request []byte) (int, error) {
	if c.links.suspension() != nil {
		return 0, errInterrupted // the next dial waits
	}
	r := kbin.Reader{Src: request}
	_, key, version, id := r.Int32(), kmsg.Key(r.Int16()), r.Int16(), r.Int32()
	kind := requestKind{key, version}
	if key == kmsg.ApiVersions {
		// The client sends nothing else until it has read this response.
		if c.unread = c.versions.repeat(kind, id); c.unread != nil {
			return len(request), nil
		}
	}
	if !c.beginRequest(id, kind) {
		return 0, errInterrupted
	}
	if key == kmsg.Fetch {
		c.fetches.Store(true)
		if !c.awaitPause() {
			return 0, errInterrupted
		}
		request = c.rewriteFetch(request, r, version)
	}
	return c.Conn.Write(request)
}

// beginRequest reports whether c still has its socket, which it then keeps until the response.
func (c *conn) beginRequest(id int32, kind requestKind) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.requests == nil {
		c.requests = map[int32]requestKind{}
	}
	c.requests[id] = kind
	return !c.retired
}

func (c *conn) endRequest(id int32) requestKind {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer delete(c.requests, id)
	return c.requests[id]
}

// awaitPause returns when the next fetch may be sent. It returns false if the socket closes first.
func (c *conn) awaitPause() bool {
	c.mu.Lock()
	left := c.pause - time.Since(c.sent)
	c.mu.Unlock()
	if left > 0 && !pause.Sleep(c.open, left) {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sent = time.Now()
	return true
}

// setPause keeps the pause short, because the broker's other partitions wait for it too.
func (c *conn) setPause(wanted time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pause = min(wanted, shortWait)
}

func (c *conn) fetchSent() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sent
}

func (c *conn) Close() error {
	c.mu.Lock()
	owns := !c.retired
	c.retired = true
	if c.expiry != nil {
		c.expiry.Stop()
	}
	c.mu.Unlock()
	if !owns {
		return nil
	}
	return c.socket.Close()
}

func (c *conn) SetDeadline(t time.Time) error { return c.setDeadline(net.Conn.SetDeadline, t) }

// SetReadDeadline gives a fetch fetchGrace beyond the client's wait, in place of the client's own allowance.
func (c *conn) SetReadDeadline(t time.Time) error {
	if c.fetches.Load() && !t.IsZero() {
		t = t.Add(fetchGrace - client.RetryLimit)
	}
	return c.setDeadline(net.Conn.SetReadDeadline, c.links.limitDeadline(c.broker, t))
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	return c.setDeadline(net.Conn.SetWriteDeadline, c.links.limitDeadline(c.broker, t))
}

// setDeadline leaves a socket alone that another connection has taken, because the client clears a deadline after the response.
func (c *conn) setDeadline(set func(net.Conn, time.Time) error, t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.retired {
		return nil
	}
	return set(c.Conn, t)
}

// The versions of Fetch that change the fields up to the isolation level.
const (
	fetchIsolation = 4
	fetchFlexible  = 12
	fetchNoReplica = 15
)

// rewriteFetch returns a copy of a Fetch request with its wait and isolation level. r is at its client id.
func (c *conn) rewriteFetch(request []byte, r kbin.Reader, version int16) []byte {
	request = bytes.Clone(request)
	r.Span(max(int(r.Int16()), 0))
	if version >= fetchFlexible {
		kmsg.SkipTags(&r)
	}
	if req := (kmsg.FetchRequest{Version: version}); req.ReadFrom(r.Src) == nil {
		c.links.outcomes.noteRequest(c.broker, &req)
	}
	if version < fetchNoReplica {
		r.Int32()
	}
	waitField := request[len(request)-len(r.Src):]
	wait := time.Duration(r.Int32()) * time.Millisecond
	long := c.links.beginFetch(c)
	switch {
	case !long:
		wait = min(wait, shortWait)
	case wait >= IdleWait:
		wait = time.Until(time.Now().Add(wait).Truncate(idleMoments))
	}
	binary.BigEndian.PutUint32(waitField, uint32(wait.Milliseconds()))
	r.Span(2 * 4) // the least and most bytes
	if c.committed && version >= fetchIsolation && len(r.Src) > 0 {
		request[len(request)-len(r.Src)] = client.ReadCommitted
	}
	return request
}

func (c *conn) Read(p []byte) (n int, err error) {
	if len(c.unread) == 0 {
		if c.unread, err = c.readResponse(); err != nil {
			if c.fetches.Load() {
				c.links.failFetch(c, err)
			}
			return 0, err
		}
	}
	n = copy(p, c.unread)
	c.unread = c.unread[n:]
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
	buffer := c.links.frames.take(4 + int(size))
	defer c.links.frames.putBack(buffer)
	frame := *buffer
	copy(frame, prefix[:])
	if _, err := io.ReadFull(c.Conn, frame[4:]); err != nil {
		return nil, err
	}
	r := kbin.Reader{Src: frame[4:]}
	kind := c.endRequest(r.Int32())
	if kind.key != kmsg.Fetch {
		frame = extract(buffer, frame)
	}
	if kind.key == kmsg.ApiVersions {
		c.versions.keep(kind.version, frame)
	}
	if leavesSpare(kind.key) {
		c.links.offerSpare(c) // before noteResponse ends a fetch, whose successor can then use the socket
	}
	if kind.key == kmsg.Metadata {
		// The client reports a response that cannot be decoded.
		if res := (kmsg.MetadataResponse{Version: kind.version}); readBody(&res, &r) == nil {
			c.links.outcomes.noteMetadata(&res, time.Now())
		}
	}
	if kind.key != kmsg.Fetch {
		c.links.noteResponse(c.broker, kind.key)
		return frame, nil
	}
	res := kmsg.FetchResponse{Version: kind.version}
	if err := readBody(&res, &r); err != nil {
		return nil, fmt.Errorf("decode a fetch response: %w", err)
	}
	var filled, cut []*kmsg.FetchResponseTopicPartition
	var batches [][]byte
	failed := res.ErrorCode != 0
	for _, t := range res.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			failed = failed || p.ErrorCode != 0
			if p.ErrorCode == kerr.CorruptMessage.Code {
				p.ErrorCode = kerr.InvalidRecord.Code
			}
			if c.committed && len(p.AbortedTransactions) > 0 {
				p.RecordBatches = emptyAborted(p.RecordBatches, client.NewAborts(p.AbortedTransactions))
			}
			if whole := wholeBatches(p.RecordBatches); len(whole) > 0 {
				filled, batches = append(filled, p), append(batches, extract(buffer, whole))
				p.RecordBatches = whole
			} else if len(p.RecordBatches) > 0 {
				cut = append(cut, p)
			}
		}
	}
	if failed {
		c.links.failures.Add(1)
	}
	c.setPause(c.links.outcomes.noteResponse(c.broker, &res, c.committed, time.Now()))
	c.links.endFetch(c, len(batches) == 0 && !failed)
	for i, receipt := range c.shelf.keep(c.broker, batches) {
		filled[i].RecordBatches = envelope(filled[i].RecordBatches, receipt)
	}
	for _, p := range cut {
		p.RecordBatches = nil // the client would fail the partition, whose batch may fit into the next response
	}
	if frame = res.AppendTo(bytes.Clone(frame[:len(frame)-len(r.Src)])); frame == nil {
		return nil, errors.New("the response to a fetch has a string that is too long")
	}
	binary.BigEndian.PutUint32(frame, uint32(len(frame)-4))
	return frame, nil
}

// readBody decodes a response. r is behind its correlation id, and afterwards at its body.
func readBody(res kmsg.Response, r *kbin.Reader) error {
	if res.IsFlexible() {
		kmsg.SkipTags(r)
	}
	return res.ReadFrom(r.Src)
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

// wholeBatches returns data without the batch that the broker has cut off at its end.
func wholeBatches(data []byte) []byte {
	rest := data
	for b, after := Cut(rest); b != nil; b, after = Cut(after) {
		rest = after
	}
	return data[:len(data)-len(rest)]
}

// envelope returns what the client gets in place of one or more whole batches.
func envelope(batches, receipt []byte) (out []byte) {
	first, rest := Cut(batches)
	last := first
	for len(rest) > 0 {
		last, rest = Cut(rest)
	}
	if first.First() < last.Next()-1 {
		out = appendBatch(out, first.First(), first.header().LeaderEpoch, nil)
	}
	return appendBatch(out, last.Next()-1, last.header().LeaderEpoch, receipt)
}

// appendBatch appends a batch of one record.
func appendBatch(out []byte, offset int64, epoch int32, value []byte) []byte {
	b := (&recordbatch.Record{Value: value}).Append(make([]byte, recordbatch.HeaderSize))
	(&recordbatch.Header{BaseOffset: offset, LeaderEpoch: epoch, NumRecords: 1}).Seal(b)
	return append(out, b...)
}
