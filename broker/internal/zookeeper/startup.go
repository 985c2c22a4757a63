package zookeeper

import (
	"encoding/binary"
	"errors"
	"os"
	"time"
)

// The consumer of Kafka 0.8 cannot be woken from its first rebalance: after four tries that
// throws an exception into the application, which usually exits. A Muster member may keep a
// partition for longer, because it finishes its record. So the refusal of a starting
// consumer's second try is delayed until the key is free, and its third try succeeds.

const (
	// Refusals within firstTry of the first one belong to the same try.
	firstTry       = time.Second
	maxStartupWait = time.Minute
	startupPoll    = 100 * time.Millisecond
)

// startup follows a connection's first rebalance. Each try reads offsets, claims, and after
// a refusal releases what it got.
type startup struct {
	over    bool      // the client has released a partition of a successful try
	refused bool      // in the current try
	members int64     // the pzxid of the group's ids at the last refusal
	since   time.Time // the first refusal with those members
}

// delayRefusal takes the outcome of a write, and returns it when the reply is due.
func (c *conn) delayRefusal(o operation, outcome error) error {
	r, t, s := c.replica, c.replica.tree, &c.startup
	if g := t.inGroup(o.wirePath); s.over || g.dir != "owners" || !g.isPartition() {
		return outcome
	}
	s.over = o.op == opDelete && !s.refused
	if outcome != errNodeExists {
		return outcome
	}
	s.refused = true
	current := func() (owner znode, members int64) {
		r.mu.Lock()
		defer r.mu.Unlock()
		owner = t.znode(t.resolve(o.wirePath))
		return owner, t.znode(t.ids(t.inGroup(owner.path).group)).pzxid
	}
	owner, members := current()
	if members != s.members { // this try may rest on the previous members
		s.members, s.since = members, time.Now()
	}
	// Other clients read the offset after their claim, and may not take a ping's reply out of order.
	if _, read := c.offsetsRead[owner.path]; !read && c.try.group == "" || !owner.exists || owner.lease == c.id || time.Since(s.since) < firstTry {
		return outcome
	}
	if err := c.answerPingsWhile(func() bool {
		now, members := current()
		return now.czxid == owner.czxid && members == s.members && time.Since(s.since) < maxStartupWait
	}); err != nil {
		return err
	}
	return outcome
}

// answerPingsWhile keeps the session alive until waiting returns false or another request arrives.
func (c *conn) answerPingsWhile(waiting func() bool) error {
	for waiting() {
		c.socket.SetReadDeadline(time.Now().Add(startupPoll))
		frame, err := c.in.Peek(4 + requestHeaderBytes)
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			continue // a silent client loses its lease, and with it the connection
		case err != nil:
			return errHungUp
		case binary.BigEndian.Uint32(frame) != requestHeaderBytes || binary.BigEndian.Uint32(frame[8:]) != uint32(opPing):
			return nil
		}
		c.in.Discard(len(frame))
		if err := c.touch(); err != nil {
			return err
		}
		c.replyAt(xidPing, c.replica.revision(), 0)
		if err := c.flush(); err != nil {
			return err
		}
	}
	return nil
}
