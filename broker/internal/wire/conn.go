package wire

import (
	"bufio"
	"container/list"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/access"
)

const (
	// readBuffer holds a few small requests; the body of a large one bypasses it.
	readBuffer = 4 << 10

	// firstBody is what is allocated for a body before any of it has arrived; the
	// rest follows as the bytes come. See also firstPart.
	firstBody = 1 << 20

	// bodyGrowth is how much more is allocated once that has come: what a client has to
	// send for memory, against copies of large bodies.
	bodyGrowth = 8

	// writeChunk is how much of a response is written under one deadline, so that a
	// slow client is told from one that is stuck.
	writeChunk = 256 << 10

	// lingerTime bounds how long a connection that we end waits for the client to
	// end it too. Closing with unread bytes makes TCP throw away answers on the way.
	lingerTime = time.Second
	// drainLingerTime applies instead at a shutdown. An idle client does not close its
	// side, and the partitions are away until the next start.
	drainLingerTime = 100 * time.Millisecond

	// maxSpareFrame is the largest frame whose memory is used again after Respond.
	maxSpareFrame = 256

	// maxLoggedID keeps a client id, which may be 32 KiB, from filling the log.
	maxLoggedID = 256
)

// Why a connection ended, where that is nobody's fault.
var (
	errClientGone = errors.New("the client closed the connection")
	errIdle       = errors.New("the connection was idle")
	errDraining   = errors.New("the server is shutting down")
	errStopped    = errors.New("the server stopped before the answer was ready")
)

var errOutdated = errors.New("the client must repeat a request on a new connection")

// Request is what a Handler gets.
type Request struct {
	Body     kmsg.Request // its byte slices belong to the handler
	ClientID string       // "" for null
	Remote   string       // address of the client
	Received time.Time    // when its last byte arrived

	// Client is whose rights apply.
	Client access.Client
	// BeforeLogin marks an ApiVersions request from an unknown client, which must learn and change
	// nothing else. After the login the Handler gets the request again, and its Answer is dropped.
	BeforeLogin bool
	// Listener is the name of the listener that the client came through; empty with Server.Serve.
	Listener string

	// Connected is when the client has connected; zero without a connection.
	Connected time.Time

	// Software is the name and version of the client's software, separated by a space, if it has
	// stated them in ApiVersions on this connection.
	Software string

	// Draining is closed when the server begins to shut down. A long poll then answers
	// with what it has.
	Draining <-chan struct{}

	conn          *conn // nil in Server.Do
	correlationID int32
	bytes         int
	loan          loan
	frame         []byte
	stored        bool
	reuse         bool
	ready         bool
	released      bool
	kept          int // bytes that stay in use after Release
	followed      chan struct{}

	unacknowledged bool // a Produce with acks=0
	soleCommit     bool
	changesLogin   bool
}

// Followed returns a channel that is closed when the next request begins to arrive on the
// connection. Only a Handler may call it.
func (r *Request) Followed() <-chan struct{} {
	if r.followed == nil {
		r.followed = make(chan struct{})
	}
	return r.followed
}

// SoleCommit reports whether the request is an OffsetCommit, and the only one that its connection
// has yet to answer.
func (r *Request) SoleCommit() bool { return r.soleCommit }

// Outdated says that the request can succeed only on a new connection. The first time, the client
// is left to reconnect by itself. The second time, the connection ends once the requests that have
// been read are answered. Only an Answer may call it.
func (r *Request) Outdated() {
	if c := r.conn; c != nil && c.outdated.Swap(true) {
		c.setReason(errOutdated)
		c.drain()
	}
}

// Reuse lets the memory of the frame, in which the byte slices of Body lie, be taken for
// the next one. A Handler may call it if nobody has use for them once it has returned.
func (r *Request) Reuse() { r.reuse = true }

// Respond is like Ready, for a small response. If no earlier request is pending, the reader
// writes it, which saves waking the writer. r and its Body are invalid afterwards.
func (r *Request) Respond(resp kmsg.Response) Answer {
	r.ready = true
	return Ready(resp)
}

// pending is a request on its way from the reader to the writer.
type pending struct {
	req    *Request
	answer Answer
	more   bool // another response follows at once, and may share its packet
}

