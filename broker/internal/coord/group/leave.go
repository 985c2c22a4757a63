package group

import (
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// leaveBatch is the first version of LeaveGroup with a list of members.
const leaveBatch = 3

// Leave handles LeaveGroup. The last member is answered once the name is released, so that a
// registry consumer can start right after it.
func (m *Machine) Leave(call *Call, req *kmsg.LeaveGroupRequest, now time.Time) Output {
	s := m.begin(req.Group, now)
	occupied := s.g != nil && s.g.occupied()
	resp := &kmsg.LeaveGroupResponse{}
	leave, consumers := s.leave, 0
	if occupied && s.g.consumer != nil {
		leave, consumers = s.leaveAsClassic, len(s.g.consumer.members)
	}
	switch {
	case req.Group == "":
		resp.ErrorCode = kerr.InvalidGroupID.Code
	case req.Version < leaveBatch:
		resp.ErrorCode = leave(kmsg.LeaveGroupRequestMember{MemberID: req.MemberID})
	default:
		resp.Members = make([]kmsg.LeaveGroupResponseMember, len(req.Members))
		for i, in := range req.Members {
			resp.Members[i] = kmsg.LeaveGroupResponseMember{MemberID: in.MemberID, InstanceID: in.InstanceID, ErrorCode: leave(in)}
		}
	}
	s.completeJoinIfReady()
	if consumers > 0 && len(s.g.consumer.members) < consumers {
		s.afterRemoval()
	}
	if occupied && (consumers > 0 || s.g.idle()) {
		s.answerLeave(call, resp)
	} else {
		s.answer(call, resp)
	}
	return s.finish()
}

func (s *step) leave(in kmsg.LeaveGroupRequestMember) (code int16) {
	g, event := s.g, "left"
	switch {
	case g == nil:
	case s.dropPending(in.MemberID):
		if g.state != Empty { // as in Kafka, although it was not a member yet
			s.rebalance(CauseLeft, &member{id: in.MemberID}, "left before it had joined")
		}
		return 0
	case in.MemberID == "" && in.InstanceID != nil && g.static[*in.InstanceID] != nil:
		in.MemberID, event = g.static[*in.InstanceID].id, "was removed"
	}
	mb, err := g.identify(in.MemberID, in.InstanceID)
	if err != nil {
		return err.Code
	}
	s.remove(mb, CauseLeft, event+clientReason(in.Reason))
	return 0
}

// remove removes a member and has the others rebalance.
func (s *step) remove(mb *member, cause Cause, event string) {
	g := s.g
	s.answerJoin(mb, joinError("", kerr.UnknownMemberID.Code))
	s.answerSync(mb, syncError(kerr.UnknownMemberID.Code))
	s.pause(mb, g.holding(mb), nil, s.now)
	g.setPaused(mb, false)
	s.wakeBeat(mb.contact)
	s.unlink(g, mb)
	switch {
	case len(g.members) == 0:
		g.leader = nil
	case g.leader == mb:
		g.leader = g.members[0]
	}
	s.rebalance(cause, mb, event)
}

// Delete deletes a group whose offsets the driver has deleted. If the group has members or
// offsets again, it counts as created after the deletion and stays.
func (m *Machine) Delete(call *Call, name string, now time.Time) Output {
	s := m.begin(name, now)
	if g := s.g; g == nil || !g.exists || g.share != nil || g.state != Empty || m.env.HasOffsets(name) {
		s.answer(call, nil)
	} else {
		s.delete()
		s.addCloser(call)
	}
	return s.finish()
}

// Expire deletes a group if it is idle and has no offsets. Share groups do not expire.
func (m *Machine) Expire(name string, now time.Time) Output {
	s := m.begin(name, now)
	if g := s.g; g != nil && g.share == nil && g.exists && g.idle() && !m.env.HasOffsets(name) {
		s.delete()
	}
	return s.finish()
}

func (s *step) delete() {
	g := s.g
	for id := range g.pending {
		s.dropPending(id)
	}
	if g.consumer != nil {
		s.dropConsumerGroup()
	}
	g.exists, g.deleted, g.generation = false, true, 0
	s.setProtocolType(g, "")
	s.save()
}
