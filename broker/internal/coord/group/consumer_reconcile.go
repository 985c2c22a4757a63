package group

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// reconcile moves a member towards its target. stated is the epoch that the member is known to
// have. owned is what it reports to own, or nil if it does not say.
func (s *step) reconcile(mb *consumer, stated int32, owned []partition) {
	c := s.g.consumer
	mb.noteAck(owned)
	if !mb.resubscribed && (c.reached(mb) || s.awaitsAck(mb)) {
		return
	}
	blocked := ownsAny(owned, mb.revoking)
	if blocked && !mb.resubscribed {
		return
	}
	mb.resubscribed = false
	if mb.previous != stated {
		mb.previous = stated
		s.touch(grouprecord.TypeCurrent, mb.id)
	}
	if !blocked {
		s.stopGrants(mb, mb.revoking, s.now)
		c.release(mb.revoking)
		mb.revoking = nil
	}
	var keep, revoke []grant
	for _, p := range mb.assigned {
		if c.subscribes(mb, p.partition) && (blocked || contains(mb.target, p.partition)) {
			keep = append(keep, p)
		} else {
			revoke = append(revoke, p)
		}
	}
	if len(revoke) > 0 {
		mb.assigned, mb.resend = keep, true
		mb.noteAck(owned)
	}
	switch {
	case blocked && len(revoke) == 0:
	case blocked || ownsAny(owned, revoke):
		mb.revoking = sortGrants(slices.Concat(mb.revoking, revoke))
		s.setState(mb, mb.epoch, grouprecord.Unrevoked)
		s.await(mb)
	default:
		s.stopGrants(mb, revoke, s.now)
		c.release(revoke)
		mb.deadline = never
		added, state := s.g.acquire(mb)
		s.startGrants(mb, added)
		if len(added) > 0 {
			mb.assigned, mb.resend, mb.ackDue = sortGrants(slices.Concat(keep, added)), true, s.now+instant(ackWait)
		}
		if len(added)+len(revoke) > 0 || mb.epoch != c.targetEpoch || mb.state != state {
			s.setState(mb, c.targetEpoch, state)
		}
	}
}

var errOvertaken = refusal(kerr.NotCoordinator, "the member has used a newer connection since this request")

// checkOrder refuses a request that would give partitions back, if a later one may have overtaken
// it. The member may have got them since, in the same epoch. It also notes the newest connection.
func (mb *consumer) checkOrder(call *Call, owned []partition) error {
	if !call.Connected.Before(mb.connected) {
		mb.connected = call.Connected
		return nil
	}
	for p := range mb.partitions {
		if owned != nil && !contains(owned, p.partition) {
			return errOvertaken
		}
	}
	return nil
}

// ackWait limits awaitsAck, since a client reports no partition of a topic that it cannot find.
const ackWait = 10 * time.Second

// awaitsAck reports whether a member must first report its new partitions, before it is asked for
// any. librdkafka reports only changes. If it has missed the response with these partitions, it
// would not notice that they are taken away, and never report them as given back.
func (s *step) awaitsAck(mb *consumer) bool {
	leaves := func(p grant) bool {
		return !s.g.consumer.subscribes(mb, p.partition) || !contains(mb.target, p.partition)
	}
	return mb.software == librdkafka && mb.classic == nil && s.now < mb.ackDue && len(mb.revoking) == 0 && slices.ContainsFunc(mb.assigned, leaves)
}

// noteAck ends the wait of awaitsAck if the member reports exactly what is assigned to it.
func (mb *consumer) noteAck(owned []partition) {
	if owned != nil && mb.hasExactly(owned) {
		mb.ackDue = never
	}
}

// acquire takes the free partitions of a member's target, and returns them with its next state.
func (g *group) acquire(mb *consumer) (added []grant, state grouprecord.State) {
	c := g.consumer
	for _, p := range mb.target {
		switch owner := c.owners[p]; {
		case owner == mb || !c.subscribes(mb, p):
		case g.mixed.withholds(mb, p):
			state = grouprecord.Unreleased
		case owner != nil:
			c.wanted[p], state = mb, grouprecord.Unreleased
		default:
			c.owners[p], added = mb, append(added, grant{p, c.targetEpoch})
		}
	}
	return added, state
}

// release frees partitions, and wakes the members that wait for them.
func (c *consumerGroup) release(list []grant) {
	for _, p := range list {
		delete(c.owners, p.partition)
		if next := c.wanted[p.partition]; next != nil {
			delete(c.wanted, p.partition)
			c.wake(next)
		}
	}
}

// setState completes a change of a member's current assignment.
func (s *step) setState(mb *consumer, epoch int32, state grouprecord.State) {
	s.count(mb, -1)
	mb.epoch, mb.state = epoch, state
	s.count(mb, 1)
	s.touch(grouprecord.TypeCurrent, mb.id)
	s.g.consumer.progress = s.now
}

// ownsAny reports whether a member may own one of list. Not saying what it owns is no proof.
func ownsAny(owned []partition, list []grant) bool {
	return slices.ContainsFunc(list, func(p grant) bool { return owned == nil || contains(owned, p.partition) })
}

// ownsAll reports whether a member has each partition of list, or has yet to give it back.
func (c *consumerGroup) ownsAll(mb *consumer, list []partition) bool {
	return !slices.ContainsFunc(list, func(p partition) bool { return c.owners[p] != mb })
}

// hasExactly reports whether a sorted list is what is assigned to the member.
func (mb *consumer) hasExactly(list []partition) bool {
	return slices.EqualFunc(mb.assigned, list, func(a grant, b partition) bool { return a.partition == b })
}

func contains(sorted []partition, p partition) bool {
	_, found := slices.BinarySearchFunc(sorted, p, assignor.Compare)
	return found
}

func findGrant(sorted []grant, p partition) (grant, bool) {
	i, found := slices.BinarySearchFunc(sorted, p, func(g grant, p partition) int { return assignor.Compare(g.partition, p) })
	if !found {
		return grant{}, false
	}
	return sorted[i], true
}

func sortGrants(list []grant) []grant {
	slices.SortFunc(list, func(a, b grant) int { return assignor.Compare(a.partition, b.partition) })
	return list
}

// grants returns partitions with an epoch.
func grants(list []partition, epoch int32) []grant {
	all := make([]grant, len(list))
	for i, p := range list {
		all[i] = grant{p, epoch}
	}
	return all
}

// byTopic groups a sorted list.
func byTopic(list []grant) (topics []grouprecord.Topic) {
	for i, p := range list {
		if i == 0 || p.Topic != list[i-1].Topic {
			topics = append(topics, grouprecord.Topic{ID: p.Topic})
		}
		t := &topics[len(topics)-1]
		t.Partitions, t.Epochs = append(t.Partitions, p.Number), append(t.Epochs, p.epoch)
	}
	return topics
}
