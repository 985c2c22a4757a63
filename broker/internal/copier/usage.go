package copier

import (
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
)

// This file tracks how a group is used: which topics its members read, and for how long it has neither members nor commits.

// restSteps is the precision of Copies.RestingSince, the time at which a group was last used. With a finer precision, the
// commits of a client that is not a member would make the copier write that time to etcd at every comparison with Kafka.
const restSteps = time.Minute

// storedTime returns the time at which the group's offset keys were read, in the form in which the copier
// stores times: UTC, in whole milliseconds.
func (f facts) storedTime() time.Time { return f.now.UTC().Truncate(time.Millisecond) }

// topics returns the topics of the group's partitions in f.rows, sorted.
func (f facts) topics() []string {
	var topics []string
	for _, r := range f.rows {
		topics = append(topics, r.Topic)
	}
	return slices.Compact(topics)
}

// knowsTopics reports whether the group has members, at Muster or at Kafka, and the subscriptions of all these members are known.
func (f facts) knowsTopics() bool {
	runsAtKafka := f.takenOver()
	unknownAtMuster := f.members && f.subscribes == nil
	unknownAtKafka := runsAtKafka && f.Topics == nil
	hasMembers := f.members || runsAtKafka
	return hasMembers && !unknownAtMuster && !unknownAtKafka
}

// reads reports whether a member at Muster or at Kafka subscribes to a topic. Call it only if knowsTopics is true.
func (f facts) reads(topic string) bool {
	return (f.members && f.subscribes(topic)) || (f.Taken && slices.Contains(f.Topics, topic))
}

// nextReading returns the updated record of which topics the group reads, and which it has stopped
// reading. moved means that the group has just moved between Muster and Kafka.
func (f facts) nextReading(moved bool) cutover.Reading {
	r := f.before.Reading
	if moved || f.before.Withdrawn || !(f.members || f.takenOver()) {
		r.Since = time.Time{}
	}
	if f.knowsTopics() {
		// Note whether members subscribe to a deleted topic too, because deletedTopics forgets the topic otherwise.
		wanted := slices.DeleteFunc(slices.Clone(f.deleted), func(topic string) bool { return !f.reads(topic) && !r.InRun(topic) })
		if f.takenOver() { // the rows lack some of these topics until the move to Kafka is stored, and the members may stop before then
			wanted = append(wanted, f.topicsWithOffsetsInKafka()...)
		}
		return r.With(f.storedTime(), slices.Concat(f.topics(), wanted, f.namedWithoutOffsets()), f.reads)
	}
	// No subscriptions are known, so go by the commits: a new commit in a topic shows that the group reads that topic again.
	for _, row := range f.rows {
		last, seen := f.lastSeen(row)
		committed := f.keyWritten(row) || (seen && row.inKafka != nil && !row.lasts() && row.there() != last.there)
		if i := slices.Index(r.Former, row.Topic); committed && i >= 0 {
			r.Former = slices.Delete(slices.Clone(r.Former), i, i+1)
		}
	}
	// The subscriptions of some members may be known.
	r.Former = slices.DeleteFunc(slices.Clone(r.Former), func(topic string) bool { return slices.Contains(f.named, topic) })
	if len(r.Former) == 0 {
		r.Former = nil
	}
	return r
}

// keyWritten reports whether a partition's offset key was written after the copier last stored its state for the group.
func (f facts) keyWritten(r row) bool { return r.key.ModRevision > f.before.Seen }

// noteRest updates in c since when the group has been unused, and the longest period for which it has been unused.
func (f facts) noteRest(c *cutover.Copies) {
	since := f.before.RestingSince
	inUse := f.members || f.Held || f.Taken
	committed := slices.ContainsFunc(f.rows, func(r row) bool {
		last, seen := f.lastSeen(r)
		// Only Muster writes an offset that does not expire, and Kafka goes by its clients when it counts the retention.
		byClient := seen && r.inKafka != nil && !r.lasts() && r.there() != last.there
		return f.keyWritten(r) || byClient
	})
	ended := !since.IsZero() && (inUse || (committed && f.now.Sub(since) >= restSteps))
	if ended && f.now.Sub(since) >= 2*restSteps {
		c.LongestRestMs = max(c.LongestRestMs, f.now.Sub(since).Milliseconds())
	}
	switch {
	case inUse:
		c.RestingSince = time.Time{}
	case ended, since.IsZero():
		c.RestingSince = f.storedTime()
	}
}