// conn is one connection. serve is the reader; it owns the writer.
//
// One that has nothing to do for dozeAfter has neither a buffer nor a writer.
type conn struct {
	srv      *Server
	nc       net.Conn        // the socket
	stream   io.ReadWriter   // nc, or tls
	tls      *tlsStream      // nil without TLS
	raw      syscall.RawConn // of nc, to send files; nil where that is not possible
	br       *bufio.Reader   // nil while it dozes
	remote   string
	pipeline pipeline

	endpoint *Endpoint     // nil if clients do not log in
	waiting  *list.Element // its place in the lobby, under Server.mu
	valid    func() bool   // whether its login still holds, under Server.mu; may be nil

	changesLogin bool        // the running Answer has called Request.ChangesLogin, under Server.mu
	revoked      atomic.Bool // the login has ended

	connected time.Time
	outdated  atomic.Bool  // see Request.Outdated
	commits   atomic.Int32 // unanswered OffsetCommit requests
	producer  producer
	peer      peer

	queue  chan pending // to the writer; nil while it dozes. Never full: pipeline admits no more than its capacity
	writer sync.WaitGroup
	last   bool // the queue is closed for good
	broken bool // an answer has failed; used by whoever answers the oldest request

	readDeadline, writeDeadline deadline

	writing atomic.Int64 // since when an answer is written, in Unix ns; 0 while none is
	parked  atomic.Int64 // likewise, since when an answer waits for other clients
	bulky   atomic.Bool  // that answer takes more than the connection's own memory

	ctx    context.Context // ends when the client is gone or the server must stop
	cancel context.CancelCauseFunc

	// These are the reader's own.
	clientID        string        // of the latest request
	followed        chan struct{} // likewise; may be nil
	software        string
	client          access.Client
	loggedIn        bool
	refusedProducer bool     // its login has ended at the request of an old producer
	greeting        *Request // the latest ApiVersions before the login
	session         session

	mu        sync.Mutex
	draining  bool // the reader is to stop
	finished  bool // the writer has written all it ever will
	lastWrite time.Time
	reason    error // the first reason to end
}

func newConn(ctx context.Context, s *Server, nc net.Conn) *conn {
	c := &conn{
		srv:    s,
		nc:     nc,
		stream: nc,
		raw:    socket(nc),
		remote: nc.RemoteAddr().String(),
		client: access.ClientAt(nc.RemoteAddr().String()),

		connected: time.Now(),
		pipeline:  newPipeline(s.opts.MaxInFlight, s.opts.MaxInFlightBytes),
	}
	c.ctx, c.cancel = context.WithCancelCause(ctx)
	return c
}

// serve reads until the connection ends, and returns when both goroutines have.
func (c *conn) serve() {
	// Whoever ends the context, both goroutines must come out of their socket calls.
	defer context.AfterFunc(c.ctx, func() { c.abort(c.ended()) })()

	err := c.login()
	if err == nil {
		err = c.read()
	}
	c.setReason(err)
	c.last = true
	if c.queue == nil {
		c.finish()
	} else {
		close(c.queue)
	}
	if errors.Is(err, errClientGone) {
		c.cancel(errClientGone)
	} else {
		c.linger()
	}
	c.writer.Wait()
	c.giveBuffer()
	c.abort(errClientGone)
	c.srv.disconnect(c) // before its end is told: who hears of it may count on the place
	c.report()
}

// read reads requests and hands them on. Its error is never nil.
func (c *conn) read() error {
	for {
		if err := c.await(); err != nil {
			return err
		}
		if c.followed != nil {
			close(c.followed)
			c.followed = nil
		}
		size, err := c.readSize()
		if err != nil {
			return err
		}
		if err := c.pipeline.enter(c.ctx, c.srv.draining, size); err != nil {
			return err
		}
		if c.revoked.Load() { // drain alone lets the requests in the buffer pass
			return errRevoked
		}
		if err := c.accept(size); err != nil {
			return err // with the pipeline as it is: nobody asks it any more
		}
		if c.session.failure != nil {
			return c.session.failure
		}
	}
}

