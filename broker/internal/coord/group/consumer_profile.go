package group

import (
	"cmp"

	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// profile is what a member states about itself.
type profile struct {
	rack           *string
	clientID, host string
	assignor       string
	rebalanceMs    int32
	names          []string
	regex          string
	classic        *grouprecord.Classic
}

// profile returns the member's profile after the request. mb may be nil.
func (h *ConsumerHeartbeat) profile(mb *consumer) profile {
	var p profile
	if mb != nil {
		p = profile{rack: mb.rack, assignor: mb.assignor, rebalanceMs: mb.rebalanceMs, names: mb.sub.names, regex: mb.sub.regex}
	}
	p.clientID, p.host, p.rack = h.client.ID, h.client.Host, cmp.Or(h.rack, p.rack)
	if h.assignor != nil {
		p.assignor = *h.assignor
	}
	if h.rebalanceMs != -1 {
		p.rebalanceMs = h.rebalanceMs
	}
	if h.names != nil {
		p.names = h.names
	}
	if h.regex != nil {
		p.regex = *h.regex
	}
	return p
}

// matches reports whether a member has that profile. mb may be nil.
func (mb *consumer) matches(p profile) bool {
	return mb != nil && mb.sub.matches(p) && text(mb.rack) == text(p.rack) && mb.clientID == p.clientID && mb.host == p.host &&
		mb.assignor == p.assignor && mb.rebalanceMs == p.rebalanceMs && mb.classic == p.classic
}

// setProfile gives a member a profile, and bumps the group epoch if that calls for a new target.
func (s *step) setProfile(mb *consumer, p profile) {
	if mb.matches(p) {
		return
	}
	c, old := s.g.consumer, mb.sub
	preferred := s.preferredAssignor(c)
	s.count(mb, -1)
	mb.rack, mb.clientID, mb.host, mb.assignor, mb.rebalanceMs, mb.classic = p.rack, intern(p.clientID), intern(p.host), p.assignor, p.rebalanceMs, p.classic
	s.count(mb, 1)
	s.touch(grouprecord.TypeMember, mb.id)

	cause, event := CauseRejoined, eventResubscribed
	if old == nil {
		cause, event = CauseJoined, "joined"
	}
	if !old.matches(p) {
		mb.sub, mb.resubscribed = s.subscribe(p.names, p.regex), true
		s.unsubscribe(old)
		if c.needsTarget(old, mb.sub) {
			s.bump(cause, mb.id, onHost(event, mb.host))
		}
	}
	if now := s.preferredAssignor(c); now != preferred {
		s.bump(cause, mb.id, onHost("made "+now+" the assignor", mb.host))
	}
}
