package zookeeper

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/muster-io/muster/registry"
)

// A conn is a client's connection. One goroutine at a time reads and answers its requests in order.
// Events start a second one for as long as they take to write.
type conn struct {
	session
	server  *Server
	replica *replica
	in      *bufio.Reader
	ctx     context.Context
	cancel  context.CancelCauseFunc
	stats   connStats

	frameBytes   int                          // charged to the server for the current request
	expires      time.Duration                // the lease lasts until then on the store's clock; 0 if that is unknown
	offsetsRead  map[string]int64             // before a claim, by owner key
	inherited    map[string]int64             // the revision of the topic at the last InheritOffsets, by directory of offsets
	newTopics    map[string]map[string]string // the settings of topics that the client is about to create
	startup      startup
	try          try
	foundFree    time.Time       // when parksForKafka last found the group without clients at Kafka
	chrootNamed  bool            // warnOfChroot has warned
	namedOps     []unserved      // the unserved requests that logRefusal has named
	awaitedGroup string          // by the last awaitCutover
	oldDirs      map[string]bool // see createOldDirs

	writing sync.Mutex
	spare   encoder // guarded by writing

	// These are guarded by the replica's lock.
	out        encoder
	flushing   bool // a goroutine is about to take out
	parked     bool // see parksForKafka
	hungUp     bool // it only waits to end the session
	watches    map[watch]struct{}
	withheld   map[watch]eventType // see withhold
	watchBytes int
}

var (
	errHungUp        = errors.New("the client closed the connection")
	errSilent        = errors.New("the client sent nothing within its timeout")
	errSessionClosed = errors.New("the client closed its session")
	errSlowReader    = errors.New("the client does not read its replies")
	errNoBuffer      = errors.New("requests and replies fill their share of the daemon's memory")
)

// idle sends the waiting replies, and leaves the connection to a new goroutine. That waits with
// the smallest stack, half of what a request needs, and stacks are most of an idle session.
func (c *conn) idle() {
	if err := c.expectFrame(); err != nil {
		c.server.finish(c, err)
		return
	}
	c.server.work.Go(func() {
		_, err := c.in.Peek(1)
		c.serve(err)
	})
}

// serve answers requests until the connection ends or its client pings.
func (c *conn) serve(err error) {
	if err != nil {
		err = socketError(err, errSilent)
	}
	for err == nil && c.ctx.Err() == nil {
		var op opcode
		if op, err = c.serveRequest(); err == nil && op == opPing {
			c.idle()
			return
		}
	}
	c.server.finish(c, err)
}

// close frees what the connection holds, and returns why it has ended.
func (c *conn) close(err error) error {
	if err != errHungUp && err != errSilent {
		_ = c.flush() // the last reply; the connection ends in any case
	}
	c.socket.Close()

	c.replica.mu.Lock()
	defer c.replica.mu.Unlock()
	for w := range c.watches {
		c.removeWatch(w)
	}
	c.server.buffered.Add(-int64(c.frameBytes + len(c.out)))
	c.out, c.watches, c.offsetsRead, c.inherited = nil, nil, nil, nil
	if c.ctx.Err() != nil {
		return context.Cause(c.ctx)
	}
	return err
}

func (c *conn) connect() error {
	frame, err := c.readFrame(maxHandshakeBytes)
	if err != nil {
		return err
	}
	h, err := decodeHandshake(frame)
	if err != nil {
		return errors.New("the first frame is no ZooKeeper handshake")
	}
	c.try.resumed = h.session != 0
	defer c.noteHandshake(&h)()
	leave, err := c.awaitTurn(&h)
	if err != nil {
		return err
	}
	err = c.call(func(ctx context.Context) error { return c.attach(ctx, &h) })
	leave()
	if err == errSessionExpired {
		h = handshake{password: make([]byte, passwordBytes), hasReadOnly: h.hasReadOnly}
	} else if err != nil {
		return err
	}
	c.replica.mu.Lock()
	defer c.replica.mu.Unlock()
	c.enqueue(h.encode)
	return err
}

func (c *conn) serveRequest() (opcode, error) {
	frame, err := c.readFrame(maxFrameBytes)
	if err != nil {
		return 0, err
	}
	if len(frame) < requestHeaderBytes {
		return 0, fmt.Errorf("a request of %d bytes has no header", len(frame))
	}
	c.countRequest(frame)
	if err := c.touch(); err != nil {
		return 0, err
	}
	return opcode(binary.BigEndian.Uint32(frame[4:])), c.handle(frame)
}

