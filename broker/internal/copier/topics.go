package copier

import (
	"context"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// Muster and Kafka both delete a group's offsets together with their topic. If the topic is then created again, nothing
// would show that the group lacks offsets for the new records. So the copier remembers the topics of each group.

// maxKnownTopics is the most topics that the copier remembers for one group.
const maxKnownTopics = 2000

// maxFilters is the most white lists and black lists that the copier remembers for one group.
const maxFilters = 20

// filteredTopics returns the topics that the filters of a group select now. The group reads them at its next start, also without offsets.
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

// hasOffsetsOf reports whether the registry or Kafka has an offset of the group in a topic.
func (f facts) hasOffsetsOf(topic string) bool {
	for _, o := range f.Offsets {
		if o.Topic == topic {
			return true
		}
	}
	return slices.ContainsFunc(f.rows, func(r row) bool { return r.Topic == topic && r.key.ModRevision != 0 })
}

// findDeletedTopics fills f.deleted for each group. It tells a deleted topic from offsets that an operator has
// deleted by the topic's id, for which it asks Kafka again, because this daemon's metadata may be out of date.
func (t *term) findDeletedTopics(ctx context.Context, list []*facts) {
	var doubtful []string
	for _, f := range list {
		for topic, known := range f.before.Topics {
			if f.Err == nil && !known.Deleted && !f.hasOffsetsOf(topic) {
				doubtful = append(doubtful, topic)
			}
		}
	}
	var err error
	if len(doubtful) > 0 {
		limited, cancel := context.WithTimeout(ctx, logsLimit)
		defer cancel()
		err = t.opts.Kafka.Refresh(limited, doubtful...)
	}
	idOf := t.topicIDs()
	for _, f := range list {
		f.idOf = idOf
		for topic, known := range f.before.Topics {
			switch {
			case f.Err != nil, f.hasOffsetsOf(topic):
			case !known.Deleted && err != nil:
				f.Err = err
			case known.Deleted, known.ID != idOf(topic):
				f.deleted = append(f.deleted, topic)
			}
		}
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
func (f facts) nextTopics() map[string]cutover.KnownTopic {
	topics := map[string]cutover.KnownTopic{}
	for _, r := range f.rows {
		known, seen := topics[r.Topic]
		if !seen {
			known.ID = f.before.Topics[r.Topic].ID
		}
		// Offsets that nothing has written since may still be those of a deleted topic, so they keep its id.
		if known.ID == "" || f.keyWritten(r) {
			known.ID = f.idOf(r.Topic)
		}
		known.Partitions++
		topics[r.Topic] = known
	}
	// A deleted topic has no rows while the group still has its offsets, nor before it is created again.
	for topic, known := range f.before.Topics {
		if _, hasRows := topics[topic]; !hasRows && (f.unserved || f.hasOffsetsOf(topic)) {
			topics[topic] = known
		}
	}
	for _, topic := range f.deleted {
		topics[topic] = cutover.KnownTopic{Deleted: true}
	}
	if len(topics) > maxKnownTopics {
		maps.DeleteFunc(topics, func(_ string, known cutover.KnownTopic) bool { return known.Deleted })
	}
	if len(topics) == 0 || len(topics) > maxKnownTopics {
		return nil
	}
	return topics
}

// isNew reports whether a partition was added, or its topic created again, after the copier's previous comparison of the group with Kafka.
func (f facts) isNew(r row) bool {
	known, remembered := f.before.Topics[r.Topic]
	keptKey := r.key.ModRevision != 0 && r.key.CreateRevision <= f.before.Seen // a topic may get another id and keep its records
	return remembered && !keptKey && (int(r.Number) >= known.Partitions || known.ID != f.idOf(r.Topic))
}
