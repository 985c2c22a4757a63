package group

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// leaveConsumer handles a request with epoch -1 or -2.
func (s *step) leaveConsumer(mb *consumer, h *ConsumerHeartbeat) {
	if h.epoch == epochLeave {
		s.removeConsumer(mb, CauseLeft, "left")
		s.afterRemoval()
	} else {
		s.endHold(mb)
		mb.heard = s.now
		s.stopGrants(mb, mb.revoking, s.now)
		s.g.consumer.release(mb.revoking)
		// Unlike in Kafka, the partitions keep their epochs. Otherwise a former owner that takes
		// this place under its old id could land a late commit.
		mb.revoking, mb.deadline = nil, never
		s.setState(mb, epochAway, mb.state)
	}
	s.answerLeave(h.call, &kmsg.ConsumerGroupHeartbeatResponse{MemberID: new(mb.id), MemberEpoch: h.epoch})
}

// answerLeave answers once the leave is durable and, after the last member, the name is released.
func (s *step) answerLeave(call *Call, resp kmsg.Response) {
	if s.g.idle() {
		call.Response = resp
		s.addCloser(call)
	} else {
		s.answerWritten(call, resp)
	}
}

// removeConsumer removes a member. The caller follows it with afterRemoval.
func (s *step) removeConsumer(mb *consumer, cause Cause, event string) {
	c, stopped := s.g.consumer, s.now
	if event == eventDied || mb.epoch == epochAway {
		stopped = mb.heard
	} else if event == eventHungUp {
		stopped = mb.closed
	}
	s.stopGrants(mb, slices.Collect(mb.partitions), stopped)
	s.dropConsumer(mb)
	s.noteChange(cause, mb.id, onHost(event, mb.host))
	if s.isMixed() {
		s.g.mixed.noteDeparture(mb, cause)
	}
	if len(mb.target) > 0 {
		c.departed = append(c.departed, assignor.Member{ID: mb.id, Target: mb.target})
	}
}

// afterRemoval lets the remaining members share the partitions, perhaps as a classic group.
func (s *step) afterRemoval() {
	g, c := s.g, s.g.consumer
	if s.canDowngrade() {
		s.downgrade(true)
		return
	}
	s.bumped = false // each removal counts, as in Kafka
	s.raiseEpoch()
	if len(c.members) > 0 {
		s.refreshTopics()
		return
	}
	s.reportTarget(&Assignment{epoch: g.generation})
	s.depopulate()
	s.enter(Empty)
	c.targetEpoch, s.bumped = g.generation, false
	s.touch(grouprecord.TypeTarget, "")
}

// expireConsumers removes the members that have missed a deadline, and ends holds.
func (s *step) expireConsumers() {
	c := s.g.consumer
	if s.canDowngrade() { // for example, a crash has cut the conversion short
		s.noteChange(CauseCoordinator, "", "only classic members remain")
		s.downgrade(true)
		return
	}
	for _, mb := range slices.Clone(c.members) {
		switch {
		case s.due(mb.expires):
			s.removeConsumer(mb, CauseExpired, s.describeSilence(mb))
		case mb.away && mb.instance == nil && (mb.classic == nil || !mb.syncing) && s.hungUp(&mb.contact, mb.heard, s.sessionTimeout(mb)):
			s.removeConsumer(mb, CauseDisconnected, eventHungUp)
		case s.due(mb.deadline):
			s.removeConsumer(mb, CauseExpired, removed("it "+mb.awaited()+" within "+seconds(millis(mb.rebalanceMs))))
		default:
			if mb.held != nil && s.due(mb.holdEnds) {
				mb.noteEnd(HoldRanOut, s.now)
				s.endHold(mb)
			}
			continue
		}
		s.afterRemoval()
		if s.g.consumer == nil {
			return
		}
	}
}

func (s *step) sessionTimeout(mb *consumer) time.Duration {
	if mb.classic != nil {
		return millis(mb.classic.SessionTimeoutMs)
	}
	return s.settings().SessionTimeout
}

func (s *step) describeSilence(mb *consumer) string {
	if mb.epoch == epochAway {
		return "left (it did not come back within " + seconds(s.sessionTimeout(mb)) + ")"
	}
	return eventDied
}

// awaited says what a member that misses its deadline has failed to do.
func (mb *consumer) awaited() string {
	switch {
	case mb.classic == nil:
		return "did not give partitions back"
	case mb.syncing:
		return "sent no SyncGroup"
	}
	return "did not rejoin"
}

// await starts a member's rebalance timeout.
func (s *step) await(mb *consumer) {
	mb.asked, mb.deadline = s.now, s.after(max(millis(mb.rebalanceMs), 0))
}
