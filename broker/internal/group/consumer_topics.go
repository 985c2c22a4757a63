package group

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/assignor"
	"github.com/muster-io/muster/internal/grouprecord"
)

// subscription is shared by the members that have the same names and regular expression.
type subscription struct {
	key     string
	names   []string // sorted
	regex   string
	topics  map[string]int32 // the names and the matches, as assignor.Member wants them
	members int
}

func subscriptionKey(names []string, regex string) string {
	b := append(binary.AppendUvarint(nil, uint64(len(regex))), regex...)
	for _, name := range names {
		b = append(binary.AppendUvarint(b, uint64(len(name))), name...)
	}
	return string(b)
}

// matches reports whether p has this subscription, which may be nil.
func (sub *subscription) matches(p profile) bool {
	return sub != nil && sub.regex == p.regex && slices.Equal(sub.names, p.names)
}

func (sub *subscription) size() int { return 2*len(sub.key) + topicOverhead*(len(sub.topics)+1) }

func namesSize(names []string) (n int) {
	for _, name := range names {
		n += topicOverhead + len(name)
	}
	return n
}

func topicsSize(topics map[string]assignor.Topic) (n int) {
	for _, t := range topics {
		n += 3*topicOverhead + partitionOverhead*int(t.Partitions)
	}
	return n
}

// subscribe returns the subscription for one more member.
func (s *step) subscribe(names []string, expr string) *subscription {
	c, key := s.g.consumer, subscriptionKey(names, expr)
	sub := c.subscriptions[key]
	if sub == nil {
		sub = &subscription{key: key, names: names, regex: expr}
		c.subscriptions[key] = sub
		s.useRegex(expr, 1)
		s.addTopics(sub)
	}
	sub.members++
	return sub
}

// unsubscribe undoes subscribe. sub may be nil.
func (s *step) unsubscribe(sub *subscription) {
	if sub == nil {
		return
	}
	if sub.members--; sub.members == 0 {
		delete(s.g.consumer.subscriptions, sub.key)
		s.removeTopics(sub)
		s.useRegex(sub.regex, -1)
	}
}

// addTopics fills in the topics of a subscription, and adds them to the group's.
func (s *step) addTopics(sub *subscription) {
	c := s.g.consumer
	sub.topics = map[string]int32{}
	for _, name := range slices.Concat(sub.names, c.regexes[sub.regex].matches()) {
		sub.topics[name] = 1
	}
	for name := range sub.topics {
		c.subscribed[name]++
		c.topicsStale = c.topicsStale || c.subscribed[name] == 1
	}
	s.charge(s.g, sub.size())
}

func (s *step) removeTopics(sub *subscription) {
	c := s.g.consumer
	for name := range sub.topics {
		if c.subscribed[name]--; c.subscribed[name] == 0 {
			delete(c.subscribed, name)
			c.topicsStale = true
		}
	}
	s.charge(s.g, -sub.size())
}

// needsTarget reports whether a member's change from one subscription to another calls for a
// new target now. from is nil for a new member. A new regular expression must be resolved first.
func (c *consumerGroup) needsTarget(from, to *subscription) bool {
	if from == nil {
		from = &subscription{}
	}
	rx := c.regexes[to.regex]
	if from.regex != to.regex && rx != nil && !rx.resolved {
		rx.replaces = rx.replaces || from.regex != ""
		return !slices.Equal(from.names, to.names)
	}
	return from.regex != to.regex || !slices.Equal(from.names, to.names)
}

// subscribes reports whether p is a partition of a topic that exists and that mb subscribes to.
func (c *consumerGroup) subscribes(mb *consumer, p partition) bool {
	name := c.names[p.Topic]
	return mb.sub.topics[name] > 0 && c.topics[name].ID == p.Topic
}

