package group

import (
	"bytes"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// syncProtocol is the first version of SyncGroup that must name the protocol and its type.
const syncProtocol = 5

// Sync handles SyncGroup.
func (m *Machine) Sync(call *Call, req *kmsg.SyncGroupRequest, now time.Time) Output {
	s := m.begin(req.Group, now)
	g := s.g
	if g != nil && g.consumer != nil {
		s.syncAsClassic(call, req)
		return s.finish()
	}
	switch mb, err := g.checkSync(req); {
	case err != nil:
		s.answer(call, syncError(err.Code))
	case g.state == Stable && !mb.awaitsRound:
		mb.mustSync, mb.heard = false, s.now
		s.resume(mb)
		s.answer(call, g.syncResponse(mb))
	default:
		s.answerSync(mb, syncError(kerr.RebalanceInProgress.Code)) // the client has given up on it
		mb.mustSync, mb.sync, mb.heard = false, call, s.now
		if mb == g.leader && !g.assigned {
			s.assign(req.GroupAssignment)
		}
	}
	return s.finish()
}

func (g *group) checkSync(req *kmsg.SyncGroupRequest) (*member, *kerr.Error) {
	named := req.Version >= syncProtocol
	switch mb, err := g.identifyIn(req.Generation, req.MemberID, req.InstanceID); {
	case named && (req.ProtocolType == nil || req.Protocol == nil):
		return nil, kerr.InconsistentGroupProtocol
	case req.Group == "":
		return nil, kerr.InvalidGroupID
	case err != nil:
		return nil, err
	case mb.converted: // it may have been told another protocol
		return nil, kerr.RebalanceInProgress
	case named && (*req.ProtocolType != g.protocolType || g.protocol != "" && *req.Protocol != g.protocol):
		return nil, kerr.InconsistentGroupProtocol
	case g.state == PreparingRebalance:
		return nil, kerr.RebalanceInProgress
	default:
		return mb, nil
	}
}

// assign takes the leader's assignment and writes the generation. Members get their parts in
// completeSync.
func (s *step) assign(list []kmsg.SyncGroupRequestGroupAssignment) {
	g := s.g
	parts := make([][]byte, len(g.members))
	for _, a := range list {
		if i, found := g.search(a.MemberID); found {
			parts[i] = a.MemberAssignment
		}
	}
	growth := 0
	for i, mb := range g.members {
		growth += len(parts[i]) - len(mb.assignment)
	}
	if err := s.checkRoom(growth); err != nil {
		s.completeSync(err)
		return
	}
	s.charge(g, growth)
	for i, mb := range g.members {
		mb.assignment = bytes.Clone(parts[i])
	}
	g.assigned = true
	s.save()
}

// completeSync answers the parked syncs once the generation is written, or has failed with err.
func (s *step) completeSync(err error) {
	if err != nil {
		s.abortSync(writeCode(err))
		s.rebalance(CauseCoordinator, nil, "cannot store the assignment: "+writeProblem(err))
		return
	}
	s.enter(Stable)
	s.planSecondRound()
	for _, mb := range s.g.members {
		if !mb.awaitsRound {
			s.deliver(mb)
		}
	}
}

// deliver answers a member's parked sync, if it has one, with its assignment.
func (s *step) deliver(mb *member) {
	if mb.sync != nil {
		mb.heard = s.now
		s.resume(mb)
		s.answerSync(mb, s.g.syncResponse(mb))
	}
}

// abortSync discards the assignment and fails the parked syncs.
func (s *step) abortSync(code int16) {
	for _, mb := range s.g.members {
		s.charge(s.g, -len(mb.assignment))
		mb.assignment = nil
		s.answerSync(mb, syncError(code))
	}
}

// expireSyncs removes the members that have not asked for their assignment in time.
func (s *step) expireSyncs() {
	s.g.deadline = never
	timeout := s.g.rebalanceTimeout()
	for _, mb := range slices.Clone(s.g.members) {
		if mb.mustSync {
			s.remove(mb, CauseExpired, removed("it sent no SyncGroup within "+seconds(timeout)))
		}
	}
}

// answerSync answers a member's parked sync, if it has one.
func (s *step) answerSync(mb *member, resp *kmsg.SyncGroupResponse) {
	if mb.sync != nil {
		s.answer(mb.sync, resp)
		mb.sync = nil
		s.startSession(mb)
	}
}

func syncError(code int16) *kmsg.SyncGroupResponse { return &kmsg.SyncGroupResponse{ErrorCode: code} }

func (g *group) syncResponse(mb *member) *kmsg.SyncGroupResponse {
	return &kmsg.SyncGroupResponse{ProtocolType: new(g.protocolType), Protocol: new(g.protocol), MemberAssignment: mb.assignment}
}
