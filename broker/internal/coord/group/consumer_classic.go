package group

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
	"github.com/muster-io/muster/registry"
)

// A classic member of a consumer group has a generation of its own, which is its member epoch.
// Its JoinGroup does what a heartbeat does for others, and its SyncGroup fetches the result.

// classicProfile returns the profile of a classic member, and its subscription.
func classicProfile(in *member, protocol string) (p profile, meta consumerproto.Subscription, err error) {
	if meta, err = consumerproto.ParseSubscription(in.metadata(protocol)); err != nil || meta.Version < 0 {
		return p, meta, errUnreadable(in)
	}
	p = profile{clientID: in.clientID, host: in.host, rebalanceMs: in.rebalanceMs, names: sortedNames(meta.Topics),
		classic: &grouprecord.Classic{SessionTimeoutMs: in.sessionMs}}
	if text(meta.Rack) != "" {
		p.rack = meta.Rack
	}
	for _, offer := range in.protocols {
		p.classic.Protocols = append(p.classic.Protocols, grouprecord.Protocol{Name: offer.name, Metadata: offer.metadata})
	}
	return p, meta, nil
}

func errUnreadable(in *member) error {
	return refusal(kerr.InconsistentGroupProtocol, "the subscription of classic member %q cannot be read", in.id)
}

// ownedPartitions returns the partitions that a classic member's subscription claims. It is
// never nil: a member that cannot state them gives up all partitions before it joins.
func (s *step) ownedPartitions(meta *consumerproto.Subscription) []partition {
	list := []partition{}
	for _, t := range meta.OwnedPartitions {
		list = s.appendPartitions(list, t.Topic, t.Partitions)
	}
	return sortedPartitions(list)
}

func (s *step) appendPartitions(list []partition, topic string, numbers []int32) []partition {
	t, _ := s.env.Topic(topic)
	for _, n := range numbers {
		if n >= 0 && n < t.Partitions {
			list = append(list, partition{Topic: t.ID, Number: n})
		}
	}
	return list
}

// followName moves the classic members' partitions of former topics with t's name to t. These
// members know topics by name, and go on reading.
func (s *step) followName(t assignor.Topic) {
	c := s.g.consumer
	for _, mb := range c.members {
		for _, list := range [...][]grant{mb.assigned, mb.revoking} {
			for i, p := range list {
				next := partition{Topic: t.ID, Number: p.Number}
				if mb.classic != nil && c.names[p.Topic] == t.Name && p.Number < t.Partitions && c.owners[next] == nil {
					delete(c.owners, p.partition)
					c.owners[next], list[i].partition = mb, next
					s.start(registry.TopicPartition{Topic: t.Name, Number: p.Number}, mb.id)
					s.touch(grouprecord.TypeCurrent, mb.id)
				}
			}
			sortGrants(list)
		}
	}
}

// allOffer reports whether every classic member offers a protocol.
func (c *consumerGroup) allOffer(name string) bool {
	return !slices.ContainsFunc(c.members, func(mb *consumer) bool {
		return mb.classic != nil && !slices.ContainsFunc(mb.classic.Protocols, func(p grouprecord.Protocol) bool { return p.Name == name })
	})
}

// shareProtocol reports whether the classic members have a protocol in common.
func (c *consumerGroup) shareProtocol() bool {
	i := slices.IndexFunc(c.members, func(mb *consumer) bool { return mb.classic != nil })
	return i < 0 || slices.ContainsFunc(c.members[i].classic.Protocols, func(p grouprecord.Protocol) bool { return c.allOffer(p.Name) })
}

// admitsProtocols keeps a consumer group able to become a classic one. A mixed group takes any
// assignor, and stays a consumer group afterwards while its members have none in common.
func (g *group) admitsProtocols(list []protocol) bool {
	c := g.consumer
	return len(list) > 0 && (g.mixed != nil || slices.ContainsFunc(list, func(p protocol) bool { return c.allOffer(p.name) }) || !c.shareProtocol())
}

var errMigrationDisabled = refusal(kerr.InconsistentGroupProtocol, "the group is a consumer group, and --group-consumer-migration-policy is disabled")

