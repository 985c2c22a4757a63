package group

import (
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A group has one timer, which fires no later than its earliest deadline. A heartbeat only
// postpones a deadline, so it leaves the timer alone.

// instant is a time since Machine.epoch, in a third of the size of a time.Time.
type instant time.Duration

const never instant = 0

const (
	// tickSpacing limits how often a large group is searched for expired members.
	tickSpacing = 10 * time.Millisecond
	// retryDelay is the pause after a failed write or release.
	retryDelay = time.Second
)

func (m *Machine) instant(now time.Time) instant {
	if m.epoch.IsZero() {
		m.epoch = now.Add(-1) // so that no time is never
	}
	return instant(now.Sub(m.epoch))
}

func (m *Machine) timeOf(at instant) time.Time { return m.epoch.Add(time.Duration(at)) }

func millis(ms int32) time.Duration { return time.Duration(ms) * time.Millisecond }

func seconds(d time.Duration) string {
	return strconv.FormatFloat(float64(d.Milliseconds())/1000, 'f', -1, 64) + " s"
}

// after returns a deadline, and sets the timer for it.
func (s *step) after(d time.Duration) instant {
	at := s.now + instant(d)
	if s.g.timer == never || at < s.g.timer {
		s.g.timer = at
		s.out.SetTimer, s.out.Timer = true, s.time.Add(d)
	}
	return at
}

// due reports whether a deadline has passed, and otherwise sets the timer for it.
func (s *step) due(deadline instant) bool {
	if deadline > s.now {
		s.after(max(time.Duration(deadline-s.now), tickSpacing))
	}
	return deadline != never && deadline <= s.now
}

// Tick handles a group's timer.
func (m *Machine) Tick(name string, now time.Time) Output {
	s := m.begin(name, now)
	g := s.g
	if g == nil {
		return s.finish()
	}
	g.timer, s.out.StandIns = never, g.mixed != nil
	if g.consumer != nil {
		s.expireConsumers()
	}
	if g.share != nil {
		s.removeSharers(CauseExpired, eventDied, func(mb *sharer) bool { return s.due(mb.expires) })
		s.removeSharers(CauseDisconnected, eventHungUp, func(mb *sharer) bool { return mb.held == nil && s.hungUp(&mb.contact, never, 0) })
	}
	for id, deadline := range g.pending {
		if s.due(deadline) {
			s.dropPending(id)
		}
	}
	if s.due(g.secondRound) {
		s.endSyncHolds(0)
	}
	s.expireSessions()
	switch {
	case !s.due(g.deadline):
	case g.state == PreparingRebalance:
		s.expireJoinPhase()
	default:
		s.expireSyncs()
	}
	s.completeJoinIfReady()
	if s.due(g.retry) {
		g.retry = never
		if g.write == writeFailed && g.targeted() == nil && (g.state == Empty || g.state == Stable && g.dirty != nil) {
			s.save()
		}
	}
	return s.finish()
}

func (s *step) expireSessions() {
	for _, mb := range slices.Clone(s.g.members) {
		switch parked := mb.join != nil || mb.sync != nil; {
		case !parked && mb.instance == nil && s.hungUp(mb.contact, mb.heard, millis(mb.sessionMs)):
			s.pause(mb, s.g.holding(mb), nil, mb.contact.closed)
			s.remove(mb, CauseDisconnected, eventHungUp)
		case parked && !mb.isNew, !s.due(mb.expires):
		case mb.isNew:
			s.remove(mb, CauseExpired, removed("its first join waited for "+seconds(newMemberTimeout)))
		default:
			s.pause(mb, s.g.holding(mb), nil, mb.heard)
			s.remove(mb, CauseExpired, eventDied)
		}
	}
}

// startSession gives a member a full session timeout, and sets the timer for it.
func (s *step) startSession(mb *member) {
	if !mb.isNew {
		mb.expires = s.after(millis(mb.sessionMs))
	}
}

// extendSession is like startSession for a session that the timer covers already.
func (m *Machine) extendSession(mb *member, now time.Time) {
	if !mb.isNew {
		mb.heard = m.instant(now)
		mb.expires = mb.heard + instant(millis(mb.sessionMs))
	}
}

// Heartbeat handles Heartbeat. It has no output and may be repeated.
func (m *Machine) Heartbeat(req *kmsg.HeartbeatRequest, now time.Time) error {
	if req.Group == "" {
		return kerr.InvalidGroupID
	}
	g := m.groups[req.Group]
	if g != nil && g.consumer != nil {
		return m.heartbeatAsClassic(g, req, now)
	}
	mb, err := g.identifyIn(req.Generation, req.MemberID, req.InstanceID)
	if err != nil {
		return err
	}
	m.extendSession(mb, now)
	if g.state == PreparingRebalance {
		return kerr.RebalanceInProgress
	}
	return nil
}