// accept reads a request of so many bytes and hands it on. It is a function of its own for
// the stack of a reader that waits to be small.
func (c *conn) accept(size int) error {
	req, handler, err := c.readRequest(size)
	if err != nil {
		return err
	}
	c.clientID = req.ClientID
	if v, ok := req.Body.(*kmsg.ApiVersionsRequest); ok {
		c.noteSoftware(v)
	}
	if c.session.intercepts(req) {
		handler = c.reauthenticate
	} else {
		c.producer.note(req)
		c.peer.note(req)
		call(c.srv.opts.Hooks.OnReceive, req)
	}
	req.soleCommit = req.Body.Key() == keyOffsetCommit && c.commits.Add(1) == 1
	answer := handler(c.ctx, req)
	c.followed = req.followed
	if req.reuse {
		c.srv.memory.put(req.frame)
		c.srv.frames.give(req.loan.frames)
		req.loan.frames = 0
	}
	if req.released {
		c.shrink(&req.loan, req.kept)
	}
	frame := req.frame
	req.frame = nil
	if p := (pending{req: req, answer: answer}); req.ready && c.pipeline.len() == 1 && !c.broken {
		p.more = c.hasBuffered(req.Body.Key())
		c.complete(p)
		if cap(frame) <= maxSpareFrame {
			*req = Request{frame: frame}
			c.srv.spare.Put(req)
		}
	} else {
		c.queue <- p
	}
	return nil
}

func (c *conn) noteSoftware(v *kmsg.ApiVersionsRequest) {
	if v.ClientSoftwareName != "" {
		c.software = fmt.Sprintf("%.64s %.64s", v.ClientSoftwareName, v.ClientSoftwareVersion)
	}
}

// hasBuffered reports whether the next request has that key and has arrived in full.
func (c *conn) hasBuffered(key int16) bool {
	b, _ := c.br.Peek(c.br.Buffered())
	return len(b) >= 4+minFrame && binary.BigEndian.Uint32(b) <= uint32(len(b)-4) && int16(binary.BigEndian.Uint16(b[4:])) == key
}

// readSize waits for the next frame and checks its size, for which it looks at the
// key, too.
func (c *conn) readSize() (int, error) {
	b, err := c.peek(4)
	if err != nil {
		return 0, c.name(err, unknown, unknown)
	}
	size := int32(binary.BigEndian.Uint32(b))
	if err := checkSize(size); err != nil {
		return 0, c.name(err, unknown, unknown)
	}
	if b, err = c.peek(4 + 2 + 2); err != nil {
		return 0, c.name(err, unknown, unknown)
	}
	key, version := int16(binary.BigEndian.Uint16(b[4:])), int16(binary.BigEndian.Uint16(b[6:]))
	if err := checkKeySize(key, size); err != nil && !c.srv.table.answersOversized(key, version) {
		return 0, c.name(err, key, version)
	}
	_, _ = c.br.Discard(4) // cannot fail: they have been peeked
	return int(size), nil
}

// peek waits until n bytes are there, of which the first is.
func (c *conn) peek(n int) ([]byte, error) {
	if err := c.armFill(n, c.srv.opts.IdleTimeout); err != nil {
		return nil, err
	}
	b, err := c.br.Peek(n)
	switch {
	case err == nil:
		return b, nil
	case !errors.Is(err, os.ErrDeadlineExceeded):
		return nil, c.gone(err)
	case c.isDraining():
		return nil, errDraining
	}
	return nil, fmt.Errorf("%w: %d of its first %d bytes, then nothing", ErrFrameCut, len(b), n)
}

// readRequest reads the body of a frame and decodes it.
func (c *conn) readRequest(size int) (_ *Request, _ Handler, err error) {
	var l loan
	defer func() {
		if err != nil {
			c.repay(&l)
		}
	}()
	req, ok := c.srv.spare.Get().(*Request)
	if !ok {
		req = new(Request)
	}
	frame, skipped, err := c.readOrSkip(size, &l, req.frame)
	if err != nil {
		h, _, _ := readHeader(frame) // as far as it has come
		return nil, nil, c.name(err, h.key, h.version)
	}
	received := time.Now()
	var h header
	var body kmsg.Request
	if skipped {
		h, _, _ = readHeader(frame) // a long client id is lost
		err = h.refuse(checkKeySize(h.key, int32(size)))
	} else {
		h, body, err = c.decode(frame, &l)
	}
	handler := c.srv.table.downgrade
	switch {
	case err == nil:
		handler = c.srv.table.entries[h.key].handler
	case errors.Is(err, ErrUnsupported) && c.srv.table.apiVersionsTooNew(h):
		body = kmsg.NewPtrApiVersionsRequest() // in version 0, which its answer has
	case skipped, errors.Is(err, errHostile) && c.srv.table.answersOversized(h.key, h.version):
		c.warn("request refused", err)
		body, handler = kmsg.RequestForKey(h.key), refuseOversized
		body.SetVersion(h.version)
	default:
		return nil, nil, err
	}
	*req = Request{
		Body:          body,
		ClientID:      h.clientID,
		Remote:        c.remote,
		Client:        c.client,
		Received:      received,
		Connected:     c.connected,
		Software:      c.software,
		Draining:      c.srv.draining,
		conn:          c,
		correlationID: h.correlationID,
		bytes:         size,
		loan:          l,
		frame:         frame,
	}
	if c.endpoint != nil {
		req.Listener = c.endpoint.Name
	}
	return req, handler, nil
}

