package group

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// A group changes its type when the first consumer member joins and when the last one leaves.
// Either way, a member's new assignment includes all that it may still be reading.

// convertEmpty makes a consumer group of a new group, or of a classic one without members.
func (s *step) convertEmpty() {
	g := s.g
	for id := range g.pending {
		s.dropPending(id)
	}
	if g.exists || g.write != written || s.env.HasOffsets(g.name) {
		s.touch(classicRecord, "")
	}
	g.state = Empty
	s.becomeConsumerGroup(firstEpoch)
	s.touch(grouprecord.TypeGroup, "")
	s.touch(grouprecord.TypeTarget, "")
}

// currentProtocol returns the protocol whose subscription counts for a classic member.
func (g *group) currentProtocol(mb *member) string {
	if indexOf(mb.protocols, g.protocol) >= 0 {
		return g.protocol
	}
	return mb.protocols[0].name
}

const cooperativeSticky = "cooperative-sticky"

// checkConvertible returns an error unless a classic group with members can become a consumer group.
func (s *step) checkConvertible(toMixed bool) error {
	g := s.g
	refuse := func(format string, args ...any) error {
		return refusal(kerr.GroupIDNotFound, "the classic group has members and cannot be converted: "+format, args...)
	}
	switch policy := s.cfg.Consumer.MigrationPolicy; {
	case !policy.allows(MigrationUpgrade):
		return refuse("--group-consumer-migration-policy is %s", policy)
	case g.protocolType != ConsumerType:
		return refuse("its protocol type is %.64q", g.protocolType)
	case len(g.members) > s.cfg.Consumer.MaxSize:
		return refuse("it exceeds --group-consumer-max-size, which is %d", s.cfg.Consumer.MaxSize)
	}
	for _, mb := range g.members {
		p, _, err := classicProfile(mb, g.currentProtocol(mb))
		if !toMixed && consumerproto.IsShort(mb.metadata(g.currentProtocol(mb))) { // as in Kafka
			err = errUnreadable(mb)
		}
		if err == nil {
			err = s.checkRecord("a member's subscription", mb.size()+stringsBytes(p.names)+len(mb.assignment))
		}
		a, unreadable := consumerproto.ParseAssignment(mb.assignment)
		switch {
		case err != nil:
			return refuse("%v", err)
		case len(mb.assignment) > 0 && unreadable != nil:
			return refuse("the assignment of member %q cannot be read", mb.id)
		case len(a.UserData) > 0 && g.protocol != cooperativeSticky: // librdkafka's only remembers the owners there
			return refuse("its assignor %.64q passes user data to the members", g.protocol)
		}
	}
	return nil
}

// checkUpgrade is checkConvertible for the client that sent h.
func (s *step) checkUpgrade(h *ConsumerHeartbeat) error {
	if err := s.checkConvertible(false); err != nil {
		return err
	}
	g := s.g
	var place *member
	if h.instance != nil {
		place = g.static[*h.instance]
	}
	switch known := g.member(h.member); {
	case known != nil && h.instance != nil && place != known && (place != nil || known.instance != nil):
		return refusal(kerr.InvalidRequest, "member %q is in the group without instance id %q", h.member, *h.instance)
	case known == nil && place == nil:
		return s.checkSize(len(g.members))
	}
	return nil
}

// upgrade converts a classic group that has passed checkConvertible.
func (s *step) upgrade(joiner string) {
	g := s.g
	members, protocols, stable := slices.Clone(g.members), make([]string, len(g.members)), g.state == Stable
	for i, mb := range members {
		protocols[i] = g.currentProtocol(mb)
		s.answerJoin(mb, joinError(mb.id, kerr.RebalanceInProgress.Code))
		s.answerSync(mb, syncError(kerr.RebalanceInProgress.Code))
		s.resume(mb) // it has its assignment again in the consumer group
		s.unlink(g, mb)
	}
	g.secondRound = never
	generation := g.generation
	s.convertEmpty()
	g.leader, g.state, g.generation = nil, Stable, max(generation, firstEpoch)
	c := g.consumer
	c.targetEpoch = g.generation
	s.populate()

	owned := make([][]partition, len(members))
	for i, in := range members {
		p, meta, _ := classicProfile(in, protocols[i])
		mb := &consumer{id: in.id, instance: in.instance, rack: p.rack, clientID: p.clientID, host: p.host, rebalanceMs: p.rebalanceMs,
			classic: p.classic, epoch: generation, since: in.since, heard: in.heard, expires: s.after(millis(in.sessionMs))}
		if in.contact != nil {
			mb.contact = *in.contact
			mb.givesBack = false
		}
		if in.converted {
			mb.epoch = in.epoch
		}
		mb.previous, mb.sub = mb.epoch, s.subscribe(p.names, "")
		s.addConsumer(mb)
		s.touchMember(mb.id)
		a, _ := consumerproto.ParseAssignment(in.assignment) // it may be empty
		for _, t := range a.Topics {
			existing := s.appendPartitions(nil, t.Topic, t.Partitions)
			// A member must give up deleted partitions, or it would read them if the topic came back.
			stable = stable && len(existing) == len(t.Partitions)
			c.adopt(mb, existing)
			s.stopMissing(mb.id, t)
		}
		owned[i] = s.ownedPartitions(&meta)
	}
	// A cooperative member may still be giving up what it owned when it last joined.
	for i, mb := range c.members {
		c.adopt(mb, owned[i])
		mb.target = sortedPartitions(mb.target)
		mb.assigned = grants(mb.target, mb.epoch)
	}
	s.nameFormerTopics()
	c.unverified = true
	s.noteChange(CauseJoined, joiner, "converted the classic group")
	if !stable {
		s.raiseEpoch()
	}
}

