package offsets

import (
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/registry"
)

// Without a configured retention, no offset expires. Otherwise an offset expires after its
// retention: the one that its commit asked for, or else the configured one. The retention
//
//   - does not run while the group has members that subscribe to the topic;
//   - runs from the commit's timestamp if the group has members but none subscribes to the
//     topic, or if it never had members;
//   - otherwise runs from when the last member left, or from the commit's timestamp if that
//     is later.
//
// Kafka's group metadata record in the log says whether a group has members, or since when it
// has had none. A member's first commit writes "has members", as does the first fetch or
// [Table.Sweep] that finds a member. The first sweep that finds none writes the current time,
// which is never before the last member left. A reloaded table therefore never starts a
// retention too early.

// Facts holds what [Table.Sweep] needs to know about the groups and topics that
// [Table.Contents] has listed.
type Facts struct {
	// Retention is the configured retention. With zero, nothing expires, even if its commit has asked for that.
	Retention time.Duration

	// Members describes a group's current members.
	Members func(group string) Members

	// Former, if not nil, reports whether a topic has been deleted. Its offsets are then
	// deleted even in groups with members. Call Contents before reading the registry, and
	// return false for any topic that Contents did not list: it may have been created after the
	// read.
	Former func(topic string, id uuid.UUID) bool
}

// TopicID identifies a topic by name and id. Names can be reused, but ids cannot.
type TopicID struct {
	Topic string
	ID    uuid.UUID
}

// Contents lists the groups for which the table has offsets or remembers an owner's [Fence],
// and the topics with a known id that have offsets. The [Facts] passed to [Table.Sweep] must
// cover these.
func (t *Table) Contents() (groups []string, topics map[TopicID]bool) {
	groups, topics = make([]string, 0, len(t.groups)), map[TopicID]bool{}
	for name, g := range t.groups {
		groups = append(groups, name)
		for _, o := range g.topics {
			last := uint32(0)
			for i := range o.entries {
				// Nearly all entries of a topic have the same topic id, so skip repeats.
				if id := o.entries[i].id; id != last && id != gone {
					topics[TopicID{o.topic.name, t.topicID(id)}] = true
					last = id
				}
			}
		}
	}
	for name := range t.floors {
		if t.groups[name] == nil {
			groups = append(groups, name)
		}
	}
	for name := range t.former {
		if t.groups[name] == nil && t.floors[name] == nil {
			groups = append(groups, name)
		}
	}
	return groups, topics
}

// Members describes the members of a group.
type Members struct {
	Known bool // if false, none of the group's offsets expires in this sweep
	Some  bool // it has members

	// Subscribed reports whether any member subscribes to the topic. If it is nil, none of
	// the offsets of a group with members expires.
	Subscribed func(topic string) bool
}

// Sweep returns tombstones for the expired offsets, and group records for the groups that have
// gained or lost all members. It also considers records that are not yet below the high
// watermark, so it never deletes an offset that has just been committed. If more is set, apply
// the records and call again.
func (t *Table) Sweep(now time.Time, facts Facts) (records []Record, more bool) {
	s := sweep{table: t, facts: facts, now: now.UnixMilli()}
	for group := range t.former {
		if t.floors[group] == nil {
			s.floors(group)
		}
	}
	for group := range t.floors {
		s.floors(group)
	}
	for _, g := range t.groups {
		if s.group(g) {
			return s.records, true
		}
	}
	return s.records, false
}

// Expired returns the offsets that a [Table.Sweep] with the same arguments would find expired, by group.
func (t *Table) Expired(now time.Time, facts Facts) map[string][]Committed {
	s := sweep{table: t, facts: facts, now: now.UnixMilli()}
	expired := map[string][]Committed{}
	for _, g := range t.groups {
		m := facts.Members(g.name)
		for _, o := range g.topics {
			if !s.ages(m, o) {
				continue
			}
			for i := range o.entries {
				if e := &o.entries[i]; e.id != gone && s.expired(o, e, s.membersOf(g, m)) {
					expired[g.name] = append(expired[g.name], Committed{Topic: o.topic.name, Partition: e.partition, Value: t.value(*e, nil)})
				}
			}
		}
	}
	return expired
}

