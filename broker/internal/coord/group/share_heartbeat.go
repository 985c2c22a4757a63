package group

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// ShareHeartbeat is a ShareGroupHeartbeat request that has passed the checks which need no group.
// Nil stands for "as before".
type ShareHeartbeat struct {
	group, member string
	epoch         int32
	rack          *string
	names         []string // sorted

	client Client
	call   *Call
}

// ParseShareHeartbeat is like Config.ParseHeartbeat.
func ParseShareHeartbeat(req *kmsg.ShareGroupHeartbeatRequest, client Client) (*ShareHeartbeat, error) {
	problem := checkNames(req.GroupID, req.MemberID, nil, req.RackID)
	switch {
	case blank(&req.MemberID) || len(req.MemberID) > share.MaxMemberIDBytes:
		problem = fmt.Sprintf("a member id has 1 to %d bytes", share.MaxMemberIDBytes)
	case req.MemberEpoch < epochLeave:
		problem = fmt.Sprintf("member epoch %d is invalid", req.MemberEpoch)
	case req.MemberEpoch == epochJoin && len(req.SubscribedTopicNames) == 0:
		problem = "a member that joins must name a topic"
	}
	if problem != "" {
		return nil, refusal(kerr.InvalidRequest, "%s", problem)
	}
	h := &ShareHeartbeat{group: req.GroupID, member: req.MemberID, epoch: req.MemberEpoch, rack: req.RackID, client: client}
	if req.SubscribedTopicNames != nil {
		h.names = sortedNames(req.SubscribedTopicNames)
	}
	return h, nil
}

// ShareHeartbeatError is like HeartbeatError.
func ShareHeartbeatError(err error) *kmsg.ShareGroupHeartbeatResponse {
	resp := HeartbeatError(err)
	return &kmsg.ShareGroupHeartbeatResponse{ErrorCode: resp.ErrorCode, ErrorMessage: resp.ErrorMessage}
}

// ShareHeartbeat handles ShareGroupHeartbeat.
func (m *Machine) ShareHeartbeat(call *Call, h *ShareHeartbeat, now time.Time) Output {
	s := m.begin(h.group, now)
	h.call = call
	h.resume(&s, nil)
	return s.finish()
}

func (h *ShareHeartbeat) size() int {
	return consumerOverhead + len(h.member) + len(text(h.rack)) + len(h.client.ID) + namesSize(h.names)
}

func (h *ShareHeartbeat) resume(s *step, err error) {
	err = cmp.Or(claimRefusal(err), s.checkShareName(s.out.Group, h.epoch == epochJoin))
	if err == nil {
		err = s.admitSharer(h)
	}
	if err == nil {
		return
	}
	if h.epoch == epochJoin {
		// After Kafka's code, franz-go would join again without a pause, and tell nobody.
		if errors.Is(err, kerr.GroupIDNotFound) && softwareOf(h.client) == franzGo {
			err = refusal(kerr.InconsistentGroupProtocol, "%v", err)
		}
		h.call.Err = err
	}
	s.answer(h.call, ShareHeartbeatError(err))
}

// admitSharer checks a heartbeat against the group, and handles it unless it returns an error.
func (s *step) admitSharer(h *ShareHeartbeat) error {
	var members map[string]*sharer
	if s.g != nil {
		members = s.g.share.members
	}
	mb := members[h.member]
	switch limit := min(s.cfg.ShareMaxSize, maxMembers); {
	case mb == nil && h.epoch >= epochJoin && len(members) >= limit:
		return refusal(kerr.GroupMaxSizeReached, "the group has reached its limit of %d members; --group-share-max-size allows up to %d", limit, maxMembers)
	case h.epoch == epochJoin:
	case mb == nil:
		return refusal(kerr.UnknownMemberID, "member %q is not in the group", h.member)
	case h.epoch == epochLeave:
		s.removeSharer(mb, CauseLeft, "left")
		s.answerLeave(h.call, &kmsg.ShareGroupHeartbeatResponse{MemberID: new(mb.id), MemberEpoch: epochLeave})
		return nil
	case h.epoch != mb.epoch && h.epoch != mb.previous:
		return refusal(kerr.FencedMemberEpoch, "member epoch %d is not the coordinator's %d: join again", h.epoch, mb.epoch)
	}
	if next := h.changedProfile(mb); next != nil {
		if err := s.checkSharer(mb, next); err != nil || !s.openShareGroup(h) {
			return err
		}
		mb = s.updateSharer(mb, next)
	}
	s.beatSharer(mb, h)
	return nil
}

