package offsets

import (
	"slices"

	"github.com/google/uuid"
)

// Committed is a group's [Value] for one partition.
type Committed struct {
	Topic     string
	Partition int32
	Value
}

// For reports whether the value belongs to the topic with the given id, and not to another
// topic of the same name. An unknown id on either side matches.
func (v Value) For(id uuid.UUID) bool {
	return id == (uuid.UUID{}) || v.TopicID == (uuid.UUID{}) || v.TopicID == id
}

// Fetch returns the group's committed value for a partition. It reports false if there is
// none, or if the value belongs to a topic with another id. A zero id matches any topic.
func (t *Table) Fetch(group, topic string, id uuid.UUID, partition int32) (Value, bool) {
	g := t.groups[group]
	if g == nil {
		return Value{}, false
	}
	i, found := slices.BinarySearchFunc(g.topics, topic, byName)
	if !found {
		return Value{}, false
	}
	o := g.topics[i]
	i, found = o.find(partition)
	if !found {
		return Value{}, false
	}
	v, found := t.served(o, i)
	if !found || !v.For(id) {
		return Value{}, false
	}
	return v, true
}

// All returns the group's committed values, sorted by topic and partition.
func (t *Table) All(group string) []Committed {
	g := t.groups[group]
	if g == nil {
		return nil
	}
	list := make([]Committed, 0, g.count)
	for _, o := range g.topics {
		for i := range o.entries {
			if v, found := t.served(o, i); found {
				list = append(list, Committed{Topic: o.topic.name, Partition: o.entries[i].partition, Value: v})
			}
		}
	}
	return list
}

// Groups returns the sorted names of the groups that have committed offsets.
func (t *Table) Groups() []string {
	var list []string
	for name, g := range t.groups {
		if t.serves(g) {
			list = append(list, name)
		}
	}
	slices.Sort(list)
	return list
}

func (t *Table) serves(g *group) bool {
	for _, o := range g.topics {
		for i := range o.entries {
			if e, _ := t.servedEntry(o, i); e.id != gone {
				return true
			}
		}
	}
	return false
}

// Stats counts a table's contents and the records that it has skipped.
type Stats struct {
	Groups  int
	Offsets int
	Skipped int64 // records of other kinds, or of versions that are not known
	Bad     int64 // records that cannot be read
}

// Stats returns the table's counts. They include the records that are not yet below the high
// watermark.
func (t *Table) Stats() Stats {
	return Stats{Groups: t.alive, Offsets: t.offsets, Skipped: t.skipped, Bad: t.bad}
}

// served returns the value of o.entries[i] that fetches see: the one as of the high watermark.
// It reports false if there was no offset then.
func (t *Table) served(o *topicOffsets, i int) (Value, bool) {
	e, ext := t.servedEntry(o, i)
	if e.id == gone {
		return Value{}, false
	}
	return t.value(e, ext), true
}

// servedEntry returns o.entries[i] as of the high watermark, by undoing the changes of later
// records.
func (t *Table) servedEntry(o *topicOffsets, i int) (entry, *extra) {
	e, ext := o.entries[i], o.extra[o.entries[i].partition]
	for at := t.pendingAt(e.last); at >= 0; at = t.pendingAt(e.last) {
		e, ext = t.pending[at].before, t.pending[at].extra
	}
	return e, ext
}

func (t *Table) value(e entry, ext *extra) Value {
	v := Value{Offset: e.offset, LeaderEpoch: e.epoch, Timestamp: e.timestamp, Expiry: NoExpiry, TopicID: t.topicID(e.id)}
	if ext != nil {
		v.Metadata, v.Expiry = ext.metadata, ext.expiry
	}
	return v
}