// joinAsClassic handles JoinGroup in a consumer group with members.
func (s *step) joinAsClassic(r *joinRequest) error {
	g, c, in := s.g, s.g.consumer, r.applicant
	id := cmp.Or(in.id, s.newID(in))
	mb, err := s.placeOf(id, in.instance)
	if in.id != "" && in.instance != nil && !errors.Is(err, kerr.GroupMaxSizeReached) {
		if _, unknown := c.identify(id, in.instance); unknown != nil {
			s.answer(r.call, joinError("", unknown.Code))
			return nil
		}
	}
	switch {
	case err != nil:
		return err
	case r.protocolType != ConsumerType || !g.admitsProtocols(in.protocols):
		return errNoProtocol
	case s.cfg.Consumer.MigrationPolicy == MigrationDisabled && (mb == nil || mb.classic == nil):
		return errMigrationDisabled
	case max(len(id), len(text(in.instance))) > maxMemberString:
		return refusal(kerr.InvalidRequest, "in a consumer group, a member id or instance id has at most %d bytes", maxMemberString)
	case mb == nil && s.claimsLostPartitions(in):
		if in.id != "" {
			s.answer(r.call, joinError("", kerr.UnknownMemberID.Code))
			return nil
		} // else it is admitted at once, since its next join would look the same as a removed member's
	case in.id == "" && in.instance == nil && r.version >= joinIDRequired:
		s.answer(r.call, joinError(id, kerr.MemberIDRequired.Code))
		return nil
	}
	p, meta, err := classicProfile(in, in.protocols[0].name)
	if mb == nil && !s.isMixed() && consumerproto.IsShort(in.protocols[0].metadata) { // as in Kafka
		err = errUnreadable(in)
	}
	if err == nil {
		err = s.checkProfile(mb, p, nil)
	}
	if err != nil {
		return err
	}

	replacesConsumer := mb != nil && mb.classic == nil && in.instance != nil
	mb = s.seat(mb, id, in.instance)
	if err := mb.checkOrder(r.call, s.ownedPartitions(&meta)); err != nil {
		return err
	}
	s.refuseHeld(mb)
	s.wakeBeat(&mb.contact)
	mb.heard, mb.away, mb.counted = s.now, false, never
	p.rack = cmp.Or(p.rack, mb.rack)
	resp := &kmsg.JoinGroupResponse{ProtocolType: new(ConsumerType), Protocol: new(in.protocols[0].name), MemberID: id}
	if replacesConsumer && s.downgradeFor(mb, p, s.ownedPartitions(&meta)) {
		resp.Protocol = new(g.protocol)
	} else {
		s.setProfile(mb, p)
		s.refreshTopics()
		s.assignIfDue()
		s.reconcile(mb, mb.epoch, s.ownedPartitions(&meta))
		s.awaitSync(mb)
		if s.holdJoin(mb, r.call, resp) {
			return nil
		}
	}
	resp.Generation = mb.epoch
	s.answerWritten(r.call, resp)
	return nil
}

func (s *step) awaitSync(mb *consumer) {
	mb.expires, mb.syncing, mb.resend = s.after(s.sessionTimeout(mb)), true, false
	s.await(mb)
}

// identifyClassic returns the classic member that sent a request in a generation.
func (c *consumerGroup) identifyClassic(generation int32, id string, instance *string) (*consumer, *kerr.Error) {
	switch mb, err := c.identify(id, instance); {
	case err != nil:
		return nil, err
	case mb.classic == nil:
		return nil, kerr.UnknownMemberID
	case mb.epoch != generation:
		return nil, kerr.IllegalGeneration
	default:
		return mb, nil
	}
}

