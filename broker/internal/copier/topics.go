package copier

import (
	"context"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// Muster and Kafka both delete a group's offsets together with their topic. If the topic is then created again, nothing
// would show that the group lacks offsets for the new records. So the copier remembers the topics of each group.

// filteredTopics returns the topics that the filters of a group select now. The group reads these topics at its next start, even without offsets.
func (c *Copier) filteredTopics(f *facts) (topics []string) {
	if len(f.filters) == 0 {
		return nil
	}
	selects := keys.Subscription{Filters: f.filters}.Matcher()
	for topic := range c.opts.Kafka.Routes().Topics {
		if !registry.InternalTopic(topic) && selects(topic) {
			topics = append(topics, topic)
		}
	}
	return topics
}

// readKafkaMembersTopics adds to f.named the topics of the Kafka clients that are members at Muster. Only their
// coordinator knows these topics. If it does not answer, the next comparison with Kafka asks again.
func (t *term) readKafkaMembersTopics(ctx context.Context, list []*facts) {
	var names []string
	for _, f := range list {
		if f.kafkaGroup {
			names = append(names, f.name)
		}
	}
	if len(names) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, consumerLimit)
	defer cancel()
	described := t.tool.DescribeClassic(ctx, names...)
	for _, f := range list {
		g := described[f.name]
		f.membersLeft = f.kafkaGroup && g.Err == nil && len(g.Members)+g.Joining == 0
		if !g.Share { // a share group commits no offsets
			for _, m := range g.Members {
				f.named = append(f.named, m.Topics...)
			}
		}
	}
}

// namedNow returns the topics to which the group's members subscribe by name, at Muster or at Kafka.
func (f facts) namedNow() []string {
	if f.takenOver() {
		return slices.Concat(f.named, f.Topics)
	}
	return f.named
}

// namedWithoutOffsets returns the topics that the group's present or earlier members have named, and of which no offset reminds
// the copier, sorted. Many clients commit nothing in an empty topic, and then skip the records that arrive there while they rest.
//
// A topic gets its rows only at the comparison after the one that has stored its name. So the records
// that a topic had before the group first subscribed to it do not make that start a failing move.
func (f facts) namedWithoutOffsets() []string {
	topics := f.namedNow()
	groupDeleted := f.before.Keys > 0 && len(f.keys) == 0 && len(f.deleted) == 0
	if !groupDeleted {
		topics = slices.Concat(topics, f.before.Named)
	}
	hasOffsets := map[string]bool{}
	// Consumers with offsets.storage=kafka need no offset keys, and so no nodes after a return to the old ZooKeeper.
	commitsToKafka := f.Held && f.inRegistry() && !f.kafkaGroup
	for _, r := range f.rows {
		hasOffsets[r.Topic] = hasOffsets[r.Topic] || r.key.ModRevision != 0 || (commitsToKafka && r.inKafka != nil)
	}
	for _, topic := range f.atKafka {
		hasOffsets[topic] = true
	}
	return slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(topics))), func(topic string) bool {
		return hasOffsets[topic] || registry.InternalTopic(topic) || registry.ValidateTopicName(topic) != nil
	})
}

// topicsWithOffsetsInKafka returns the topics of the group's offsets in Kafka, sorted.
func (f facts) topicsWithOffsetsInKafka() (topics []string) {
	for _, o := range f.Offsets {
		topics = append(topics, o.Topic)
	}
	slices.Sort(topics)
	return slices.Compact(topics)
}

// topicsAtKafka returns the value of f.atKafka. Until a group has run at Kafka, Kafka's
// offsets in further topics may belong to another application that uses the same name.
func (f facts) topicsAtKafka() []string {
	if !f.before.AtKafka && !hasBeenAtKafka(f.before) {
		return nil
	}
	return f.topicsWithOffsetsInKafka()
}

// hasNewID reports whether a topic has been created again since the copier noted its id.
func (f facts) hasNewID(topic string) bool {
	id := f.before.Topics[topic].ID
	return id != "" && id != f.idOf(topic)
}

// hasOffsetsOf reports whether the registry or Kafka has an offset of the group in a topic.
func (f facts) hasOffsetsOf(topic string) bool {
	for _, o := range f.Offsets {
		if o.Topic == topic {
			return true
		}
	}
	return slices.ContainsFunc(f.rows, func(r row) bool { return r.Topic == topic && r.key.ModRevision != 0 })
}

// topicsThatLostOffsets returns the topics in which the group had offsets at the previous comparison with Kafka, and has none now.
func (f facts) topicsThatLostOffsets() (topics []string) {
	for topic, known := range f.before.Topics {
		if f.Err == nil && !known.Deleted && !known.NoOffsets && !f.hasOffsetsOf(topic) {
			topics = append(topics, topic)
		}
	}
	return topics
}

