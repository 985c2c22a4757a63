package group

import (
	"cmp"
	"time"
)

// Conn describes the connection of a request, as wire.Peer does.
type Conn struct {
	ID            uint64 // zero if unknown
	Asked         time.Time
	RoundTrip     time.Duration
	Transactional bool
}

// HoldEnd says why the driver ends a hold.
type HoldEnd uint8

// The ends of a hold.
const (
	HoldWoken     HoldEnd = iota // there may be news
	HoldRanOut                   // its time is over
	HoldFollowed                 // the client has sent another request
	HoldAbandoned                // the connection has ended
)

const (
	// blockedWithin is the time after a hold within which a request has probably waited for its end.
	blockedWithin = 50 * time.Millisecond
	// maxBlocked such requests in a row end the holds of a member.
	maxBlocked = 2
	// firstRespite is the time without holds after an abandoned one, which may have run into a timeout
	// of the client or a proxy. It doubles each time, up to maxDoublings times.
	firstRespite = time.Minute
	maxDoublings = 10
	// leastTimeout is the shortest hold whose abandonment is put down to a timeout.
	leastTimeout = 500 * time.Millisecond
	// distantFrom is the round trip from which holdMargin is too small.
	distantFrom = holdMargin * 3 / 4
)

// contact is what the coordinator has learned from a member's heartbeats. It is not in the log.
type contact struct {
	conn    uint64        // the newest connection with a heartbeat
	counted instant       // from when the client counts its interval
	period  time.Duration // the longest that this interval may be; zero if unknown
	closed  instant       // when it last closed such a connection
	away    bool          // it has not come back since

	pipelines bool  // it has sent a request during a hold
	blocked   uint8 // requests that came right after a hold
	abandoned uint8 // holds
	ranOut    instant
	lasted    time.Duration // the latest hold
	ceiling   time.Duration // of its holds, after one that may have run into a timeout; zero for none
	roundTrip time.Duration // of its connection, at most
	distant   bool          // the response to a held heartbeat would reach it too late
	respite   instant       // it is not held before
	unfit     bool          // it is not held at all

	// These are for classic members.
	givesBack  bool             // it is about to join again
	generation int32            // of its latest heartbeat
	gaps       [2]time.Duration // its latest intervals
	beat       *Beat            // that is being held
}

// noteHeartbeat takes in a heartbeat of a member.
func (m *Machine) noteHeartbeat(c *contact, conn Conn, client software, now instant) {
	if conn.ID > c.conn {
		c.conn, c.away = conn.ID, false
		if c.ranOut != never { // the client may have given up while the response was on its way
			c.noteAbandoned(now)
			c.ranOut = never
		}
	}
	// A client or proxy that allows one request at a time cannot end a hold.
	c.roundTrip = conn.RoundTrip
	after := conn.Asked.Sub(m.timeOf(c.ranOut))
	rightAfter := c.ranOut != never && -blockedWithin < after && after < conn.RoundTrip+blockedWithin
	if rightAfter && !c.pipelines {
		c.blocked++
	} else if !conn.Asked.IsZero() {
		c.blocked = 0
	}
	// franz-go ends a transaction only after the response to a heartbeat.
	c.unfit = c.unfit || c.blocked >= maxBlocked || conn.Transactional && client == franzGo
	c.counted, c.ranOut = now, never
}

// noteEnd takes in the end of a hold.
func (c *contact) noteEnd(end HoldEnd, now instant) {
	c.lasted = time.Duration(now - c.counted)
	switch end {
	case HoldRanOut:
		c.ranOut = now
	case HoldFollowed:
		c.pipelines = true
	case HoldAbandoned:
		c.noteAbandoned(now)
	}
}

// noteAbandoned pauses the holds of a member. Later ones are shorter, or it would time out again.
func (c *contact) noteAbandoned(now instant) {
	c.respite = now + instant(firstRespite<<c.abandoned)
	c.abandoned = min(c.abandoned+1, maxDoublings)
	if c.ceiling > 0 { // shorter holds have not helped
		c.unfit = true
	} else if c.lasted >= leastTimeout {
		c.ceiling = c.lasted / 2
	}
}

// vary applies the ceiling, and shortens a hold after a request that seemed blocked. The next request
// moves with the end of the hold only if it has waited for that, and not if the client's timers merely
// run in step.
func (c *contact) vary(hold time.Duration) time.Duration {
	return min(hold, cmp.Or(c.ceiling, hold)) - time.Duration(c.blocked)*2*blockedWithin
}

// bearsHolds reports whether nothing suggests that the member suffers from holds.
func (c *contact) bearsHolds(now instant) bool { return !c.unfit && !c.distant && now >= c.respite }