// refreshTopics looks the subscribed topics up, if they or the daemon's topics have changed, and
// bumps the group epoch if they differ.
func (s *step) refreshTopics() {
	c, version := s.g.consumer, s.env.TopicsVersion()
	if version == c.topicsVersion && !(c.topicsStale && s.bumped) {
		return
	}
	old := c.topics
	s.lookUpTopics(version)
	hash := hashTopics(c.topics)
	if hash == c.hash {
		return
	}
	c.hash = hash
	s.touch(grouprecord.TypeGroup, "")
	if events := s.describeTopics(old); len(events) > 0 || !s.bumped {
		for _, event := range events {
			s.noteChange(CauseTopics, "", event)
		}
		if len(events) == 0 {
			s.noteChange(CauseTopics, "", "the subscribed topics changed")
		}
		s.raiseEpoch()
	}
}

func (s *step) lookUpTopics(version uint64) {
	c := s.g.consumer
	s.charge(s.g, -topicsSize(c.topics))
	c.topics, c.topicsVersion, c.topicsStale = map[string]assignor.Topic{}, version, false
	for name := range c.subscribed {
		if t, exists := s.env.Topic(name); exists {
			c.topics[name], c.names[t.ID] = t, name
		}
	}
	s.charge(s.g, topicsSize(c.topics))
}

// describeTopics says how the subscribed topics differ from old. It omits those that came with
// a request of this step.
func (s *step) describeTopics(old map[string]assignor.Topic) (events []string) {
	c := s.g.consumer
	for name := range c.subscribed {
		was, existed := old[name]
		switch now, exists := c.topics[name]; {
		case was == now, !existed && s.bumped:
		case !existed:
			events = append(events, "topic "+name+" was created")
		case !exists:
			events = append(events, "topic "+name+" was deleted")
		case was.ID != now.ID:
			events = append(events, "topic "+name+" was created anew")
		default:
			events = append(events, fmt.Sprintf("topic %s grew from %d to %d partitions", name, was.Partitions, now.Partitions))
		}
	}
	slices.Sort(events)
	return events
}

// hashTopics returns a hash that does not depend on the order, and 0 for no topics.
func hashTopics(topics map[string]assignor.Topic) (sum int64) {
	h := fnv.New64a()
	for _, t := range topics {
		h.Reset()
		h.Write(binary.BigEndian.AppendUint32(nil, uint32(t.Partitions)))
		h.Write(t.ID[:])
		sum += int64(h.Sum64())
	}
	return sum
}

// nameFormerTopics finds the names of topics that members have without subscribing to them.
func (s *step) nameFormerTopics() {
	c := s.g.consumer
	name := func(p partition) {
		if _, known := c.names[p.Topic]; !known {
			c.names[p.Topic] = s.env.TopicName(p.Topic)
		}
	}
	for p := range c.owners {
		name(p)
	}
	for _, mb := range c.members {
		for _, p := range mb.target {
			name(p)
		}
	}
}

// forgetNames drops the names of topics that no member can have any more.
func (c *consumerGroup) forgetNames() {
	maps.DeleteFunc(c.names, func(id uuid.UUID, name string) bool { return c.topics[name].ID != id })
}

// Outdated iterates over the groups that a change of the daemon's topics may concern.
func (m *Machine) Outdated() iter.Seq[string] {
	return func(yield func(string) bool) {
		for g := range m.populated {
			if m.outdated(g.consumer) && !yield(g.name) {
				return
			}
		}
	}
}

func (m *Machine) outdated(c *consumerGroup) bool {
	if len(c.regexes) > 0 {
		return true
	}
	for name := range c.subscribed {
		if now, _ := m.env.Topic(name); now != c.topics[name] {
			return true
		}
	}
	return false
}

// TopicsChanged tells a group that is Outdated to look at the topics.
func (m *Machine) TopicsChanged(name string, now time.Time) Output {
	s := m.begin(name, now)
	if s.g == nil || s.g.consumer == nil || s.g.state == Empty {
		return s.finish()
	}
	// At Kafka's pace, the next heartbeat raises the epoch, so that epochs are Kafka's too.
	if cfg := &m.cfg.Consumer; cfg.RebalanceHeartbeatInterval > 0 || cfg.HeartbeatHold > 0 || s.g.consumer.onlyClassic() {
		s.refreshTopics()
	}
	return s.finish()
}
