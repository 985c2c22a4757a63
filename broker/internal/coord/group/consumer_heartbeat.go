package group

import (
	"cmp"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// ConsumerHeartbeat handles ConsumerGroupHeartbeat.
func (m *Machine) ConsumerHeartbeat(call *Call, h *ConsumerHeartbeat, now time.Time) Output {
	s := m.begin(h.group, now)
	h.call = call
	h.resume(&s, nil)
	return s.finish()
}

// resume handles the request, unless the claim for which it waited has failed with err.
func (h *ConsumerHeartbeat) resume(s *step, err error) {
	switch g := s.g; {
	case err != nil:
		err = claimRefusal(err)
	case g != nil && g.share != nil:
		err = g.refuseOtherKind(kerr.GroupIDNotFound)
	case h.epoch == epochJoin:
		err = s.joinConsumer(h)
	case g == nil || !g.exists:
		err = refusal(kerr.GroupIDNotFound, "group %s does not exist", h.group)
	case g.consumer == nil:
		err = refusal(kerr.GroupIDNotFound, "group %s is a classic group", h.group)
	default:
		err = s.continueConsumer(h)
	}
	if err == nil {
		return
	}
	if h.epoch == epochJoin {
		h.call.Err = err
	}
	s.answer(h.call, HeartbeatError(err))
}

// continueConsumer handles the request of a client that claims to be a member.
func (s *step) continueConsumer(h *ConsumerHeartbeat) error {
	mb, unknown := s.g.consumer.identify(h.member, h.instance)
	switch full := s.checkSize(len(s.g.consumer.members)); {
	case unknown == kerr.UnknownMemberID && h.epoch > epochJoin && full != nil && s.g.consumer.member(h.member) == nil: // as in Kafka
		return full
	case unknown == kerr.FencedInstanceID:
		return refusal(unknown, "instance id %q now belongs to another member", *h.instance)
	case unknown != nil:
		return refusal(unknown, "member %q is not in the group", h.member)
	case h.epoch == epochAway && mb.instance == nil:
		return refusal(kerr.InvalidRequest, onlyStaticAway)
	case h.epoch < epochJoin:
		s.leaveConsumer(mb, h)
		return nil
	case h.epoch > mb.epoch:
		return refusal(kerr.FencedMemberEpoch, "member epoch %d is ahead of the coordinator's %d: give up all partitions and join again", h.epoch, mb.epoch)
	// After a lost response, the member still has its previous epoch. librdkafka does not then say what it owns.
	case h.epoch < mb.epoch && (h.epoch != mb.previous || h.owned == nil && softwareOf(h.client) != librdkafka || !s.g.consumer.ownsAll(mb, h.owned)):
		return refusal(kerr.FencedMemberEpoch, "member epoch %d is behind the coordinator's %d: give up all partitions and join again", h.epoch, mb.epoch)
	}
	p := h.profile(mb)
	if err := s.checkProfile(mb, p, h.regexErr); err != nil {
		return err
	}
	return s.beat(mb, p, h)
}

// joinConsumer handles a request with epoch 0.
func (s *step) joinConsumer(h *ConsumerHeartbeat) error {
	g := s.g
	if strings.TrimSpace(h.member) == "" {
		h.member = s.env.NewID()
	}
	if g != nil && g.consumer == nil && len(g.members) > 0 {
		// A join that is going to be refused must not convert the group.
		if err := s.checkUpgrade(h); err != nil {
			return err
		}
		if err := s.checkProfile(nil, h.profile(nil), h.regexErr); err != nil {
			return err
		}
		s.upgrade(h.member)
	}
	mb, err := s.placeOf(h.member, h.instance)
	if err != nil {
		return err
	}
	if mb != nil && mb.id != h.member && mb.sendsHeartbeats() {
		return refusal(kerr.UnreleasedInstanceID, "instance id %q is in use by member %q, which has not left", *h.instance, mb.id)
	}
	p := h.profile(mb)
	if err := s.checkProfile(mb, p, h.regexErr); err != nil {
		return err
	}
	if g == nil || !g.occupied() && g.claim != claimed {
		s.queueJoin(h)
		return nil
	}
	if g.consumer == nil {
		s.convertEmpty()
	}
	return s.beat(s.seat(mb, h.member, h.instance), p, h)
}

// placeOf returns the member whose place a client that joins takes, or nil for a newcomer.
func (s *step) placeOf(id string, instance *string) (*consumer, error) {
	if s.g == nil || s.g.consumer == nil {
		return nil, nil
	}
	c := s.g.consumer
	mb := c.member(id)
	switch {
	case mb != nil && instance != nil && c.static[*instance] != mb && (c.static[*instance] != nil || mb.instance != nil):
		return nil, refusal(kerr.InvalidRequest, "member %q is in the group without instance id %q", id, *instance)
	case mb != nil:
		return mb, nil
	case instance != nil && c.static[*instance] != nil:
		return c.static[*instance], nil
	}
	return nil, s.checkSize(len(c.members))
}

// checkSize returns an error unless a consumer group of that size may get another member.
func (s *step) checkSize(members int) error {
	switch {
	case members >= s.cfg.Consumer.MaxSize:
		return refusal(kerr.GroupMaxSizeReached, "the group has reached --group-consumer-max-size, which is %d", s.cfg.Consumer.MaxSize)
	case members >= maxMixedMembers && s.isMixed():
		return refusal(kerr.GroupMaxSizeReached, "the mixed group has reached the limit of %d Kafka clients", maxMixedMembers)
	case members >= maxMembers:
		return refusal(kerr.GroupMaxSizeReached, "the group has reached the limit of %d members", maxMembers)
	}
	return nil
}

// seat returns the member for a client that joins in the place of old, which may be nil.
func (s *step) seat(old *consumer, id string, instance *string) *consumer {
	c := s.g.consumer
	if old != nil && (old.id != id || old.epoch == epochAway) {
		s.restartConsumer(old, id)
	}
	switch {
	case old == nil:
		if len(c.members) == 0 {
			s.populate()
			s.enter(Reconciling)
			s.touch(grouprecord.TypeGroup, "") // it is no longer empty
		}
		mb := &consumer{id: id, instance: instance, since: s.time.UnixMilli()}
		s.addConsumer(mb)
		s.touchMember(id)
		return mb
	case old.id != id: // a static member's new process
		mb := *old
		mb.id, mb.epoch, mb.previous, mb.deadline, mb.pace = id, epochJoin, epochJoin, never, pace{}
		mb.connected, mb.contact = time.Time{}, contact{}
		mb.sub.members++ // so that it outlives old
		s.dropConsumer(old)
		s.addConsumer(&mb)
		s.touchMember(id)
		return &mb
	case old.instance == nil && instance != nil:
		s.count(old, -1)
		old.instance, c.static[*instance] = instance, old
		s.count(old, 1)
		s.touch(grouprecord.TypeMember, id)
	}
	return old
}

// beat handles the heartbeat of a member, once it has passed all checks.
func (s *step) beat(mb *consumer, p profile, h *ConsumerHeartbeat) error {
	if err := mb.checkOrder(h.call, h.owned); err != nil {
		return err
	}
	s.endHold(mb)
	mb.heard = s.now
	if mb.classic != nil && len(mb.revoking) > 0 {
		s.await(mb)
	} else if mb.classic != nil {
		mb.deadline = never // of its join or sync
	}
	s.setProfile(mb, p)
	s.g.consumer.lendRights(mb, h.client.Viewer)
	s.refreshTopics()
	s.assignIfDue()
	if rx := s.g.consumer.regexes[p.regex]; rx != nil && rx.problem != nil && len(rx.Topics) == 0 {
		err := rx.problem // it would wait in vain
		s.removeConsumer(mb, CauseCoordinator, removed(err.Error()))
		s.afterRemoval()
		return err
	}
	mb.expires, mb.software = s.after(s.settings().SessionTimeout), softwareOf(h.client)
	s.noteHeartbeat(&mb.contact, h.call.Conn, mb.software, s.now)
	mb.distant = mb.software.timesOutAtInterval() && h.call.Conn.RoundTrip >= distantFrom
	if h.epoch == epochJoin {
		mb.ackDue = never
	}
	s.reconcile(mb, cmp.Or(h.epoch, mb.epoch), h.owned)

	knowsAll := h.epoch == mb.epoch && !mb.resend && (!h.full() || mb.hasExactly(h.owned))
	mb.resend = mb.resend || h.full()
	held := knowsAll && s.hold(mb, h.call) || h.epoch == epochJoin && s.holdNewcomer(mb, h.call)
	if !held {
		s.respond(mb, h.call)
	}
	return nil
}

// respond answers a member's heartbeat with its state.
func (s *step) respond(mb *consumer, call *Call) {
	before := mb.interval
	resp := &kmsg.ConsumerGroupHeartbeatResponse{MemberID: new(mb.id), MemberEpoch: mb.epoch, HeartbeatIntervalMillis: int32(s.nextInterval(mb).Milliseconds())}
	mb.counted, mb.period = s.now, max(before, mb.interval) // the response may get lost
	if mb.resend || mb.software == librdkafka {             // it does not ask again after a lost response
		resp.Assignment, mb.resend = &kmsg.ConsumerGroupHeartbeatResponseAssignment{}, false
		for _, t := range byTopic(mb.assigned) {
			resp.Assignment.Topics = append(resp.Assignment.Topics, kmsg.ConsumerGroupHeartbeatResponseAssignmentTopic{TopicID: t.ID, Partitions: t.Partitions})
		}
	}
	s.answerWritten(call, resp)
}