// adopt adds the free ones of some partitions to the target of a member that has them already.
func (c *consumerGroup) adopt(mb *consumer, list []partition) {
	for _, p := range list {
		if c.owners[p] == nil {
			c.owners[p], mb.target = mb, append(mb.target, p)
		}
	}
}

// canDowngrade reports whether a consumer group is to become a classic one.
func (s *step) canDowngrade() bool {
	c := s.g.consumer
	if s.isMixed() || c.classic == 0 || c.classic < len(c.members) || c.classic > s.cfg.MaxSize || !s.cfg.Consumer.MigrationPolicy.allows(MigrationDowngrade) {
		return false
	}
	bytes := 0
	for _, mb := range c.members {
		bytes += mb.size() + stringsBytes(mb.sub.names) + recordPartitionBytes*len(mb.target)
	}
	return s.checkRecord("", bytes) == nil && c.shareProtocol()
}

// downgradeFor converts the group if the static member mb, which has joined with the classic
// protocol and profile p, was its last consumer member. It reports whether it did.
func (s *step) downgradeFor(mb *consumer, p profile, owned []partition) bool {
	g, c := s.g, s.g.consumer
	s.count(mb, -1)
	mb.classic, mb.clientID, mb.host, mb.rebalanceMs = p.classic, p.clientID, p.host, p.rebalanceMs
	s.count(mb, 1)
	s.touch(grouprecord.TypeMember, mb.id)
	if !s.canDowngrade() {
		return false
	}
	same := mb.sub.matches(p) && g.generation == c.targetEpoch
	if same {
		s.reconcile(mb, mb.epoch, owned)
	}
	busy := slices.ContainsFunc(c.members, func(o *consumer) bool { return o.deadline != never })
	s.noteChange(CauseRejoined, mb.id, onHost(eventRestarted, mb.host))
	s.downgrade(!same || busy || c.behind > 0)
	return true
}

// downgrade converts a consumer group that has passed canDowngrade. Without rebalance, all
// members must have reached the current target.
func (s *step) downgrade(rebalance bool) {
	g, c := s.g, s.g.consumer
	for _, in := range c.members {
		has := slices.Collect(in.partitions)
		for _, p := range in.target {
			if c.owners[p] == nil {
				c.owners[p], has = in, append(has, grant{partition: p})
				s.startUnowned(in, grant{partition: p})
			}
		}
		mb := &member{id: in.id, instance: in.instance, clientID: in.clientID, host: in.host, sessionMs: in.classic.SessionTimeoutMs,
			rebalanceMs: in.rebalanceMs, assignment: s.encodeAssignment(c.names, sortGrants(has), in.assignmentVersion()), converted: rebalance && in.epoch > epochJoin, epoch: in.epoch}
		s.wakeBeat(&in.contact)
		mb.since, mb.heard, mb.contact = in.since, in.heard, new(in.contact)
		for _, p := range in.classic.Protocols {
			mb.protocols = append(mb.protocols, protocol{p.Name, p.Metadata})
		}
		s.link(g, mb)
		s.startSession(mb)
	}
	changes := c.changes
	for len(c.members) > 0 {
		s.dropConsumer(c.members[len(c.members)-1])
	}
	s.depopulate()
	s.dropConsumerGroup()
	g.leader, g.assigned = g.members[0], true
	g.protocol = g.vote()
	s.enter(Stable)
	if rebalance {
		s.rebalance(changes.report.Cause, nil, changes.reason()+"; the consumer group became a classic group")
		g.phase.report.Member = changes.report.Member
	}
	s.save()
}

// dropConsumerGroup ends the state of a consumer group without members. The next save deletes
// its records.
func (s *step) dropConsumerGroup() {
	s.g.consumer = nil
	s.touch(grouprecord.TypeGroup, "")
	s.touch(grouprecord.TypeTarget, "")
}