// decode decodes a frame once there is memory for it.
func (c *conn) decode(frame []byte, l *loan) (header, kmsg.Request, error) {
	h, req, body, cost, err := c.srv.table.measure(frame)
	if err != nil {
		return h, nil, err
	}
	if l.decoded, err = c.borrow(c.srv.decoded, l, cost); err != nil {
		return h, nil, c.ended()
	}
	return h, req, h.read(req, body)
}

// write answers the requests one by one.
func (c *conn) write(queue <-chan pending) {
	for p := range queue {
		c.complete(p)
	}
	if c.last {
		c.finish()
	}
}

// complete answers the oldest request. After the first failure it only discards.
func (c *conn) complete(p pending) {
	if c.broken {
		c.done(p, false, 0, c.ended())
		return
	}
	if c.revoked.Load() {
		c.done(p, false, 0, errRevoked)
		return
	}
	bad, n, err := c.answer(p)
	if p.req.changesLogin {
		c.recheckLogin()
	}
	if err != nil {
		c.broken = true
		c.setReason(err) // before the reader can find that nothing is pending, and call it idle
	}
	c.done(p, bad, n, err)
	if err != nil {
		c.abort(err)
	}
}

// answer runs one Answer and writes what it returns. failed is what the hook made of it.
func (c *conn) answer(p pending) (failed bool, written int, err error) {
	if p.answer == nil || c.skipsAnswer(p.req) {
		return false, 0, nil
	}
	resp, err := c.runAnswer(p)
	if err == nil && p.req.Body.Key() == keyOffsetCommit {
		c.commits.Add(-1) // before the client can send the next
	}
	switch {
	case err != nil && c.ctx.Err() != nil:
		return false, 0, c.ended() // whatever it says, this is why
	case err != nil:
		return false, 0, p.req.refuse(err)
	case resp == nil:
		return false, 0, nil
	}
	resp.SetVersion(p.req.Body.GetVersion())
	buf := c.srv.buffer()
	defer c.srv.release(buf)
	var inserts []Insert
	if *buf, inserts, err = appendResponse(*buf, p.req.correlationID, resp); err != nil {
		return false, 0, p.req.refuse(err)
	}
	defer releaseAll(inserts)
	if hook := c.srv.opts.Hooks.OnAnswer; hook != nil { // after the encoding, which may meet an error of its own
		failed = hook(p.req.Body.Key(), resp)
	}
	if c.producer.muted.Load() {
		c.producer.dropped.Add(1)
		return failed, 0, nil
	}
	if n := len(*buf); n > ownMemory {
		defer c.holdResponse(n)()
	}
	c.writing.Store(time.Now().UnixNano())
	written, err = c.writeAround(*buf, inserts, p.more)
	c.writing.Store(0)
	return failed, written, err
}

// done takes a request off the books.
func (c *conn) done(p pending, failed bool, written int, err error) {
	c.pipeline.leave(p.req)
	c.repay(&p.req.loan)
	call(c.srv.opts.Hooks.OnRequest, RequestInfo{
		Key:           p.req.Body.Key(),
		Version:       p.req.Body.GetVersion(),
		ClientID:      p.req.ClientID,
		Remote:        c.remote,
		RequestBytes:  p.req.bytes,
		ResponseBytes: written,
		Duration:      time.Since(p.req.Received),
		Err:           err,
		Failed:        failed,
	})
}
