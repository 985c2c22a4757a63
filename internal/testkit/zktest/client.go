// Package zktest is a ZooKeeper client for tests. It shares no code with the server, sends
// exactly the frames that it is given, and never retries. A reply that is malformed, out of
// order or missing fails the test.
package zktest

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"testing"
	"time"
)

const (
	patience = time.Minute // how long a Client waits for a frame
	backlog  = 256         // how many frames it reads ahead
	eventXid = -1
	pingXid  = -2
	authXid  = -4
)

// Session holds the fields of a handshake. The zero value asks for a new session of 40 s.
type Session struct {
	ID        int64
	Password  []byte
	TimeoutMs int
	Zxid      int64 // the highest that the client has seen
	Old       bool  // without the readOnly byte
}

// Frame returns the connect request.
func (s Session) Frame() []byte {
	if s.Password == nil {
		s.Password = make([]byte, 16)
	}
	body := Encode(0, s.Zxid, cmp.Or(s.TimeoutMs, 40_000), s.ID, s.Password)
	if !s.Old {
		body = append(body, 0)
	}
	return Encode(body)
}

// Client is one connection. Only Close may be called concurrently with other methods.
type Client struct {
	Session Session // as the server granted it; pass it to Connect to reattach

	t       testing.TB
	conn    net.Conn
	frames  chan []byte
	ended   chan struct{}
	running sync.WaitGroup
	pinging bool
	xid     int
	pending []sent
	events  []string
}

type sent struct{ xid, op int }

// New returns a client on conn that has sent nothing yet. It is closed when the test ends.
func New(t testing.TB, conn net.Conn) *Client {
	c := &Client{t: t, conn: conn, frames: make(chan []byte, backlog), ended: make(chan struct{})}
	c.running.Go(func() {
		defer close(c.ended)
		defer close(c.frames)
		for {
			frame, err := ReadFrame(conn)
			if err != nil {
				return
			}
			c.frames <- frame
		}
	})
	t.Cleanup(c.Close)
	return c
}

// Dial opens a session over TCP and keeps it alive.
func Dial(t testing.TB, address string) *Client {
	t.Helper()
	conn, err := net.DialTimeout("tcp", address, patience)
	if err != nil {
		t.Fatal(err)
	}
	c := New(t, conn)
	if code := c.Connect(Session{}); code != OK {
		t.Fatalf("connecting to %s: error %d", address, code)
	}
	c.KeepAlive()
	return c
}

// ReadFrame reads one frame and returns it without its length.
func ReadFrame(r io.Reader) ([]byte, error) {
	var n uint32
	if err := binary.Read(r, binary.BigEndian, &n); err != nil {
		return nil, err
	}
	var frame bytes.Buffer
	_, err := io.CopyN(&frame, r, int64(n))
	return frame.Bytes(), err
}

// Close hangs up and leaves the session alive.
func (c *Client) Close() {
	c.conn.Close()
	for range c.frames {
	}
	c.running.Wait()
}

// Ended is closed when the connection has ended.
func (c *Client) Ended() <-chan struct{} { return c.ended }

// Connect does the handshake. It returns OK, SessionExpired or ConnectionLoss.
func (c *Client) Connect(s Session) int {
	c.t.Helper()
	c.Session = s
	return c.Handshake(s.Frame())
}

// Handshake is Connect with any bytes as the request.
func (c *Client) Handshake(request []byte) int {
	c.t.Helper()
	c.Write(request)
	r := c.nextFrame()
	if r == nil {
		return ConnectionLoss
	}
	r.require(r.int() == 0)
	s := &c.Session
	s.TimeoutMs, s.ID, s.Password = r.int(), read[int64](r), r.buffer()
	s.Old = r.Len() == 0
	r.require(len(s.Password) == 16 && (s.Old || !read[bool](r)))
	r.require(s.ID != 0 || s.TimeoutMs == 0 && bytes.Equal(s.Password, make([]byte, 16)))
	if r.bad || r.Len() > 0 {
		c.t.Errorf("malformed connect response: %+v", s)
	}
	if s.ID == 0 {
		return SessionExpired
	}
	return OK
}

// KeepAlive pings three times per timeout until the connection ends.
func (c *Client) KeepAlive() {
	c.pinging = true
	interval := time.Duration(c.Session.TimeoutMs) * time.Millisecond / 3
	c.running.Go(func() {
		for {
			select {
			case <-c.ended:
				return
			case <-time.After(interval):
				c.Write(Ping().Frame(pingXid))
			}
		}
	})
}

