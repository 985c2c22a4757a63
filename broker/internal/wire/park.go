package wire

import (
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// JoinGroup and SyncGroup wait for other clients, for as long as those choose. Neither they
// nor the requests behind them may keep memory that the other clients need to get through.

var errParked = errors.New("its requests wait behind a rebalance while memory is short")

// Borrows reports whether the request uses memory that all connections share.
func (r *Request) Borrows() bool { return r.loan.frames+r.loan.decoded > 0 }

// Release empties Body, and returns the request's memory when the Handler returns. A Handler
// may call it once nothing refers to Body any more, except to strings of kept bytes in all.
func (r *Request) Release(kept int) {
	empty := kmsg.RequestForKey(r.Body.Key())
	empty.SetVersion(r.Body.GetVersion())
	r.Body, r.released, r.kept = empty, true, kept+len(r.ClientID)
}

// shrink repays all but kept bytes of a loan.
func (c *conn) shrink(l *loan, kept int) {
	rest := loan{bytes: min(l.bytes, kept), frames: min(l.frames, kept), decoded: min(l.decoded, kept)}
	c.pipeline.hold(rest.bytes - l.bytes)
	c.repay(&loan{frames: l.frames - rest.frames, decoded: l.decoded - rest.decoded})
	*l = rest
}

// runAnswer runs an Answer, and notes while it may be waiting for other clients.
func (c *conn) runAnswer(p pending) (kmsg.Response, error) {
	if key := kmsg.Key(p.req.Body.Key()); key == kmsg.JoinGroup || key == kmsg.SyncGroup {
		c.parked.Store(time.Now().UnixNano())
		defer c.parked.Store(0)
	}
	return p.answer(c.ctx)
}

// hoards reports whether the connection has long been parked with shared memory.
func (c *conn) hoards() bool {
	began := c.parked.Load()
	return began != 0 && time.Since(time.Unix(0, began)) > slowestAfter && c.pipeline.hold(0) > ownMemory
}
