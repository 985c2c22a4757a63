package oldzk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"time"

	"github.com/go-zookeeper/zk"
)

// On a new connection, a client restores its watches with the last zxid that it has seen, and the server
// fires those whose nodes have changed since. go-zookeeper 1.0.4 reads that zxid without a lock, and
// sends the requests that have waited before it restores the watches. So an answer on the new connection
// can raise the zxid first, and a watch then misses a change that came while the client was away.
//
// The library stores no zxid that is 0. So the connections of this file show it 0 in each answer, and
// put the right zxids into its requests.

// The positions of fields in frames, which begin with their size.
const (
	handshakeZxid    = 8
	handshakeSession = 20
	requestOp        = 8
	setWatchesZxid   = 12
	answerXid        = 4
	answerZxid       = 8
	answerHeadSize   = 16 // up to the end of the zxid
)

const opSetWatches = 101

// KeepZxids returns a dialer for one call of zk.Connect, whose watches then miss no change. From a
// session's third connection on, a watch may also fire for a change that the client has already seen.
func KeepZxids(dial zk.Dialer) zk.Dialer {
	kept := new(zxids)
	return func(network, address string, timeout time.Duration) (net.Conn, error) {
		conn, err := dial(network, address, timeout)
		if err != nil {
			return nil, err
		}
		return &zxidConn{Conn: conn, zxids: kept}, nil
	}
}

// zxids are what the connections of a session share.
type zxids struct {
	seen atomic.Int64 // the latest of all answers
	// watched is the latest of the answers on the session's first connection. Only that
	// connection is certain to have had all watches in place before its answers.
	watched atomic.Int64
}

// A zxidConn relies on the library to write each frame in one call.
type zxidConn struct {
	net.Conn
	zxids *zxids

	// The library writes the handshake before it starts the connection's goroutines.
	greeted bool // the handshake is written
	first   bool // the handshake has asked for a new session

	// Only Read uses these.
	accepted bool   // the answer to the handshake has begun
	head     []byte // what the library has yet to read of the current answer's head
	rest     int    // how many bytes of that answer follow its head
}

func (c *zxidConn) Write(frame []byte) (int, error) {
	switch {
	case !c.greeted:
		c.greeted = true
		c.first = binary.BigEndian.Uint64(frame[handshakeSession:]) == 0
		if c.first {
			c.zxids.seen.Store(0)
			c.zxids.watched.Store(0)
		}
		frame = withZxid(frame, handshakeZxid, c.zxids.seen.Load())
	case binary.BigEndian.Uint32(frame[requestOp:]) == opSetWatches:
		frame = withZxid(frame, setWatchesZxid, c.zxids.watched.Load())
	}
	return c.Conn.Write(frame)
}

func withZxid(frame []byte, at int, zxid int64) []byte {
	frame = bytes.Clone(frame)
	binary.BigEndian.PutUint64(frame[at:], uint64(zxid))
	return frame
}

func (c *zxidConn) Read(b []byte) (int, error) {
	if len(c.head) == 0 && c.rest == 0 {
		if err := c.readHead(); err != nil {
			return 0, err
		}
	}
	if len(c.head) > 0 {
		n := copy(b, c.head)
		c.head = c.head[n:]
		return n, nil
	}
	n, err := c.Conn.Read(b[:min(len(b), c.rest)])
	c.rest -= n
	return n, err
}

var errBadSize = errors.New("an answer has an impossible size")

// readHead begins the next answer, and takes its zxid out.
func (c *zxidConn) readHead() error {
	head := make([]byte, answerHeadSize)
	if _, err := io.ReadFull(c.Conn, head); err != nil {
		return err
	}
	size := int32(binary.BigEndian.Uint32(head))
	if size < answerHeadSize-answerXid {
		return errBadSize
	}
	c.head = head
	c.rest = int(size) - (answerHeadSize - answerXid)
	if !c.accepted { // the answer to the handshake has no zxid
		c.accepted = true
		return nil
	}
	// Events and the answers to pings have negative xids, and the library ignores their zxids too.
	xid, zxid := int32(binary.BigEndian.Uint32(head[answerXid:])), int64(binary.BigEndian.Uint64(head[answerZxid:]))
	if xid >= 0 && zxid > 0 {
		c.zxids.seen.Store(zxid)
		if c.first {
			c.zxids.watched.Store(zxid)
		}
	}
	clear(head[answerZxid:])
	return nil
}
