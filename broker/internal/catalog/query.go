package catalog

import (
	"cmp"
	"slices"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/registry"
)

// Brokers returns the live brokers, sorted by id.
func (c *Catalog) Brokers() []api.Broker {
	list := make([]api.Broker, 0, len(c.brokers))
	for _, b := range c.brokers {
		list = append(list, b.Broker)
	}
	slices.SortFunc(list, func(a, b api.Broker) int { return cmp.Compare(a.ID, b.ID) })
	return list
}

// shown returns the entry of a topic that clients see, or nil.
func (c *Catalog) shown(name string) *topicEntry {
	t := c.topics[name]
	switch {
	case t == nil || t.record == nil || t.record.NoLog:
		return nil
	case t.record.Kafka && (c.kafka == nil || t.record.Gone != "" || !c.kafka(name)):
		return nil
	case !t.record.Kafka && c.kafka != nil && name != registry.OffsetsTopic: // an older tool has written it
		return nil
	}
	return t
}

// Topic returns a topic as clients see it. Topics without a log are hidden. A partition
// without a state record has its initial state. A partition in Kafka has no leader here, because
// that depends on Kafka.
func (c *Catalog) Topic(name string) (api.Topic, bool) {
	t := c.shown(name)
	if t == nil {
		return api.Topic{}, false
	}
	topic := api.Topic{Name: name, ID: t.record.ID(), Internal: registry.IsInternal(name, t.record.ID()), OriginalPartitions: max(t.record.OriginalPartitions, 0),
		InKafka: t.record.Kafka, Partitions: make([]api.PartitionInfo, 0, len(t.record.Partitions))}
	for number, replicas := range t.record.Partitions {
		state := t.state(number)
		if state.InEtcd() { // only the leader counts, and clients expect it among the replicas
			replicas = slices.DeleteFunc([]int32{state.Leader}, func(id int32) bool { return id < 0 })
			state.ISR = replicas
		}
		topic.Partitions = append(topic.Partitions, api.PartitionInfo{Number: number, Home: t.record.Partition(name, number).Home, Leader: state.Leader,
			LeaderEpoch: state.LeaderEpoch, Replicas: replicas, ISR: state.ISR, InEtcd: state.InEtcd(),
			Closed: !state.InEtcd() && c.closed[state.Leader].has(topic.ID, number)})
	}
	slices.SortFunc(topic.Partitions, func(a, b api.PartitionInfo) int { return cmp.Compare(a.Number, b.Number) })
	return topic, true
}

// Count returns how many partitions of a topic have a replica on a broker, and the
// create revision of the topic's record.
func (c *Catalog) Count(name string, broker int32) (n int32, created int64) {
	t := c.shown(name)
	if t == nil {
		return 0, 0
	}
	for _, replicas := range t.record.Partitions {
		if slices.Contains(replicas, broker) {
			n++
		}
	}
	return n, t.created
}

// BrokerLease returns the lease of a broker's record, or 0 if it is not registered.
func (c *Catalog) BrokerLease(id int32) registry.LeaseID { return c.brokers[id].lease }

// Config returns the settings that a topic sets itself.
func (c *Catalog) Config(name string) map[string]string {
	if t := c.topics[name]; t != nil {
		return t.config
	}
	return nil
}

// MissingID reports whether a topic's record has no id, and returns the id that it had
// before, if any.
func (c *Catalog) MissingID(name string) (former string, missing bool) {
	t := c.topics[name]
	if t == nil || t.record == nil || t.unreadable || !t.missingID {
		return "", false
	}
	return t.record.TopicID, true
}

// Deleting reports whether a topic has a deletion marker.
func (c *Catalog) Deleting(name string) bool {
	_, ok := c.deletions[name]
	return ok
}

// Deleted reports whether a deletion marker names the topic id, now or during ch. A topic
// that disappears without a marker may come back, for example from a backup.
func (c *Catalog) Deleted(name string, id uuid.UUID, ch Change) bool {
	return id != uuid.Nil && (ch.deleted[id] || c.deletions[name] == id)
}

// Stray reports whether a log certainly belongs to no partition on disk. id is
// the topic id stored with the log, or uuid.Nil if a crash left the log without one.
func (c *Catalog) Stray(name string, number int32, id uuid.UUID) bool {
	t := c.topics[name]
	switch {
	case t == nil || t.record == nil:
		return t == nil || !t.unreadable
	case t.record.ID() == uuid.Nil || id == uuid.Nil:
		return false
	}
	_, ok := t.record.Partitions[number]
	return !ok || t.record.ID() != id || t.states[number].InEtcd()
}