// deletedTopics returns the value of f.deleted. It tells a deleted topic from offsets that an operator has deleted by the topic's id.
// That fails for a topic without offset keys: Kafka may delete its offsets before its metadata shows the deletion, and it also lets them
// expire. So such a topic counts as deleted whenever its offsets vanish, unless an operator has just deleted the whole group.
//
// deletedTopics leaves out a topic that does not exist now if the copier may forget the topic. That is so if the group has finished a run
// without the topic, or if one of the group's filters will select the topic anyway when the topic is created again.
func (f facts) deletedTopics() (topics []string) {
	reading := f.before.Reading
	runEnds := !reading.Since.IsZero() && !f.members && !f.Taken
	groupDeleted := f.before.Keys > 0 && len(f.keys) == 0
	for topic, known := range f.before.Topics {
		wasOnlyInKafka := known.NoKeys && !known.NoOffsets && !groupDeleted
		wasDeleted := known.Deleted || known.ID != f.idOf(topic) || wasOnlyInKafka
		givenUp := runEnds && f.idOf(topic) == "" && !reading.InRun(topic)
		if f.Err == nil && wasDeleted && !givenUp && !f.hasOffsetsOf(topic) {
			topics = append(topics, topic)
		}
	}
	if len(topics) == 0 {
		return nil
	}
	selects := keys.Subscription{Filters: f.filters}.Matcher()
	return slices.DeleteFunc(topics, func(topic string) bool { return f.idOf(topic) == "" && selects(topic) })
}

// readTopicIDs sets idOf for each group. If a group has lost its offsets in a topic, readTopicIDs first asks Kafka
// about that topic, because this daemon's metadata may not show the topic's deletion yet. If Kafka fails, the group gets the error.
func (t *term) readTopicIDs(ctx context.Context, list []*facts) {
	var topics []string
	var concerned []*facts
	for _, f := range list {
		if lost := f.topicsThatLostOffsets(); len(lost) > 0 {
			topics = append(topics, lost...)
			concerned = append(concerned, f)
		}
	}
	if len(topics) > 0 {
		limited, cancel := context.WithTimeout(ctx, logsLimit)
		defer cancel()
		err := t.opts.Kafka.Refresh(limited, topics...)
		for _, f := range concerned {
			f.Err = err
		}
	}
	idOf := t.topicIDs()
	for _, f := range list {
		f.idOf = idOf
	}
}

// topicIDs returns a function for facts.idOf, which answers from this daemon's current metadata.
func (c *Copier) topicIDs() func(topic string) string {
	routes := c.opts.Kafka.Routes()
	return func(topic string) string {
		if route := routes.Topics[topic]; route != nil {
			return route.ID.String()
		}
		return ""
	}
}

// nextTopics returns the topics that the copier remembers for the group after this comparison with Kafka.
// complete is false if the group has more topics than the copier may remember.
func (f facts) nextTopics() (topics map[string]cutover.KnownTopic, complete bool) {
	topics = map[string]cutover.KnownTopic{}
	for _, r := range f.rows {
		known, seen := topics[r.Topic]
		if !seen {
			known.ID = f.before.Topics[r.Topic].ID
			known.NoOffsets = true
			known.NoKeys = true
		}
		if r.key.ModRevision != 0 || r.counterpart() == ownCopy { // the copier itself deletes a copy whose offset key is gone
			known.NoKeys = false
		}
		if r.key.ModRevision != 0 || r.inKafka != nil {
			known.NoOffsets = false
		}
		// Offset keys that nothing has written since the previous comparison may belong to a deleted topic, so the topic keeps its old id.
		if known.ID == "" || f.keyWritten(r) {
			known.ID = f.idOf(r.Topic)
		}
		known.Partitions++
		topics[r.Topic] = known
	}
	for topic, known := range topics {
		if known.NoKeys {
			known.ID = f.idOf(topic)
			topics[topic] = known
		}
	}
	// Keep a topic that has no rows while the group still has offsets in it. Such a topic is not served, or has only just been deleted.
	for topic, known := range f.before.Topics {
		if _, hasRows := topics[topic]; !hasRows && (f.unserved || f.hasOffsetsOf(topic)) {
			topics[topic] = known
		}
	}
	for _, topic := range f.deleted {
		topics[topic] = cutover.KnownTopic{ID: f.idOf(topic), Deleted: true, NoKeys: true}
	}
	complete = len(topics) <= cutover.MaxTopics
	if !complete {
		maps.DeleteFunc(topics, func(_ string, known cutover.KnownTopic) bool { return known.Deleted })
	}
	if len(topics) == 0 || len(topics) > cutover.MaxTopics {
		return nil, complete
	}
	return topics, complete
}

// noteTopics updates in c the topics and filters that the copier remembers for the group, and marks a group that has too many.
// c.Reading must be up to date.
func (f facts) noteTopics(c *cutover.Copies) {
	named := slices.DeleteFunc(f.namedWithoutOffsets(), func(topic string) bool { return slices.Contains(c.Reading.Former, topic) })
	c.Named = append([]string(nil), named[:min(len(named), cutover.MaxTopics)]...) // nil if empty, as the stored state is
	topics, complete := f.nextTopics()
	c.Topics = topics
	c.Filters = f.filters[:min(len(f.filters), cutover.MaxFilters)]
	c.Subscribed = c.Subscribed || f.subscribes != nil || len(f.filters) > 0
	c.Untracked = c.Untracked || !complete || len(f.filters) > cutover.MaxFilters || len(named) > cutover.MaxTopics
}

// isNew reports whether a partition was added, or its topic created again, after the copier's previous comparison of the group with Kafka.
func (f facts) isNew(r row) bool {
	known, remembered := f.before.Topics[r.Topic]
	keptKey := r.key.ModRevision != 0 && r.key.CreateRevision <= f.before.Seen // a topic may get another id and keep its records
	return remembered && !keptKey && (int(r.Number) >= known.Partitions || known.ID != f.idOf(r.Topic))
}