// IsIdle reports whether a group has offsets, and a sweep has found it without members since a member last used the table.
// That includes a group that has never had members.
func (t *Table) IsIdle(group string) bool {
	g := t.groups[group]
	return g != nil && g.count > 0 && g.members != hasMembers && !t.HasFloors(group)
}

// Seen returns a record to append when the caller finds that a group has members, so that a
// reloaded table does not expire the group's offsets too early. It returns nil if the log
// already says that the group has members, or if the group has no offsets.
func (t *Table) Seen(group string) []Record {
	g := t.groups[group]
	if g == nil || g.count == 0 || g.members == hasMembers {
		return nil
	}
	return []Record{groupRecord(group, hasMembers)}
}

type sweep struct {
	table   *Table
	facts   Facts
	now     int64
	records []Record
}

// floors forgets the highest fences seen for those of the group's partitions that can have no
// owner, because the group has no members or none subscribes to the topic.
func (s *sweep) floors(group string) {
	m := s.facts.Members(group)
	switch {
	case !m.Known:
	case !m.Some:
		s.table.sweepFloors(group, func(registry.TopicPartition) bool { return true })
	case m.Subscribed != nil:
		s.table.sweepFloors(group, func(p registry.TopicPartition) bool { return !m.Subscribed(p.Topic) })
	}
}

// group adds to s.records the tombstones for g's expired offsets, and a group record if g has
// gained or lost all members. It returns true if it stopped early at MaxTombstones.
func (s *sweep) group(g *group) (full bool) {
	d := deletion{group: g}
	m := s.facts.Members(g.name)
	if g.count == 0 {
		// The group has no offsets. Delete its metadata record once it has no members either.
		if m.Known && !m.Some {
			s.records = append(s.records, d.end()...)
		}
		return false
	}
	members := s.membersOf(g, m)
	for _, o := range g.topics {
		ages := s.ages(m, o)
		last, former := uint32(0), false
		for i := range o.entries {
			if len(s.records)+len(d.records) >= MaxTombstones {
				s.records = append(s.records, d.records...)
				return true
			}
			e := &o.entries[i]
			if e.id != last {
				last, former = e.id, s.former(o.topic.name, e.id)
			}
			if former || ages && s.expired(o, e, members) {
				d.add(o, i)
			}
		}
	}
	if members != g.members && d.tombstones < g.count {
		d.records = append(d.records, groupRecord(g.name, members))
	}
	s.records = append(s.records, d.end()...)
	return false
}

// membersOf returns what g.members is to become.
func (s *sweep) membersOf(g *group, m Members) int64 {
	switch {
	case m.Known && m.Some:
		return hasMembers
	case m.Known && g.members == hasMembers:
		return s.now
	}
	return g.members
}

// ages reports whether the retention runs for a group's offsets in one topic.
func (s *sweep) ages(m Members, o *topicOffsets) bool {
	unread := !m.Some || m.Subscribed != nil && !m.Subscribed(o.topic.name)
	return s.facts.Retention > 0 && m.Known && unread
}

// former reports whether an entry belongs to a deleted topic.
func (s *sweep) former(topic string, id uint32) bool {
	return id != 0 && id != gone && s.facts.Former != nil && s.facts.Former(topic, s.table.topicID(id))
}

// expired reports whether an entry's retention has ended. members is the time since which the
// group has had no members, or negative.
func (s *sweep) expired(o *topicOffsets, e *entry, members int64) bool {
	committed := max(e.timestamp, 0)
	keep := s.facts.Retention.Milliseconds()
	if ext := o.extra[e.partition]; ext != nil && ext.expiry != NoExpiry {
		keep = max(ext.expiry, committed) - committed
	}
	since := max(committed, members)
	return s.now-since >= keep
}