// changedProfile returns a member with what the request states, or nil if mb has all that. mb may be nil.
func (h *ShareHeartbeat) changedProfile(mb *sharer) *sharer {
	rack, names := h.rack, h.names
	if mb != nil {
		rack = cmp.Or(rack, mb.rack)
		if names == nil {
			names = mb.sub.names
		}
		if text(rack) == text(mb.rack) && h.client.ID == mb.clientID && h.client.Host == mb.host && slices.Equal(names, mb.sub.names) {
			return nil
		}
	}
	return &sharer{id: h.member, rack: rack, clientID: intern(h.client.ID), host: intern(h.client.Host), sub: &subscription{names: names}}
}

// checkSharer is like checkProfile.
func (s *step) checkSharer(mb, next *sharer) error {
	growth := next.size()
	if mb != nil {
		growth -= mb.size()
	}
	return cmp.Or(s.checkRecord("the member's subscription", len(next.id)+len(text(next.rack))+len(next.clientID)+len(next.host)+stringsBytes(next.sub.names)),
		s.checkSubscription(next.sub.names, "", growth))
}

// updateSharer gives mb the profile of next, or adds next if mb is nil. It returns the member.
func (s *step) updateSharer(mb, next *sharer) *sharer {
	if mb == nil {
		next.since = s.time.UnixMilli()
		s.addSharer(next, next.sub.names)
		s.touchSharer(next.id)
		s.bump(CauseJoined, next.id, onHost("joined", next.host))
		return next
	}
	s.charge(s.g, next.size()-mb.size())
	mb.rack, mb.clientID, mb.host = next.rack, next.clientID, next.host
	s.touch(grouprecord.TypeShareMember, mb.id)
	if old := mb.sub; !slices.Equal(old.names, next.sub.names) {
		mb.sub = s.subscribeSharer(next.sub.names)
		s.unsubscribe(old)
		s.bump(CauseRejoined, mb.id, onHost(eventResubscribed, mb.host))
	}
	return mb
}

// beatSharer handles the heartbeat of a member, once it has passed all checks.
func (s *step) beatSharer(mb *sharer, h *ShareHeartbeat) {
	s.refreshShareTopics()
	s.planStates()
	s.endShareHold(mb)
	s.noteHeartbeat(&mb.contact, h.call.Conn, otherSoftware, s.now)
	mb.expires = s.after(s.settings().SessionTimeout)
	mb.resend = mb.resend || h.names != nil || h.epoch != mb.epoch && len(mb.assigned) > 0
	if h.epoch == epochJoin && s.awaitsPartitions() {
		mb.held, s.g.share.held = h.call, append(s.g.share.held, mb)
	} else {
		s.respondSharer(mb, h.call, h.epoch)
	}
}

// endShareHold answers a member's held join, if it has one.
func (s *step) endShareHold(mb *sharer) {
	if call := mb.held; call != nil {
		mb.held = nil
		s.respondSharer(mb, call, epochJoin)
	}
}

// respondSharer moves a member to its target, and answers its heartbeat, which has stated an epoch.
func (s *step) respondSharer(mb *sharer, call *Call, stated int32) {
	sh := s.g.share
	s.assignSharers()
	next, outdated := mb.target, s.g.generation > sh.targetEpoch
	if outdated {
		next = sh.interimAssignment(mb)
	}
	if !slices.Equal(mb.assigned, next) {
		mb.assigned, mb.resend = next, true
		s.touch(grouprecord.TypeShareCurrent, mb.id)
	}
	if mb.epoch != sh.targetEpoch {
		mb.epoch, mb.previous = sh.targetEpoch, cmp.Or(stated, mb.epoch)
		s.touch(grouprecord.TypeShareCurrent, mb.id)
	}
	interval := s.settings().HeartbeatInterval
	mb.counted, mb.period = s.now, interval
	if s.cfg.Consumer.RebalanceHeartbeatInterval > 0 && (outdated || sh.states.unready > 0) {
		interval = min(interval, max(s.shortInterval(len(sh.members)), s.stallInterval()))
	}
	resp := &kmsg.ShareGroupHeartbeatResponse{MemberID: new(mb.id), MemberEpoch: mb.epoch, HeartbeatIntervalMillis: int32(interval.Milliseconds())}
	if mb.resend {
		resp.Assignment, mb.resend = &kmsg.ShareGroupHeartbeatResponseAssignment{}, false
		for _, t := range plainTopics(mb.assigned) {
			resp.Assignment.TopicPartitions = append(resp.Assignment.TopicPartitions,
				kmsg.ShareGroupHeartbeatResponseAssignmentTopicPartition{TopicID: t.ID, Partitions: t.Partitions})
		}
	}
	s.answerWritten(call, resp)
}
