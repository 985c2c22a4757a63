package group

import "slices"

// In a consumer group a partition stops when its member reports it as given back or is removed,
// and resumes when the coordinator gives it to the next member.

func (c *consumerGroup) named(p grant) topicPartition {
	return topicPartition{c.names[p.Topic], p.Number}
}

func (s *step) stopGrants(mb *consumer, list []grant, at instant) {
	for _, p := range list {
		s.stop(s.g.consumer.named(p), mb.id, at)
	}
}

func (s *step) startGrants(mb *consumer, list []grant) {
	for _, p := range list {
		s.start(s.g.consumer.named(p), mb.id)
	}
}

// restartConsumer notes that a process with that id takes the place of the static member mb.
func (s *step) restartConsumer(mb *consumer, id string) {
	c := s.g.consumer
	var list []topicPartition
	for p := range mb.partitions {
		list = append(list, c.named(p))
	}
	slices.SortFunc(list, topicPartition.compare)
	s.addRestart(Rebalance{Consumer: true, Member: id, Generation: c.targetEpoch, Members: len(c.members), Protocol: s.preferredAssignor(c)},
		mb.id, mb.heard, list)
	mb.since = s.time.UnixMilli()
}
