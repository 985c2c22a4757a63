package group

import (
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// In a consumer group (KIP-848) the coordinator computes a target assignment, and moves each
// member towards it. A partition goes to its next member only after the previous one has given
// it back or has been removed. The group epoch is group.generation.

type partition = assignor.Partition

// consumerGroup is the part of a group that only consumer groups have.
type consumerGroup struct {
	targeted
	members []*consumer          // sorted by id
	static  map[string]*consumer // by instance id
	votes   map[string]int       // members by the assignor that they name
	classic int                  // members of the classic protocol
	behind  int                  // members that have yet to reach the target
	holds   int                  // members with a held heartbeat

	owners map[partition]*consumer // who has a partition, or has yet to give it back
	wanted map[partition]*consumer // who waits for it
	woken  []*consumer             // members whose held heartbeat may have news

	regexVersion uint64 // of the daemon's topics that regexes were matched with
	resolving    bool

	assigning *Assignment       // that the driver is running
	problem   error             // why the last run's target was not taken
	departed  []assignor.Member // the members that have left since the last target
}

// consumer is a member of a consumer group.
type consumer struct {
	id             string
	instance, rack *string
	clientID, host string
	assignor       string // empty for any
	rebalanceMs    int32
	sub            *subscription
	classic        *grouprecord.Classic // nil unless it uses the classic protocol

	epoch    int32
	previous int32 // the epoch that it had stated when its state last changed
	state    grouprecord.State
	target   []partition // this and the next two lists are sorted; the assignor may be reading this one
	assigned []grant
	revoking []grant

	resubscribed bool // assigned may have topics that it has given up
	resend       bool // it may not know assigned

	since     int64   // when it joined, in Unix ms; 0 after a load
	heard     instant // its latest sign of life; never after a load
	expires   instant
	deadline  instant   // to give partitions back; for a classic member, to join or sync
	asked     instant   // when the deadline was set
	syncing   bool      // the deadline is that of a sync
	connected time.Time // the newest connection on which it has joined or sent ConsumerGroupHeartbeat
	pace
	contact
}

// grant is a partition with the epoch at which the member got it.
type grant struct {
	partition
	epoch int32
}

// Epochs with a special meaning.
const (
	epochJoin  = 0
	epochLeave = -1
	epochAway  = -2 // a static member has left, and will be back
	firstEpoch = 1  // of a new group
)

// Estimates of memory, as in limits.go.
const (
	consumerGroupOverhead = 2048
	consumerOverhead      = 416
	partitionOverhead     = 112 // in a target, a current assignment and the owners
	topicOverhead         = 48  // in a subscription
	nameOverhead          = 80  // of a topic that any member subscribes to
)

func (c *consumerGroup) search(id string) (int, bool) {
	return slices.BinarySearchFunc(c.members, id, func(mb *consumer, id string) int { return strings.Compare(mb.id, id) })
}

// member returns the member with that id, or nil.
func (c *consumerGroup) member(id string) *consumer {
	if i, found := c.search(id); found {
		return c.members[i]
	}
	return nil
}

// identify returns the member that sent a request.
func (c *consumerGroup) identify(id string, instance *string) (*consumer, *kerr.Error) {
	mb := c.member(id)
	if instance != nil {
		mb = c.static[*instance]
	}
	switch {
	case mb == nil:
		return nil, kerr.UnknownMemberID
	case mb.id != id:
		return nil, kerr.FencedInstanceID
	}
	return mb, nil
}

// reached reports whether a member has its target.
func (c *consumerGroup) reached(mb *consumer) bool {
	return mb.state == grouprecord.Stable && mb.epoch == c.targetEpoch
}

func (g *group) consumerState() State {
	switch c := g.consumer; {
	case len(c.members) == 0:
		return Empty
	case g.generation > c.targetEpoch:
		return Assigning
	case c.behind > 0:
		return Reconciling
	}
	return Stable
}

// preferredAssignor returns the assignor that most members name. The daemon's order breaks a tie.
func (m *Machine) preferredAssignor(c *consumerGroup) string {
	return slices.MaxFunc(m.cfg.Consumer.Assignors, func(a, b string) int { return c.votes[a] - c.votes[b] })
}

func (mb *consumer) size() int {
	n := consumerOverhead + len(mb.id) + len(mb.clientID) + len(mb.host) + len(text(mb.instance)) + len(text(mb.rack))
	if mb.classic != nil {
		for _, p := range mb.classic.Protocols {
			n += protocolOverhead + len(p.Name) + len(p.Metadata)
		}
	}
	return n
}

func text(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

// count adds a member to the group's counters, or removes it if n is -1. Callers remove a
// member before they change it, and add it again.
func (s *step) count(mb *consumer, n int) {
	c := s.g.consumer
	s.charge(s.g, n*mb.size())
	if mb.assignor != "" {
		c.votes[mb.assignor] += n
	}
	if mb.classic != nil {
		c.classic += n
	}
	if !c.reached(mb) {
		c.behind += n
	}
}

// addConsumer adds a member with its partitions, which must be free. It has no subscription yet.
func (s *step) addConsumer(mb *consumer) {
	c := s.g.consumer
	i, _ := c.search(mb.id)
	c.members = slices.Insert(c.members, i, mb)
	if mb.instance != nil {
		c.static[*mb.instance] = mb
	}
	for p := range mb.partitions {
		c.owners[p.partition] = mb
	}
	s.count(mb, 1)
}

// dropConsumer undoes addConsumer and subscribe.
func (s *step) dropConsumer(mb *consumer) {
	c := s.g.consumer
	s.refuseHeld(mb)
	s.wakeBeat(&mb.contact)
	i, _ := c.search(mb.id)
	c.members = slices.Delete(c.members, i, i+1)
	if mb.instance != nil {
		delete(c.static, *mb.instance)
	}
	c.release(mb.assigned)
	c.release(mb.revoking)
	s.count(mb, -1)
	s.unsubscribe(mb.sub)
	s.touchMember(mb.id)
}

// partitions iterates over what a member has or has yet to give back.
func (mb *consumer) partitions(yield func(grant) bool) {
	for _, list := range [...][]grant{mb.assigned, mb.revoking} {
		for _, p := range list {
			if !yield(p) {
				return
			}
		}
	}
}

// becomeConsumerGroup gives a group without classic members the state of a consumer group.
func (s *step) becomeConsumerGroup(epoch int32) {
	g := s.g
	g.consumer = &consumerGroup{targeted: targeted{targetEpoch: epoch, progress: s.now}}
	g.exists, g.generation, g.protocol, g.phase, g.deadline = true, epoch, "", nil, never
	s.setProtocolType(g, ConsumerType)
}

// populate prepares an empty consumer group for its first member.
func (s *step) populate() {
	c := s.g.consumer
	c.static, c.votes = map[string]*consumer{}, map[string]int{}
	c.owners, c.wanted = map[partition]*consumer{}, map[partition]*consumer{}
	c.regexes = map[string]*regex{}
	s.watchTopics()
}

// depopulate undoes populate once all members are dropped.
func (s *step) depopulate() {
	c := s.g.consumer
	s.unwatchTopics()
	*c = consumerGroup{targeted: c.targeted, resolving: c.resolving}
}

// advanceConsumerGroup ends every step of a consumer group.
func (s *step) advanceConsumerGroup() {
	g, c := s.g, s.g.consumer
	// As in Kafka, the next heartbeat asks for the target. These groups cannot wait for one.
	if c.holds > 0 || g.beats > 0 || c.onlyClassic() {
		if next := s.assignIfDue(); next != never {
			s.due(next)
		}
	}
	if g.mixed != nil {
		s.answerHeldJoins(false)
	}
	s.wakeHeld()
	s.startResolution()

	was := g.state
	g.state = g.consumerState()
	if was != g.state && !(was.moving() && g.state.moving()) {
		g.since = s.time.UnixMilli()
	}
	if r := c.rebalance; r != nil && !g.state.moving() && !c.unverified && !c.unresolved() {
		r.Generation, r.Members, r.Protocol, r.Reason, r.Ended = g.generation, len(c.members), s.preferredAssignor(c), c.reason, s.time
		s.out.Rebalances, c.rebalance = append(s.out.Rebalances, *r), nil
		c.forgetNames()
	}
	s.flush()
}

func (s State) moving() bool { return s == Assigning || s == Reconciling }

// onlyClassic reports whether the members that are running all use the classic protocol.
func (c *consumerGroup) onlyClassic() bool {
	return c.classic > 0 && !slices.ContainsFunc(c.members, (*consumer).sendsHeartbeats)
}

// sendsHeartbeats reports whether ConsumerGroupHeartbeat can be expected from a member.
func (mb *consumer) sendsHeartbeats() bool { return mb.classic == nil && mb.epoch != epochAway }
