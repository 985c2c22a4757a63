package wire

import (
	"cmp"
	"errors"
	"io"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// maxHangUps limits the functions of a connection. A client needs one, for its group.
const maxHangUps = 16

// maxRoundTrip is the pause from which a client counts as idle, not as distant.
const maxRoundTrip = time.Second

// Peer is what a connection shows of the group member that uses it.
type Peer struct {
	// ID is greater for a connection that first asks for it later. It is zero without a connection.
	ID uint64
	// Committed is when the first OffsetCommit since the previous call of Request.Peer arrived, if any.
	Committed time.Time
	// Transactional is set once the connection has carried a TxnOffsetCommit.
	Transactional bool
	// Asked is like Committed, for any request but a heartbeat.
	Asked time.Time
	// RoundTrip is the shortest time from an ApiVersions request to the next request, or zero if unknown.
	// Clients wait for that response, so the network's round trip is no longer.
	RoundTrip time.Duration
}

// peer belongs to the connection's reader.
type peer struct {
	Peer
	hangUps  map[string]func()
	greeted  time.Time // when the previous request arrived, if that was ApiVersions
	inspects bool      // see Request.InspectsGroups
}

func (p *peer) note(r *Request) {
	if !p.greeted.IsZero() {
		if gap := r.Received.Sub(p.greeted); gap < maxRoundTrip {
			p.RoundTrip = min(cmp.Or(p.RoundTrip, gap), gap)
		}
		p.greeted = time.Time{}
	}
	switch r.Body.(type) {
	case *kmsg.HeartbeatRequest, *kmsg.ConsumerGroupHeartbeatRequest:
		return
	case *kmsg.ApiVersionsRequest:
		p.greeted = r.Received
	case *kmsg.OffsetCommitRequest:
		if p.Committed.IsZero() {
			p.Committed = r.Received
		}
	case *kmsg.TxnOffsetCommitRequest:
		p.Transactional = true
	case *kmsg.ListGroupsRequest, *kmsg.DescribeGroupsRequest:
		p.inspects = true
	}
	if p.Asked.IsZero() {
		p.Asked = r.Received
	}
}

// InspectsGroups reports whether the request's connection has listed or described groups, as lag
// monitors do. Only a Handler may call it.
func (r *Request) InspectsGroups() bool { return r.conn != nil && r.conn.peer.inspects }

// Peer describes the request's connection. Only a Handler may call it.
func (r *Request) Peer() Peer {
	c := r.conn
	if c == nil {
		return Peer{}
	}
	if c.peer.ID == 0 {
		c.peer.ID = c.srv.peers.Add(1)
	}
	p := c.peer.Peer
	c.peer.Committed = time.Time{}
	c.peer.Asked = time.Time{}
	return p
}

// OnHangUp has f called if the client closes or resets the connection. An end that the server
// causes does not count. A connection keeps one function for each of its first 16 keys. Only a
// Handler may call it.
func (r *Request) OnHangUp(key string, f func()) {
	c := r.conn
	if c == nil || len(c.peer.hangUps) == maxHangUps {
		return
	}
	if c.peer.hangUps == nil {
		c.peer.hangUps = map[string]func(){}
	}
	c.peer.hangUps[key] = f
}

// reportHangUp takes the first reason for the end of the connection.
func (c *conn) reportHangUp(reason error) {
	if !errors.Is(reason, errClientGone) || isClosed(c.srv.draining) || c.srv.dismissing.Load() {
		return
	}
	// Other errors of the socket, such as a timeout, say nothing about the client's process.
	for _, closed := range []error{io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, syscall.EPIPE, io.ErrClosedPipe} {
		if errors.Is(reason, closed) {
			for _, f := range c.peer.hangUps {
				f()
			}
			return
		}
	}
}

// Acknowledge has TCP acknowledge the request now, although its response will wait. A client
// that uses Nagle's algorithm would otherwise keep its next request back for 40 ms.
func (r *Request) Acknowledge() {
	if r.conn == nil {
		return
	}
	if raw := socket(r.conn.nc); raw != nil { // conn.raw is nil with TLS
		acknowledge(raw)
	}
}