// Write sends bytes. A failure shows as ConnectionLoss in the next reply.
func (c *Client) Write(b []byte) { _, _ = c.conn.Write(b) }

// Send sends requests in one write, without waiting for their replies.
func (c *Client) Send(requests ...Request) {
	var b []byte
	for _, r := range requests {
		c.xid++
		xid := c.xid
		switch r.Op {
		case OpPing:
			xid = pingXid
		case OpAuth:
			xid = authXid
		}
		c.pending = append(c.pending, sent{xid, r.Op})
		b = append(b, r.Frame(xid)...)
	}
	c.Write(b)
}

// SendAs sends a request with the given xid.
func (c *Client) SendAs(xid int, r Request) {
	c.pending = append(c.pending, sent{xid, r.Op})
	c.Write(r.Frame(xid))
}

// Receive returns the reply to the oldest unanswered request.
func (c *Client) Receive() Reply {
	c.t.Helper()
	request := c.pending[0]
	c.pending = c.pending[1:]
	for {
		if reply, ok := c.receive(request); ok {
			return reply
		}
	}
}

// Do sends a request and returns its reply.
func (c *Client) Do(r Request) Reply {
	c.t.Helper()
	c.Send(r)
	return c.Receive()
}

// Want is Do, but ends the test unless the reply has the given error code.
func (c *Client) Want(code int, r Request) Reply {
	c.t.Helper()
	reply := c.Do(r)
	if reply.Err != code {
		c.t.Fatalf("request %d %.200q: error %d, want %d", r.Op, r.Body, reply.Err, code)
	}
	return reply
}

// Must is Do, but ends the test if the request, or an item of a multi, fails.
func (c *Client) Must(r Request) Reply {
	c.t.Helper()
	reply := c.Want(OK, r)
	for i, item := range reply.Items {
		if item.Err != OK {
			c.t.Fatalf("multi %.200q: error %d in item %d", r.Body, item.Err, i)
		}
	}
	return reply
}

// MkdirAll creates path and its ancestors, unless they exist.
func (c *Client) MkdirAll(path string) {
	c.t.Helper()
	for i, char := range path + "/" {
		if char == '/' && i > 0 {
			if code := c.Do(Mkdir(path[:i])).Err; code != OK && code != NodeExists {
				c.t.Fatalf("creating %s: error %d", path[:i], code)
			}
		}
	}
}

// Events returns and forgets the events that came before the last reply. Each is "created",
// "deleted", "data" or "children", a space, and the path.
func (c *Client) Events() []string {
	events := c.events
	c.events = nil
	return events
}

// NextEvent waits for an event, and returns "" if the connection ends first.
func (c *Client) NextEvent() string {
	c.t.Helper()
	for deadline := time.Now().Add(patience); len(c.events) == 0; {
		if _, ended := c.receive(sent{xid: eventXid}); ended {
			return ""
		}
		if time.Now().After(deadline) {
			c.t.Fatalf("no event within %v", patience)
		}
	}
	event := c.events[0]
	c.events = c.events[1:]
	return event
}

// receive reads one frame, and reports whether it settles the request.
func (c *Client) receive(request sent) (reply Reply, settled bool) {
	c.t.Helper()
	r := c.nextFrame()
	if r == nil {
		return Reply{Op: request.op, Err: ConnectionLoss}, true
	}
	frame, xid := r.Bytes(), r.int()
	reply = Reply{Op: request.op, Zxid: read[int64](r), Err: r.int()}
	switch {
	case xid == eventXid:
		r.require(reply.Zxid == -1 && reply.Err == OK)
		c.events = append(c.events, r.event())
	case xid == request.xid:
		settled = true
		c.Session.Zxid = max(c.Session.Zxid, reply.Zxid)
		if reply.Err == OK {
			r.body(&reply)
		}
	case xid != pingXid || !c.pinging:
		c.t.Errorf("got the reply to xid %d, want %d", xid, request.xid)
		return reply, true
	}
	if r.bad || r.Len() > 0 {
		c.t.Errorf("malformed frame in answer to request %d: %.200x", request.op, frame)
	}
	return reply, settled
}

// nextFrame returns nil when the connection has ended.
func (c *Client) nextFrame() *reader {
	c.t.Helper()
	select {
	case frame, ok := <-c.frames:
		if ok {
			return &reader{Buffer: bytes.NewBuffer(frame)}
		}
	case <-time.After(patience):
		c.t.Errorf("the server sent nothing for %v", patience)
		c.conn.Close()
	}
	return nil
}
