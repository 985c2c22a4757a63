package cutover

import (
	"maps"
	"slices"
	"time"
)

// Reading records which topics a group's members read, and which topics they have stopped reading. The
// daemon that copies offsets to Kafka keeps it up to date.
//
// A run of a group starts when its first member joins. It ends when the last member has left, or when the group
// changes sides. A topic counts as read if any member of the latest run has subscribed to it. The topics of the last
// member alone would be too few, because the members of a group may have different topics, and they stop one by one.
type Reading struct {
	Since time.Time `json:"since,omitzero"` // when the group got its first member on its current side; zero while it has no members
	// Began has, for each topic, the latest time at which the group's members started to read the topic.
	Began map[string]time.Time `json:"began,omitempty"`
	// Former lists, sorted, the topics in which the group has offsets, but to which no member subscribed when the group last had members.
	Former []string `json:"former,omitempty"`
}

// With returns a copy of r that is updated with the subscriptions of the group's current members. topics are the
// topics in which the group has offsets, and reads reports whether a member subscribes to a topic. A subscribed topic
// gets a start time in Began. A topic to which no member has subscribed since the time Since is listed in Former.
func (r Reading) With(now time.Time, topics []string, reads func(topic string) bool) Reading {
	// A topic that the group no longer reads stays in Former when its offsets are deleted. Otherwise old
	// findings about skipped records in that topic would be reported again.
	topics = slices.Compact(slices.Sorted(slices.Values(slices.Concat(topics, r.Former))))
	if len(topics) > MaxTopics { // the group then counts as reading all its topics, so no finding is hidden
		return Reading{}
	}
	next := Reading{Since: r.Since, Began: maps.Clone(r.Began)}
	maps.DeleteFunc(next.Began, func(topic string, _ time.Time) bool { _, kept := slices.BinarySearch(topics, topic); return !kept })
	if len(next.Began) == 0 {
		next.Began = nil
	}
	if next.Since.IsZero() {
		next.Since = now
	}
	for _, topic := range topics {
		switch {
		case !next.Began[topic].Before(next.Since):
		case !reads(topic):
			next.Former = append(next.Former, topic)
		case next.Began == nil:
			next.Began = map[string]time.Time{topic: now}
		default:
			next.Began[topic] = now
		}
	}
	return next
}

// InRun reports whether the group has members, and a member of the current run has subscribed to the topic.
func (r Reading) InRun(topic string) bool {
	return !r.Since.IsZero() && !r.Began[topic].Before(r.Since)
}

// IsFormer reports whether a group no longer reads a topic. That is so if none of the group's latest members subscribed to the topic. It
// is also so if the operator has declared it with "muster cutover accept --former-topic", and no member has begun to read the topic since.
func (e Estate) IsFormer(group, topic string) bool {
	r := e.Copies[group].Reading
	declared := func(a Acceptance) bool {
		readSince := !r.Began[topic].IsZero() && !r.Began[topic].Equal(a.LastRead[topic])
		return a.Finding == FormerTopic && slices.Contains(a.Items, topic) && !readSince
	}
	return slices.Contains(r.Former, topic) || slices.ContainsFunc(e.Accepted[group], declared)
}

// OfReadTopics filters found, the partitions in which a group may skip records, as found at the time at. It removes
// the topics that the group no longer reads, unless members began to read the topic at or after that time. Such
// members have really skipped the records, even if the group gave up the topic later. The zero time stands for now.
func (e Estate) OfReadTopics(group string, found Findings, at time.Time) Findings {
	began := e.Copies[group].Reading.Began
	return found.Without(func(r Range) bool {
		return e.IsFormer(group, r.Topic) && (at.IsZero() || began[r.Topic].Before(at))
	})
}
