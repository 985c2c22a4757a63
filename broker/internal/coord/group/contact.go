package group

import "time"

// Conn describes the connection of a request, as wire.Peer does.
type Conn struct {
	ID            uint64 // zero if unknown
	Committed     time.Time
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
	// blockedWithin is the time after a hold within which a commit has probably waited for its end.
	blockedWithin = 50 * time.Millisecond
	// maxBlocked such commits in a row end the holds of a member.
	maxBlocked = 2
	// firstRespite is the time without holds after an abandoned one, which may have run into a timeout
	// of the client or a proxy. It doubles each time, up to maxDoublings times.
	firstRespite = time.Minute
	maxDoublings = 10
)

// contact is what the coordinator has learned from a member's heartbeats. It is not in the log.
type contact struct {
	conn    uint64        // the newest connection with a heartbeat
	counted instant       // from when the client counts its interval
	period  time.Duration // the longest that this interval may be; zero if unknown
	closed  instant       // when it last closed such a connection
	away    bool          // it has not come back since

	pipelines bool  // it has sent a request during a hold
	blocked   uint8 // commits that came right after a hold
	abandoned uint8 // holds
	ranOut    instant
	respite   instant // it is not held before
	unfit     bool    // it is not held at all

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
	}
	// A client or proxy that allows one request at a time cannot end a hold.
	if c.ranOut != never && !c.pipelines && conn.Committed.Sub(m.timeOf(c.ranOut)).Abs() < blockedWithin {
		c.blocked++
	} else if !conn.Committed.IsZero() {
		c.blocked = 0
	}
	// franz-go ends a transaction only after the response to a heartbeat.
	c.unfit = c.unfit || c.blocked >= maxBlocked || conn.Transactional && client == franzGo
	c.counted, c.ranOut = now, never
}

// noteEnd takes in the end of a hold.
func (c *contact) noteEnd(end HoldEnd, now instant) {
	switch end {
	case HoldRanOut:
		c.ranOut = now
	case HoldFollowed:
		c.pipelines = true
	case HoldAbandoned:
		c.respite, c.abandoned = now+instant(firstRespite<<c.abandoned), min(c.abandoned+1, maxDoublings)
	}
}

// vary shortens a hold after a commit that seemed blocked. The next commit moves with the end of
// the hold only if it has waited for that, and not if the client's timers merely run in step.
func (c *contact) vary(hold time.Duration) time.Duration {
	return hold - time.Duration(c.blocked)*2*blockedWithin
}

// bearsHolds reports whether nothing suggests that the member suffers from holds.
func (c *contact) bearsHolds(now instant) bool { return !c.unfit && now >= c.respite }
