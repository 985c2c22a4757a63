package group

import (
	"maps"
	"slices"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/registry"
)

// In a consumer group a partition stops when its member reports it as given back or is removed,
// and resumes when the coordinator gives it to the next member.

// named omits the partitions of deleted topics. They have stopped with their topic, and its
// name may belong to another one by now.
func (c *consumerGroup) named(list []grant) (named []registry.TopicPartition) {
	for _, p := range list {
		if name := c.names[p.Topic]; name != "" && (c.subscribed[name] == 0 || c.topics[name].ID == p.Topic) {
			named = append(named, registry.TopicPartition{Topic: name, Number: p.Number})
		}
	}
	return named
}

// heldBy returns the sorted partitions of mb, which may be nil.
func (c *consumerGroup) heldBy(mb *consumer) []registry.TopicPartition {
	if mb == nil {
		return nil
	}
	list := c.named(slices.Collect(mb.partitions))
	slices.SortFunc(list, registry.TopicPartition.Compare)
	return list
}

// stopTopic stops the partitions of a topic that was deleted.
func (s *step) stopTopic(t assignor.Topic) {
	for n := range t.Partitions {
		if mb := s.g.consumer.owners[partition{Topic: t.ID, Number: n}]; mb != nil {
			s.stop(registry.TopicPartition{Topic: t.Name, Number: n}, mb.id, s.now)
		}
	}
}

// stopReplacedTopics follows the first subscription to some topics. It stops the partitions that members
// still have of deleted topics with those names. No subscription has noticed those deletions, and from now on
// named omits the partitions.
func (s *step) stopReplacedTopics(sub *subscription) {
	c := s.g.consumer
	if c == nil {
		return
	}
	replaced := map[uuid.UUID]bool{}
	for id, name := range c.names {
		if sub.topics[name] > 0 && c.subscribed[name] == 1 && c.topics[name].ID != id {
			replaced[id] = true
		}
	}
	if len(replaced) == 0 {
		return
	}
	for _, p := range slices.SortedFunc(maps.Keys(c.owners), assignor.Compare) {
		if replaced[p.Topic] {
			s.stop(registry.TopicPartition{Topic: c.names[p.Topic], Number: p.Number}, c.owners[p].id, s.now)
		}
	}
}

// stopMissing stops the partitions of a classic member's assignment that no longer exist.
func (s *step) stopMissing(id string, assigned consumerproto.AssignedTopic) {
	t, _ := s.env.Topic(assigned.Topic)
	for _, n := range assigned.Partitions {
		if n >= t.Partitions {
			s.stop(registry.TopicPartition{Topic: assigned.Topic, Number: n}, id, s.now)
		}
	}
}

func (s *step) stopGrants(mb *consumer, list []grant, at instant) {
	for _, p := range s.g.consumer.named(list) {
		s.stop(p, mb.id, at)
	}
}

func (s *step) startGrants(mb *consumer, list []grant) {
	for _, p := range s.g.consumer.named(list) {
		s.start(p, mb.id)
	}
}

// startUnowned starts a partition that a downgrade gives to mb, if the transfer log has not seen it
// stop. A partition that has stopped resumes when the member gets its assignment.
func (s *step) startUnowned(mb *consumer, added grant) {
	for _, p := range s.g.consumer.named([]grant{added}) {
		if _, stopped := s.transferLog().stopped[p]; !stopped {
			s.start(p, mb.id)
		}
	}
}

// restartConsumer notes that a process with that id takes the place of the static member mb.
func (s *step) restartConsumer(mb *consumer, id string) {
	c := s.g.consumer
	list := c.named(slices.Collect(mb.partitions))
	s.addRestart(Rebalance{Kind: groupkind.Consumer, Member: id, Generation: c.targetEpoch, Members: len(c.members), Protocol: s.preferredAssignor(c)},
		mb.id, mb.heard, list)
	mb.since = s.time.UnixMilli()
}