// call runs f, which waits for the registry, on a goroutine of its own. etcd's deep calls
// would otherwise leave every idle connection with a large stack.
func (c *conn) call(f func(context.Context) error) error {
	done := make(chan error)
	go func() {
		ctx, cancel := context.WithTimeout(c.ctx, max(callTimeout, c.patience()))
		defer cancel()
		done <- f(ctx)
	}()
	return <-done
}

// expectFrame sends the waiting replies, unless more can be added at once, and starts the
// client's timeout.
func (c *conn) expectFrame() error {
	c.server.buffered.Add(-int64(c.frameBytes))
	c.frameBytes = 0
	if c.pipelined() {
		return nil
	}
	if err := c.flush(); err != nil {
		return err
	}
	c.socket.SetReadDeadline(time.Now().Add(c.timeout))
	return nil
}

// readFrame reads a frame. Its memory grows with the bytes that arrive, not with the length
// that the client claims.
func (c *conn) readFrame(limit int) ([]byte, error) {
	if err := c.expectFrame(); err != nil {
		return nil, err
	}
	head, err := c.in.Peek(4)
	if err != nil {
		return nil, socketError(err, errSilent)
	}
	size := int(int32(binary.BigEndian.Uint32(head)))
	if size < 0 || size > limit {
		return nil, fmt.Errorf("a frame of %d bytes exceeds the limit of %d", uint32(size), limit)
	}
	c.in.Discard(4)
	var frame []byte
	for len(frame) < size {
		more := min(size-len(frame), max(len(frame), smallBuffer))
		c.frameBytes += more
		if !c.server.charge(more, c.frameBytes) {
			return nil, errNoBuffer
		}
		frame = append(frame, make([]byte, more)...)
		if _, err := io.ReadFull(c.in, frame[len(frame)-more:]); err != nil {
			return nil, socketError(err, errSilent)
		}
	}
	return frame, nil
}

// pipelined reports whether the next request has arrived, and the replies are still small.
func (c *conn) pipelined() bool {
	b, _ := c.in.Peek(c.in.Buffered())
	if len(b) < 4 || uint32(len(b)-4) < binary.BigEndian.Uint32(b) {
		return false
	}
	c.replica.mu.Lock()
	defer c.replica.mu.Unlock()
	return len(c.out) < smallBuffer/2
}

func socketError(err, timeout error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return timeout
	}
	return errHungUp
}

// send, enqueue and flushSoon need the replica's lock. body may be nil.
func (c *conn) send(xid int32, zxid int64, err code, body func(*encoder)) {
	c.countSent(xid, zxid, err)
	c.enqueue(func(e *encoder) {
		e.int32(xid)
		e.int64(zxid)
		e.int32(int32(err))
		if err == 0 && body != nil {
			body(e)
		}
	})
}

func (c *conn) enqueue(body func(*encoder)) {
	before := len(c.out)
	if before > maxBacklogBytes {
		c.cancel(errSlowReader)
	}
	if c.ctx.Err() != nil {
		return
	}
	c.out.frame(body)
	if !c.server.charge(len(c.out)-before, len(c.out)) {
		c.cancel(errNoBuffer)
	}
}

func (c *conn) flushSoon() {
	if !c.flushing {
		c.flushing = true
		c.server.work.Go(func() { _ = c.flush() }) // the reader notices a failure too
	}
}

func (c *conn) flush() error {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.replica.mu.Lock()
	b := c.out
	c.out, c.spare, c.flushing = c.spare, nil, false
	c.replica.mu.Unlock()
	if cap(b) <= smallBuffer {
		c.spare = b[:0]
	}
	if len(b) == 0 {
		return nil
	}
	defer c.server.buffered.Add(-int64(len(b)))
	c.socket.SetWriteDeadline(time.Now().Add(c.timeout))
	_, err := c.socket.Write(b)
	if err == nil {
		return nil
	}
	if err = socketError(err, errSlowReader); err == errSlowReader {
		c.cancel(err)
	}
	return err
}

func (c *conn) warn(message string, args ...any) {
	c.server.warn(c.socket, message, append(args, "session", sessionText(c.id))...)
}

// sessionText spells an id as ZooKeeper's clients log it.
func sessionText(id registry.LeaseID) string { return fmt.Sprintf("%#x", int64(id)) }
