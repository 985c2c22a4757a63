package rawfetch

import (
	"bytes"
	"encoding/binary"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// franz-go opens three connections to a broker: one to it as a seed, one for other lookups, and one for
// fetches. A fleet would so reach a daemon's limit of connections, and pay for three handshakes each. But a
// start uses the three one after the other. So a connection whose lookups are answered becomes its broker's
// spare, and the client's next dial gets its socket. If the client uses the spare again after that, the
// write fails before its first byte, and the client repeats the request on a new connection.
//
// A lookup while the client fetches needs a second socket. One of the two is closed soon afterwards.

const (
	// spareTime is how long a spare stays open as the only connection to its broker. It outlasts the pause
	// between a consumer's lookups of its lag.
	spareTime = 8 * time.Second
	// spareGrace is how long a spare stays open beside the connection of fetches. Lookups come in series.
	spareGrace = 500 * time.Millisecond
)

// leavesSpare reports whether a connection may be given away after the response to such a request. After a
// step of its handshake it may not, or two connections could take the socket from each other without end.
func leavesSpare(key kmsg.Key) bool {
	return key == kmsg.Metadata || key == kmsg.ListOffsets || key == kmsg.OffsetForLeaderEpoch
}

// offerSpare makes c its broker's spare, and closes the former one unless that is in use again.
func (l *Links) offerSpare(c *conn) {
	c.mu.Lock()
	if c.expiry == nil {
		c.expiry = time.AfterFunc(spareGrace, c.closeSurplus)
	}
	c.expiry.Reset(spareGrace)
	c.spareSince = time.Now()
	c.mu.Unlock()
	if former := l.swapSpare(c.broker, c); former != nil && former != c {
		former.closeIfIdle()
	}
}

// closeSurplus leaves one connection of the two that a broker may have: c, which is its spare, and that of fetches.
// If a slow handler holds the fetches up, the spare stays, so that each lookup of the lag does not cost a handshake.
func (c *conn) closeSurplus() {
	if fetches := c.links.fetchConn(c.broker); fetches != nil {
		if fetches.isFetching() {
			c.closeIfIdle()
			return
		}
		fetches.closeIfIdle()
	}
	if !c.prolongSpare() {
		c.closeIfIdle()
	}
}

// prolongSpare schedules another call of closeSurplus, unless c has ended or has been a spare for spareTime.
func (c *conn) prolongSpare() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.retired || time.Since(c.spareSince) >= spareTime {
		return false
	}
	c.expiry.Reset(spareGrace)
	return true
}

// isFetching reports whether a fetch is under way, or was sent a moment ago.
func (c *conn) isFetching() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	active := len(c.requests) > 0 || time.Since(c.sent) < spareGrace
	return active && !c.retired
}

func (l *Links) fetchConn(broker string) *conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.linkTo(broker).fetches
}

// takeSpare returns a new connection on the socket of the broker's spare, or nil.
func (l *Links) takeSpare(broker string) *conn {
	spare := l.swapSpare(broker, nil)
	if spare == nil || !spare.retire() {
		return nil
	}
	_ = spare.Conn.SetDeadline(time.Time{}) // if the socket is broken, the first request fails
	return &conn{socket: spare.socket, links: l, broker: broker}
}

func (l *Links) swapSpare(broker string, c *conn) (former *conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.linkTo(broker)
	former, b.spare = b.spare, c
	return former
}

// retire takes the socket from c, unless a request is unanswered or the socket is closed.
func (c *conn) retire() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.retired || len(c.requests) > 0 || c.open.Err() != nil {
		return false
	}
	c.retired = true
	return true
}

func (c *conn) closeIfIdle() {
	if c.retire() {
		_ = c.socket.Close()
	}
}

// A versionsAnswer is a broker's response to ApiVersions. It holds for as long as its socket, but the client
// asks on each of its connections.
type versionsAnswer struct {
	version int16
	frame   []byte
}

// keep remembers a response, unless it has an error.
func (a *versionsAnswer) keep(version int16, frame []byte) {
	const codeAt = 8 // after the size and the correlation id
	if len(frame) >= codeAt+2 && binary.BigEndian.Uint16(frame[codeAt:]) == 0 {
		*a = versionsAnswer{version, frame}
	}
}

// repeat returns the response to a request, or nil if the broker must answer it.
func (a *versionsAnswer) repeat(kind requestKind, correlationID int32) []byte {
	if a.frame == nil || kind != (requestKind{kmsg.ApiVersions, a.version}) {
		return nil
	}
	frame := bytes.Clone(a.frame)
	binary.BigEndian.PutUint32(frame[4:], uint32(correlationID))
	return frame
}
