package registry

import "time"

// renewal is the state machine of a Session. It decides when to renew the lease and when the
// session is dead. It does no I/O and reads no clock.
//
// The deadline is the time at which the last answered renewal was sent, plus the time to live
// in the answer, minus a margin. The store starts counting after the sending, so the deadline
// always precedes the expiry in the store. That holds however late the answer comes, so an
// overdue renewal is repeated on a new stream, but its answer still counts. A [KeepAliver] gives
// only answers that a quorum stands behind.
type renewal struct {
	deadline time.Duration
	ttl      time.Duration
	renewed  time.Duration // when the last answered request was sent
	stalled  bool          // a renewal is overdue
	sentAt   time.Duration // when the pending request was sent
	waiting  bool          // a request is pending
	open     bool          // a stream is open
	nextSend time.Duration
	backoff  time.Duration
}

const (
	// maxUnanswered is the most lease renewals that await an answer on one keep-alive stream.
	// One is enough: the store answers in order, so a second renewal could not show that the
	// lease is alive before the first does.
	maxUnanswered = 1

	// A session ends shortly before its lease expires. The margin is a tenth of the time to
	// live, to allow for clock drift, but at least minMargin, to let the process finish what it
	// has begun.
	minMargin    = 200 * time.Millisecond
	marginShare  = 10
	renewalShare = 3 // a renewal every third of the time to live: two may fail

	// Renewals are sent at so many moments of their period, which the wall clock gives. A fleet's renewals
	// then wake etcd together, and waking up costs it more than a renewal does.
	renewalMoments = 4

	// A session is stalled when half of the time to live has passed since the last answered
	// renewal was sent. The next renewal goes out after a third, so its answer is late by then,
	// but there is still time to act.
	stallShare = 2

	// Session.Check asks for an immediate renewal of the lease. It is ignored if a renewal was
	// sent within the last checkPause.
	checkPause = 200 * time.Millisecond

	// A broken keep-alive stream is opened again after a pause, which doubles with each
	// failure between these limits.
	minReopenPause = 50 * time.Millisecond
	maxReopenPause = time.Second
)

type renewalInput struct {
	answered bool
	ttl      time.Duration // the time to live in the answer, if answered is set
	sentAt   time.Duration // when the answered renewal was sent
	wall     time.Time     // the wall clock at the answer
	late     bool          // the answer comes from a stream that has been replaced
	broken   bool
	jitter   float64 // from 0 to 1; shortens the pause after a broken stream by up to half
	check    bool    // renew at once, on a new stream
}

type renewalAction struct {
	lost    error // the session is over
	reopen  bool  // first open a new stream; the present one only awaits its answer
	send    bool  // send a renewal now
	stalled bool  // a renewal has become overdue
	resumed bool  // the overdue renewal was answered after all
	wake    time.Duration
}

func newRenewal(sentAt, ttl time.Duration) *renewal {
	m := &renewal{ttl: ttl, renewed: sentAt, backoff: minReopenPause}
	m.deadline = sentAt + ttl - margin(ttl)
	m.nextSend = sentAt + ttl/renewalShare
	return m
}

func margin(ttl time.Duration) time.Duration { return max(ttl/marginShare, minMargin) }

// nextRenewal returns the last of the shared moments within one period of the answered renewal. So a
// renewal moves only earlier, and only once: the period is a multiple of the distance between the moments.
func (in renewalInput) nextRenewal(now time.Duration) time.Duration {
	period := in.ttl / renewalShare
	due := in.sentAt + period
	wall := in.wall.Add(due - now)
	return due - wall.Sub(wall.Truncate(period/renewalMoments))
}

// step applies an input at the time now and returns what to do. The zero input is a timer
// tick.
func (m *renewal) step(now time.Duration, in renewalInput) renewalAction {
	// Check the deadline first. A suspended process that wakes up past the deadline has lost
	// the session, even if an answer is waiting in the socket or the store would still renew
	// the lease.
	if now >= m.deadline {
		return renewalAction{lost: ErrSessionExpired}
	}
	var act renewalAction
	switch {
	case in.answered && in.ttl <= 0:
		return renewalAction{lost: ErrLeaseGone}
	case in.answered:
		m.ttl, m.renewed = in.ttl, max(m.renewed, in.sentAt)
		m.deadline = max(m.deadline, in.sentAt+in.ttl-margin(in.ttl))
		if m.stalled && now < m.renewed+m.ttl/stallShare {
			act.resumed, m.stalled = true, false
		}
		if !in.late {
			m.waiting = false
			m.nextSend = in.nextRenewal(now)
			m.backoff = minReopenPause
		}
	case in.broken:
		m.open, m.waiting = false, false
		m.nextSend = now + m.backoff - time.Duration(in.jitter*float64(m.backoff/2))
		m.backoff = min(2*m.backoff, maxReopenPause)
	case in.check && now >= m.sentAt+checkPause:
		m.open, m.waiting = false, false
		m.nextSend = now
	}
	if m.waiting && now >= m.sentAt+m.ttl/renewalShare {
		// The answer is overdue. A new stream may reach another etcd member.
		m.open, m.waiting = false, false
		m.nextSend = now
	}
	if !m.waiting && now >= m.nextSend {
		act.reopen = !m.open
		act.send = true
		m.open, m.waiting, m.sentAt = true, true, now
	}
	next := m.nextSend
	if m.waiting {
		next = m.sentAt + m.ttl/renewalShare
	}
	if overdue := m.renewed + m.ttl/stallShare; !m.stalled {
		act.stalled = now >= overdue
		if act.stalled {
			m.stalled = true
		} else {
			next = min(next, overdue)
		}
	}
	act.wake = min(next, m.deadline) - now
	return act
}