// syncAsClassic handles SyncGroup in a consumer group.
func (s *step) syncAsClassic(call *Call, req *kmsg.SyncGroupRequest) {
	c := s.g.consumer
	mb, err := c.identifyClassic(req.Generation, req.MemberID, req.InstanceID)
	offered := func(p grouprecord.Protocol) bool { return p.Name == text(req.Protocol) }
	switch named := req.Version >= syncProtocol; {
	case named && (req.ProtocolType == nil || req.Protocol == nil):
		err = kerr.InconsistentGroupProtocol
	case err != nil:
	case named && (*req.ProtocolType != ConsumerType || !slices.ContainsFunc(mb.classic.Protocols, offered)):
		err = kerr.InconsistentGroupProtocol
	case mb.epoch < c.targetEpoch && mb.state != grouprecord.Unrevoked:
		err = kerr.RebalanceInProgress
		s.awaitRejoin(mb)
	}
	if err != nil {
		s.answer(call, syncError(err.Code))
		return
	}
	mb.heard = s.now
	mb.expires = s.after(s.sessionTimeout(mb))
	if mb.syncing {
		mb.deadline, mb.syncing = never, false
	}
	s.answerWritten(call, &kmsg.SyncGroupResponse{ProtocolType: req.ProtocolType, Protocol: req.Protocol,
		MemberAssignment: s.encodeAssignment(c.names, mb.assigned, mb.assignmentVersion())})
}

// assignmentVersion returns the version of assignments that a member can read.
func (mb *consumer) assignmentVersion() int16 {
	if mb.classic == nil {
		return 0
	}
	return consumerproto.AssignmentVersion(mb.classic.Protocols[0].Metadata)
}

func (m *Machine) encodeAssignment(names map[uuid.UUID]string, list []grant, version int16) []byte {
	var topics []consumerproto.AssignedTopic
	for _, t := range m.namedTopics(names, list) {
		topics = append(topics, consumerproto.AssignedTopic{Topic: t.Topic, Partitions: t.Partitions})
	}
	return consumerproto.EncodeAssignment(version, topics)
}

// mustRejoin reports whether a classic member's next JoinGroup would move it on.
func (g *group) mustRejoin(mb *consumer) bool {
	c := g.consumer
	if g.mixed != nil && mb.epoch == c.targetEpoch && mb.state == grouprecord.Unreleased {
		// No timeout removes a member in the registry that keeps a partition, so do not wait for all.
		return slices.ContainsFunc(mb.target, func(p partition) bool { return g.available(mb, p) })
	}
	taken := func(p partition) bool { return c.owners[p] != nil && c.owners[p] != mb }
	return mb.epoch < c.targetEpoch || mb.state == grouprecord.Unrevoked || mb.state == grouprecord.Unreleased && !slices.ContainsFunc(mb.target, taken)
}

// heartbeatAsClassic handles Heartbeat in a consumer group.
func (m *Machine) heartbeatAsClassic(g *group, req *kmsg.HeartbeatRequest, now time.Time) error {
	mb, err := g.consumer.identifyClassic(req.Generation, req.MemberID, req.InstanceID)
	if err != nil {
		return err
	}
	mb.heard = m.instant(now)
	mb.expires = mb.heard + instant(millis(mb.classic.SessionTimeoutMs))
	if g.mustRejoin(mb) {
		return kerr.RebalanceInProgress
	}
	return nil
}

// AwaitRejoin follows a Heartbeat whose REBALANCE_IN_PROGRESS goes to the client. In a consumer
// group, that starts the member's rebalance timeout.
func (m *Machine) AwaitRejoin(req *kmsg.HeartbeatRequest, now time.Time) Output {
	s := m.begin(req.Group, now)
	if c := s.g.consumer; c != nil {
		s.awaitRejoin(c.member(req.MemberID))
	}
	return s.finish()
}

func (s *step) awaitRejoin(mb *consumer) {
	if mb.deadline == never {
		s.await(mb)
	}
	mb.syncing = false
}

// leaveAsClassic handles a member of LeaveGroup in a consumer group. Tools also remove the
// members of the new protocol that way.
func (s *step) leaveAsClassic(in kmsg.LeaveGroupRequestMember) (code int16) {
	c, event := s.g.consumer, "left"
	if in.MemberID == "" && in.InstanceID != nil && c.static[*in.InstanceID] != nil {
		in.MemberID, event = c.static[*in.InstanceID].id, "was removed"
	}
	mb, err := c.identify(in.MemberID, in.InstanceID)
	if err != nil {
		return err.Code
	}
	s.removeConsumer(mb, CauseLeft, event+clientReason(in.Reason))
	return 0
}
