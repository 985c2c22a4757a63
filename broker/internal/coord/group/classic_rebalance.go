package group

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/base/safetext"
)

// joinPhase is the state of a group that collects joins.
type joinPhase struct {
	// An empty group waits for more members, and waits again if some came.
	initial   bool
	grown     bool
	remaining time.Duration

	report  Rebalance
	events  []string
	omitted int
}

// Limits of a rebalance's reason.
const (
	maxEvents     = 6
	maxJoinEvents = 3 // leaves room for members that held the rebalance up
	maxClientText = 255
)

// note adds an event to the reason of the rebalance. id is that of a member, or empty.
func (p *joinPhase) note(cause Cause, id, event string) {
	if len(p.events) >= maxEvents || len(p.events) >= maxJoinEvents && cause == CauseJoined {
		p.omitted++
		return
	}
	if id != "" {
		event = id + " " + event
	}
	p.events = append(p.events, event)
}

func (p *joinPhase) reason() string {
	text := strings.Join(p.events, "; ")
	if p.omitted > 0 {
		text += fmt.Sprintf("; and %d more", p.omitted)
	}
	return text
}

// clientReason formats the reason in a request as the end of an event.
func clientReason(reason *string) string {
	if reason == nil || *reason == "" {
		return ""
	}
	return " (" + safetext.Clip(*reason, maxClientText) + ")"
}

// rebalance starts a join phase unless one is running, and notes the event. The caller
// follows it with completeJoinIfReady.
func (s *step) rebalance(cause Cause, mb *member, event string) {
	g, id := s.g, ""
	if mb != nil {
		id, event = mb.id, onHost(event, mb.host)
	}
	if g.state == CompletingRebalance {
		s.abortSync(kerr.RebalanceInProgress.Code)
	}
	s.endSyncHolds(kerr.RebalanceInProgress.Code)
	if g.state != PreparingRebalance {
		g.phase = &joinPhase{initial: g.state == Empty, report: Rebalance{Group: g.name, Cause: cause, Member: id, Started: s.time}}
		wait := g.rebalanceTimeout()
		if g.phase.initial {
			wait, g.phase.remaining = s.cfg.InitialRebalanceDelay, wait-s.cfg.InitialRebalanceDelay
		}
		g.deadline = s.after(wait)
		s.enter(PreparingRebalance)
	}
	g.phase.note(cause, id, event)
}

func (g *group) rebalanceTimeout() time.Duration {
	var ms int32
	for _, mb := range g.members {
		ms = max(ms, mb.rebalanceMs)
	}
	return millis(ms)
}

// completeJoinIfReady ends the join phase if nobody is awaited.
func (s *step) completeJoinIfReady() {
	if g := s.g; g != nil && g.state == PreparingRebalance && !g.phase.initial && int(g.joined) == len(g.members) && len(g.pending) == 0 {
		s.completeJoin()
	}
}

// expireJoinPhase handles the deadline of the join phase.
func (s *step) expireJoinPhase() {
	g, p := s.g, s.g.phase
	if wait := min(s.cfg.InitialRebalanceDelay, p.remaining); p.initial && p.grown && wait > 0 {
		p.grown, p.remaining, g.deadline = false, p.remaining-wait, s.after(wait)
		return
	}
	event := removed("it did not rejoin within " + seconds(g.rebalanceTimeout()))
	for _, mb := range slices.Clone(g.members) {
		if mb.join == nil && mb.instance == nil {
			s.remove(mb, CauseExpired, event)
		}
	}
	if len(g.members) > 0 && g.joined == 0 { // only absent static members, so nobody could lead
		g.deadline = s.after(max(g.rebalanceTimeout(), retryDelay))
		return
	}
	s.completeJoin()
}

// completeJoin starts the next generation. If the group has members, one of them has joined.
func (s *step) completeJoin() {
	g, report := s.g, s.g.phase.report
	report.Reason = g.phase.reason()
	report.Continues = report.Continues && len(g.phase.events) == 1 // a further event makes it a move of its own
	g.generation = max(g.generation+1, 1)                           // clients take a negative one for none
	g.phase, g.assigned = nil, false
	if len(g.members) == 0 {
		g.protocol, g.deadline = "", never
		s.enter(Empty)
		s.save()
	} else {
		if g.leader.join == nil {
			g.leader = g.members[slices.IndexFunc(g.members, func(mb *member) bool { return mb.join != nil })]
		}
		g.protocol, g.deadline = g.vote(), s.after(g.rebalanceTimeout())
		s.enter(CompletingRebalance)
	}
	for _, mb := range g.members {
		if mb.join == nil || !mb.paused { // a restart pauses only if it ends in a rebalance
			s.pause(mb, g.holding(mb), nil, mb.heard)
		}
		s.wakeBeat(mb.contact)
		mb.isNew, mb.mustSync, mb.converted = false, true, false
		s.answerJoin(mb, g.joinResponse(mb))
		s.startSession(mb) // also of an absent static member
	}
	report.Generation, report.Members, report.Protocol, report.Ended = g.generation, len(g.members), g.protocol, s.time
	s.out.Rebalances = append(s.out.Rebalances, report)
	s.addEntry(report)
}
