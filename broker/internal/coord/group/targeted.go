package group

import (
	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/kafka/assignor"
)

// targeted is what consumer groups and share groups have in common: the topics that their members
// subscribe to, and the epoch of the target that the coordinator computes from those.
type targeted struct {
	subscriptions map[string]*subscription  // by key
	subscribed    map[string]int            // subscriptions by topic name
	regexes       map[string]*regex         // none in a share group
	topics        map[string]assignor.Topic // the subscribed ones that exist
	names         map[uuid.UUID]string      // of those, and of others that members may still have
	topicsVersion uint64                    // of the daemon's topics that topics was last compared with

	targetEpoch int32
	targetTime  int64   // in Unix ms; 0 if unknown
	assignedAt  instant // when the assignor last finished; never if the next run need not wait
	unverified  bool    // the target may not fit the members, for example after a load

	changes   *joinPhase // the events since the last target
	reason    string     // for the last target
	rebalance *Rebalance // while the group is moving
	progress  instant    // of the latest change
}

// targeted returns nil for a classic group. g may be nil.
func (g *group) targeted() *targeted {
	switch {
	case g == nil:
	case g.consumer != nil:
		return &g.consumer.targeted
	case g.share != nil:
		return &g.share.targeted
	}
	return nil
}

func (g *group) kind() groupkind.Kind {
	switch {
	case g.consumer != nil:
		return groupkind.Consumer
	case g.share != nil:
		return groupkind.Share
	}
	return groupkind.Classic
}

// watchTopics prepares an empty group for its first subscription. An empty one is kept small.
func (s *step) watchTopics() {
	c := s.g.targeted()
	c.subscriptions, c.subscribed = map[string]*subscription{}, map[string]int{}
	c.topics, c.names = map[string]assignor.Topic{}, map[uuid.UUID]string{}
	s.charge(s.g, consumerGroupOverhead)
	s.populated[s.g] = struct{}{}
}

// unwatchTopics undoes watchTopics once all members are dropped.
func (s *step) unwatchTopics() {
	c := s.g.targeted()
	*c = targeted{targetEpoch: c.targetEpoch, reason: c.reason, rebalance: c.rebalance}
	s.charge(s.g, -consumerGroupOverhead)
	delete(s.populated, s.g)
}

// latestReason returns the reason for the next target, or else for the last.
func (c *targeted) latestReason() string {
	if c.changes != nil {
		return c.changes.reason()
	}
	return c.reason
}

// targetReport describes the target that is about to replace the current one.
func (s *step) targetReport(epoch int32, members int, assignor string) Rebalance {
	c := s.g.targeted()
	if c.changes == nil {
		s.noteChange(CauseCoordinator, "", "the group had changed before this daemon loaded it")
	}
	r := c.changes.report
	r.Generation, r.Previous, r.Members, r.Protocol, r.Reason, r.Ended = epoch, c.targetEpoch, members, assignor, c.changes.reason(), s.time
	return r
}

func (s *step) settings() Settings {
	if s.g != nil && s.g.share != nil {
		return s.env.ShareSettings(s.out.Group)
	}
	return s.env.Settings(s.out.Group)
}
