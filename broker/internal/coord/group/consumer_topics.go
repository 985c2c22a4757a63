package group

import (
	"encoding/binary"
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/kafka/assignor"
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

func namesSize(names []string) (n int) {
	for _, name := range names {
		n += topicOverhead + len(name)
	}
	return n
}

func topicSize(t assignor.Topic) int { return partitionOverhead * int(t.Partitions) }

// subscribe returns the subscription for one more member.
func (s *step) subscribe(names []string, expr string) *subscription {
	c, key := s.g.targeted(), subscriptionKey(names, expr)
	sub := c.subscriptions[key]
	if sub == nil {
		sub = &subscription{key: key, names: names, regex: expr}
		c.subscriptions[key] = sub
		s.useRegex(expr, 1)
		s.setTopics(sub, slices.Concat(names, c.regexes[expr].matches()))
		s.charge(s.g, 2*len(key)+topicOverhead)
	}
	sub.members++
	return sub
}

// unsubscribe undoes subscribe. sub may be nil.
func (s *step) unsubscribe(sub *subscription) {
	if sub == nil {
		return
	}
	sub.members--
	if sub.members == 0 {
		delete(s.g.targeted().subscriptions, sub.key)
		s.setTopics(sub, nil)
		s.charge(s.g, -2*len(sub.key)-topicOverhead)
		s.useRegex(sub.regex, -1)
	}
}

// setTopics replaces the topics of a subscription, and updates the group's.
func (s *step) setTopics(sub *subscription, names []string) {
	c, old := s.g.targeted(), sub.topics
	before := len(c.subscribed)
	sub.topics = make(map[string]int32, len(names))
	for _, name := range names {
		sub.topics[name] = 1
	}
	for name := range sub.topics {
		c.subscribed[name]++
		if c.subscribed[name] == 1 {
			t, _ := s.env.Topic(name)
			s.setTopic(name, t)
		}
	}
	s.stopReplacedTopics(sub)
	for name := range old {
		c.subscribed[name]--
		if c.subscribed[name] == 0 {
			delete(c.subscribed, name)
			s.setTopic(name, assignor.Topic{})
		}
	}
	s.charge(s.g, topicOverhead*(len(sub.topics)-len(old))+nameOverhead*(len(c.subscribed)-before))
}

// setTopic notes a subscribed topic, or its absence if t is zero.
func (s *step) setTopic(name string, t assignor.Topic) {
	c := s.g.targeted()
	s.charge(s.g, topicSize(t)-topicSize(c.topics[name]))
	delete(c.topics, name)
	if t != (assignor.Topic{}) {
		c.topics[name], c.names[t.ID] = t, name
	}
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
func (c *consumerGroup) subscribes(mb *consumer, p partition) bool { return c.covers(mb.sub, p) }

func (c *targeted) covers(sub *subscription, p partition) bool {
	name := c.names[p.Topic]
	return sub.topics[name] > 0 && c.topics[name].ID == p.Topic
}

// refreshTopics bumps the group epoch if a subscribed topic has changed.
func (s *step) refreshTopics() {
	c, consumers, version := s.g.targeted(), s.g.consumer, s.env.TopicsVersion()
	if version == c.topicsVersion {
		return
	}
	c.topicsVersion = version
	for _, name := range slices.Sorted(s.changedTopics(c)) {
		now, _ := s.env.Topic(name)
		s.bump(CauseTopics, "", "topic "+name+" "+describeChange(c.topics[name], now))
		if was := c.topics[name]; consumers != nil && was.ID != now.ID {
			s.stopTopic(was)
		}
		s.setTopic(name, now)
		if consumers != nil && consumers.classic > 0 && now.Partitions > 0 {
			s.followName(now)
		}
	}
}

// changedTopics iterates over the subscribed topics that differ from the daemon's.
func (m *Machine) changedTopics(c *targeted) iter.Seq[string] {
	return func(yield func(string) bool) {
		for name := range c.subscribed {
			if now, _ := m.env.Topic(name); now != c.topics[name] && !yield(name) {
				return
			}
		}
	}
}

func describeChange(was, now assignor.Topic) string {
	switch {
	case was.Partitions == 0:
		return "was created"
	case now.Partitions == 0:
		return "was deleted"
	case was.ID != now.ID:
		return "was deleted and created again"
	}
	return fmt.Sprintf("has %d partitions, had %d", now.Partitions, was.Partitions)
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
func (c *targeted) forgetNames() {
	maps.DeleteFunc(c.names, func(id uuid.UUID, name string) bool { return c.topics[name].ID != id })
}

// Outdated iterates over the groups that a change of the daemon's topics may concern.
func (m *Machine) Outdated() iter.Seq[string] {
	return func(yield func(string) bool) {
		for g := range m.populated {
			c := g.targeted()
			outdated := len(c.regexes) > 0 || len(slices.Collect(m.changedTopics(c))) > 0 || g.share != nil && m.leadersChanged(g.share)
			if outdated && !yield(g.name) {
				return
			}
		}
	}
}

// TopicsChanged tells a group that is Outdated to look at the topics.
func (m *Machine) TopicsChanged(name string, now time.Time) Output {
	s := m.begin(name, now)
	if s.g.targeted() == nil || s.g.state == Empty {
		return s.finish()
	}
	// At Kafka's pace, the next heartbeat raises the epoch, so that epochs are Kafka's too.
	switch cfg, sh := &m.cfg.Consumer, s.g.share; {
	case sh != nil:
		if cfg.RebalanceHeartbeatInterval > 0 {
			s.refreshShareTopics()
		}
	case cfg.RebalanceHeartbeatInterval > 0 || cfg.HeartbeatHold > 0 || s.g.consumer.onlyClassic():
		s.refreshTopics()
	}
	return s.finish()
}
