package group

import (
	"cmp"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// In a share group (KIP-932) several members take records from a partition, and the partition's
// leader decides who gets which. The assignment only tells a member where to ask. Nothing is revoked,
// and a member moves to its target with its next heartbeat. The group epoch is group.generation.

// ShareType is the protocol type of share groups.
const ShareType = "share"

// shareGroup is the part of a group that only share groups have. A group has it from its first
// request until it is dropped, so no request of another kind can use its claim.
type shareGroup struct {
	targeted
	members map[string]*sharer
	held    []*sharer // whose joins wait for new partitions
	states  shareStates
}

// sharer is a member of a share group.
type sharer struct {
	id             string
	rack           *string
	clientID, host string
	sub            *subscription

	epoch, previous  int32
	target, assigned []partition // sorted; replaced, never changed
	resend           bool        // it may not know assigned

	since   int64 // when it joined, in Unix ms; 0 after a load
	expires instant
	held    *Call
	contact
}

// shareGroupOverhead is an estimate of memory, as in limits.go.
const shareGroupOverhead = 768

// size counts the topics for each member, because each may get a partition of every one.
func (mb *sharer) size() int {
	return consumerOverhead + len(mb.id) + len(mb.clientID) + len(mb.host) + len(text(mb.rack)) + 2*topicOverhead*len(mb.sub.names)
}

func (sh *shareGroup) sortedMembers() []*sharer {
	return slices.SortedFunc(maps.Values(sh.members), func(a, b *sharer) int { return cmp.Compare(a.id, b.id) })
}

// IsShare reports whether a share group of that name exists.
func (m *Machine) IsShare(name string) bool {
	g := m.groups[name]
	return g != nil && g.exists && g.share != nil
}

var errChangingKind = refusal(kerr.CoordinatorNotAvailable, "a group of another kind is taking or giving up the name")

// refuseOtherKind returns the error for a classic or consumer-protocol request to a share group.
func (g *group) refuseOtherKind(code *kerr.Error) error {
	if !g.exists {
		return errChangingKind
	}
	return refusal(code, "group %s is a share group: use another group.id, or delete the group", g.name)
}

// checkShareName returns an error unless the name is that of a share group or, with create, is free.
func (m *Machine) checkShareName(name string, create bool) error {
	switch g := m.groups[name]; {
	case m.IsShare(name):
	case g != nil && g.exists, m.env.HasOffsets(name):
		return refusal(kerr.GroupIDNotFound, "group %s is not a share group: use another group.id, or delete the group", name)
	case !create:
		return refusal(kerr.GroupIDNotFound, "group %s does not exist", name)
	case g != nil && g.share == nil:
		return errChangingKind
	}
	return nil
}

// openShareGroup makes sure that the group exists and has its name. If it reports false, r waits
// for the claim.
func (s *step) openShareGroup(r queuedJoin) bool {
	if s.g == nil {
		s.g = s.addGroup(s.out.Group)
		s.becomeShareGroup()
	}
	g := s.g
	if !g.occupied() && g.claim != claimed {
		s.queueJoin(r)
		return false
	}
	if !g.exists {
		g.exists, g.generation, g.share.targetEpoch = true, firstEpoch, firstEpoch
		s.enter(Empty)
		s.touchShareGroup()
	}
	return true
}

func (s *step) becomeShareGroup() {
	s.g.share = &shareGroup{}
	s.charge(s.g, shareGroupOverhead)
	s.setProtocolType(s.g, ShareType)
}

func (s *step) addSharer(mb *sharer, names []string) {
	sh := s.g.share
	if len(sh.members) == 0 {
		sh.members = map[string]*sharer{}
		s.watchTopics()
		s.enter(Stable)
		s.doubtStates()
	}
	sh.members[mb.id], mb.sub = mb, s.subscribeSharer(names)
	s.charge(s.g, mb.size())
}

func (s *step) subscribeSharer(names []string) *subscription {
	sub := s.subscribe(names, "")
	if sub.members == 1 {
		s.g.share.states.stale = true
	}
	return sub
}

func (s *step) removeSharer(mb *sharer, cause Cause, event string) {
	sh := s.g.share
	if mb.held != nil {
		s.answer(mb.held, ShareHeartbeatError(refusal(kerr.UnknownMemberID, "member %q was removed from the group", mb.id)))
		mb.held = nil
	}
	delete(sh.members, mb.id)
	s.charge(s.g, -mb.size())
	s.unsubscribe(mb.sub)
	s.touchSharer(mb.id)
	s.bumped = false // each removal counts, as in Kafka
	s.bump(cause, mb.id, onHost(event, mb.host))
	if len(sh.members) == 0 {
		s.completeShareTarget()
		s.unwatchTopics()
		s.enter(Empty)
		sh.members, sh.held, sh.targetTime, sh.states.stale = nil, nil, s.g.since, true
	}
}

// removeSharers removes the members for which gone is true.
func (s *step) removeSharers(cause Cause, event string, gone func(*sharer) bool) {
	var ids []string
	for id, mb := range s.g.share.members {
		if gone(mb) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	for _, id := range ids {
		s.removeSharer(s.g.share.members[id], cause, event)
	}
}

// assignSharers runs the assignor if the group needs a new target and may have one now. Partitions
// without any member do not wait for the assignment interval.
func (s *step) assignSharers() {
	g, sh := s.g, s.g.share
	switch early := sh.assignedAt != never && s.now < sh.assignedAt+instant(s.settings().AssignmentInterval); {
	case sh.states.grown:
		if sh.changes == nil {
			s.noteChange(CauseTopics, "", "more partitions are ready")
		}
		s.raiseEpoch()
	case early, g.generation == sh.targetEpoch && !sh.unverified:
		return
	}
	members, ready := sh.sortedMembers(), map[string][]partition{}
	list := make([]assignor.Member, len(members))
	for i, mb := range members {
		list[i] = assignor.Member{ID: mb.id, Topics: mb.sub.topics, Target: mb.target}
	}
	for name := range sh.topics {
		ready[name] = sh.readyPartitions(name)
	}
	for i, target := range assignor.Share(list, ready) {
		if mb := members[i]; !slices.Equal(mb.target, target) {
			if g.generation == sh.targetEpoch {
				s.bump(CauseCoordinator, "", "the stored target is out of date")
			}
			mb.target = target
			s.touch(grouprecord.TypeShareMemberTarget, mb.id)
		}
	}
	sh.unverified = false
	if g.generation > sh.targetEpoch {
		s.completeShareTarget()
	}
}

// completeShareTarget gives the members' targets the group epoch, and reports them.
func (s *step) completeShareTarget() {
	g, sh := s.g, s.g.share
	r := s.targetReport(g.generation, len(sh.members), assignor.Simple)
	s.out.Targets, s.out.Rebalances, s.out.History = append(s.out.Targets, r), append(s.out.Rebalances, r), append(s.out.History, &r)
	sh.reason, sh.changes, sh.rebalance = r.Reason, nil, nil
	sh.targetEpoch, sh.targetTime, sh.assignedAt, sh.states.grown, s.bumped = g.generation, s.time.UnixMilli(), s.now, false, false
	sh.forgetNames()
	s.touch(grouprecord.TypeShareTarget, "")
}

// interimAssignment returns a member's partitions while the target is out of date. A member that
// would have none gets one of each of its topics, which takes nothing from the others.
func (sh *shareGroup) interimAssignment(mb *sharer) []partition {
	list := mb.target
	if len(list) == 0 {
		list = mb.assigned
	}
	list = slices.DeleteFunc(slices.Clone(list), func(p partition) bool { return !sh.covers(mb.sub, p) })
	if len(list) > 0 {
		return list
	}
	return assignor.Hashed(assignor.Member{ID: mb.id, Topics: mb.sub.topics}, sh.readyPartitions)
}

// advanceShareGroup ends every step of a share group.
func (s *step) advanceShareGroup() {
	sh := s.g.share
	s.advanceStates()
	if len(sh.held) > 0 && !s.awaitsPartitions() {
		for _, mb := range sh.held {
			s.endShareHold(mb)
		}
		sh.held = nil
	}
	s.flush()
}
