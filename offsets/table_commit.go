package offsets

import (
	"math"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/registry"
)

// Code is Kafka's error code for one partition of a response.
type Code int16

const (
	CodeNone             Code = 0
	CodeUnknownPartition Code = 3
	CodeMetadataTooLarge Code = 12
	CodeInvalidTopic     Code = 17
	CodeFenced           Code = 22 // a later owner was seen, or none is registered
	CodeInvalidGroup     Code = 24

	// CodeSuperseded marks a partition that appears again later in the same request. Only the
	// last occurrence counts and is answered. This code is never sent to a client.
	CodeSuperseded Code = math.MinInt16
)

// CommitRequest is a commit of one group.
type CommitRequest struct {
	Group string

	// Members is set if the committer is a registered member of the group. The table then
	// records that the group has members, which keeps its offsets from expiring. An accepted
	// Fence has the same effect, because only members own partitions.
	Members bool

	// Retention is how long to keep the offsets, in ms from their timestamps. A negative
	// value means the default.
	Retention int64

	Partitions []CommitPartition
}

// CommitPartition is a commit for one partition.
type CommitPartition struct {
	Topic       string
	TopicID     uuid.UUID // the topic's current id, or zero if unknown
	Partition   int32
	Offset      int64 // stored unchanged even if negative, as in Kafka 0.8.2.2
	LeaderEpoch int32 // -1: not known
	Metadata    string
	Timestamp   int64 // in ms since 1970; -1: now

	// Fence is the committer's fencing token and request number; the zero Fence is not
	// checked. Owner is the create revision of the partition's owner key in the registry, or 0
	// if there is none. The caller must set Owner for the partitions that [Table.Unproven]
	// lists; for the others it is ignored.
	Fence Fence
	Owner int64

	// Expects makes the commit a compare-and-swap. It is refused unless the partition's last
	// applied offset equals Expected, which may be None.
	Expects  bool
	Expected int64

	// Refused is the error with which the caller has already refused the partition, such as
	// CodeUnknownPartition.
	Refused Code
}

// Unproven returns the indexes of the partitions of req whose fencing tokens the table cannot
// verify from memory. The caller must read their owner keys from the registry, and set
// CommitPartition.Owner, before it calls [Table.Commit].
func (t *Table) Unproven(req *CommitRequest) []int {
	var list []int
	for i := range req.Partitions {
		p := &req.Partitions[i]
		if p.Fence != (Fence{}) && p.Refused == CodeNone && t.Admission(req.Group, p.Topic, p.Partition, p.Fence) == Unproven {
			list = append(list, i)
		}
	}
	return list
}

// Commit accepts or refuses each partition of req, and returns the records to append and a
// code for each partition, in order. A refused partition keeps its offset. The offsets change
// only when the caller applies the records. But Commit remembers each accepted [Fence] at
// once, and from then on refuses lower fences for that partition.
func (t *Table) Commit(req *CommitRequest, now time.Time) (records []Record, codes []Code) {
	codes = make([]Code, len(req.Partitions))
	markSuperseded(req.Partitions, codes)
	records = make([]Record, 0, len(req.Partitions)+1)
	room, members := 0, req.Members
	for i := range req.Partitions {
		// Do not allocate for refused or superseded partitions, which may be most of the
		// request.
		if p := &req.Partitions[i]; codes[i] == CodeNone && p.Refused == CodeNone && len(req.Group) <= MaxString {
			room += recordRoom + len(req.Group) + len(p.Topic) + len(p.Metadata)
		}
	}
	w := writer{b: make([]byte, 0, room)}
	for i := range req.Partitions {
		p := &req.Partitions[i]
		if codes[i] == CodeSuperseded {
			continue
		}
		codes[i] = t.decide(req, p)
		if codes[i] != CodeNone {
			continue
		}
		if p.Fence != (Fence{}) {
			members = true // the committer owns a partition, so the group has members
			t.Raise(req.Group, p.Topic, p.Partition, p.Fence)
		}
		v := Value{Offset: p.Offset, LeaderEpoch: p.LeaderEpoch, Metadata: p.Metadata, Timestamp: p.Timestamp, Expiry: NoExpiry, TopicID: p.TopicID}
		if v.Timestamp == -1 {
			v.Timestamp = now.UnixMilli()
		}
		if req.Retention >= 0 {
			v.Expiry = expiry(v.Timestamp, req.Retention)
		}
		key := w.key(Key{Group: req.Group, Topic: p.Topic, Partition: p.Partition})
		records = append(records, Record{Key: key, Value: w.value(v)})
	}
	if members && len(records) > 0 {
		if g := t.groups[req.Group]; g == nil || g.members != hasMembers {
			records = append(records, groupRecord(req.Group, hasMembers))
		}
	}
	return records, codes
}

// recordRoom estimates the size of a record without its strings.
const recordRoom = 64

// expiry returns the time at which a retention ends. The result is never negative, so it
// cannot be mistaken for NoExpiry.
func expiry(timestamp, retention int64) int64 {
	if timestamp > 0 && retention > math.MaxInt64-timestamp {
		return math.MaxInt64
	}
	return max(timestamp+retention, 0)
}

func (t *Table) decide(req *CommitRequest, p *CommitPartition) Code {
	switch {
	case p.Refused != CodeNone:
		return p.Refused
	case len(req.Group) > MaxString:
		return CodeInvalidGroup
	case len(p.Topic) > MaxString:
		return CodeInvalidTopic
	case p.Fence != (Fence{}) && !t.admits(req.Group, p.Topic, p.Partition, p.Fence, p.Owner):
		return CodeFenced
	case p.Expects && t.newest(req.Group, p.Topic, p.TopicID, p.Partition) != p.Expected:
		return CodeFenced
	case len(p.Metadata) > t.maxMetadata && unitsOf(p.Metadata) > t.maxMetadata, len(p.Metadata) > MaxString:
		return CodeMetadataTooLarge
	}
	return CodeNone
}

// Replaces returns the offset that a partition of a commit would replace, or None. It returns
// false if Commit would refuse the partition.
func (t *Table) Replaces(req *CommitRequest, p *CommitPartition) (int64, bool) {
	return t.newest(req.Group, p.Topic, p.TopicID, p.Partition), t.decide(req, p) == CodeNone
}

// MovesBack reports whether a commit has a lower offset for any partition than the one before it.
func (t *Table) MovesBack(req *CommitRequest) bool {
	for i := range req.Partitions {
		if p := &req.Partitions[i]; p.Offset < t.newest(req.Group, p.Topic, p.TopicID, p.Partition) {
			return true
		}
	}
	return false
}

// newest returns the partition's last applied offset, even if its record is not yet below the
// high watermark. It returns None if there is no offset, or if the offset belongs to another
// topic of the same name.
func (t *Table) newest(group, topic string, id uuid.UUID, partition int32) int64 {
	o, e := t.newestEntry(group, topic, partition)
	if o == nil || !(Value{TopicID: t.topicID(e.id)}).For(id) {
		return None
	}
	return e.offset
}

// newestEntry returns the group's offsets for the topic, and among them the partition's entry,
// even if its record is not yet below the high watermark. The pointer is nil if the partition
// has no offset.
func (t *Table) newestEntry(group, topic string, partition int32) (*topicOffsets, entry) {
	g := t.groups[group]
	if g == nil {
		return nil, entry{}
	}
	i, found := slices.BinarySearchFunc(g.topics, topic, byName)
	if !found {
		return nil, entry{}
	}
	o := g.topics[i]
	i, found = o.find(partition)
	if !found || o.entries[i].id == gone {
		return nil, entry{}
	}
	return o, o.entries[i]
}

// markSuperseded marks the partitions that appear again later in list.
func markSuperseded(list []CommitPartition, codes []Code) {
	rising := true
	for i := 1; i < len(list) && rising; i++ {
		a, b := &list[i-1], &list[i]
		rising = a.Topic < b.Topic || a.Topic == b.Topic && a.Partition < b.Partition
	}
	if rising || distinct(list) {
		return
	}
	seen := make(map[registry.TopicPartition]struct{}, len(list))
	for i := range slices.Backward(list) {
		p := registry.TopicPartition{Topic: list[i].Topic, Number: list[i].Partition}
		if _, again := seen[p]; again {
			codes[i] = CodeSuperseded
		}
		seen[p] = struct{}{}
	}
}

// distinct reports whether list names only one topic, and no partition twice. Most unsorted
// commits pass this check, which is cheaper than finding duplicates with a map.
func distinct(list []CommitPartition) bool {
	numbers := make([]int32, len(list))
	for i := range list {
		if list[i].Topic != list[0].Topic {
			return false
		}
		numbers[i] = list[i].Partition
	}
	slices.Sort(numbers)
	for i := range numbers[1:] {
		if numbers[i] == numbers[i+1] {
			return false
		}
	}
	return true
}

// writer appends keys and values to one buffer.
type writer struct{ b []byte }

func (w *writer) key(k Key) []byte {
	from := len(w.b)
	w.b = AppendKey(w.b, k)
	return w.b[from:len(w.b):len(w.b)]
}

func (w *writer) value(v Value) []byte {
	from := len(w.b)
	w.b = AppendValue(w.b, v)
	return w.b[from:len(w.b):len(w.b)]
}

func groupRecord(group string, members int64) Record {
	rec := Record{Key: appendGroupKey(nil, group)}
	if members != neverMembers {
		rec.Value = appendGroup(nil, members)
	}
	return rec
}

// MaxTombstones is about the most records that one call of DeleteGroup, DropTopic or Sweep
// returns, so that they fit into a batch. If more remain, apply the records and call again.
const MaxTombstones = 10000

// Delete returns tombstones for those of the partitions for which the group has an offset.
func (t *Table) Delete(group string, partitions []registry.TopicPartition) []Record {
	g := t.groups[group]
	if g == nil {
		return nil
	}
	d := deletion{group: g}
	asked := make(map[registry.TopicPartition]struct{}, len(partitions))
	for _, p := range partitions {
		if _, again := asked[p]; again {
			continue
		}
		asked[p] = struct{}{}
		if j, found := slices.BinarySearchFunc(g.topics, p.Topic, byName); found {
			if i, found := g.topics[j].find(p.Number); found {
				d.add(g.topics[j], i)
			}
		}
	}
	return d.end()
}

// Has reports whether a group has offsets after all applied records, including those that are
// not yet below the high watermark.
func (t *Table) Has(group string) bool {
	g := t.groups[group]
	return g != nil && g.count > 0
}

// DeleteGroup returns the tombstones for a group, and forgets which owners the table has seen
// for the group's partitions. If more is set, apply the records and call again.
func (t *Table) DeleteGroup(group string) (records []Record, more bool) {
	t.ForgetFloors(group)
	g := t.groups[group]
	if g == nil {
		return nil, false
	}
	d := deletion{group: g}
	for _, o := range g.topics {
		for i := range o.entries {
			if len(d.records) >= MaxTombstones {
				return d.records, true
			}
			d.add(o, i)
		}
	}
	return d.end(), false
}

// DropTopic returns the tombstones for all offsets of a deleted topic, and forgets which
// owners the table has seen for the topic's partitions. It covers the offsets with the topic's
// id or without an id, or all offsets under that name if id is zero. If more is set, apply the
// records and call again.
func (t *Table) DropTopic(topic string, id uuid.UUID) (records []Record, more bool) {
	ofTopic := func(p registry.TopicPartition) bool { return p.Topic == topic }
	for group := range t.floors {
		t.forgets += drop(t.floors, group, ofTopic)
	}
	for group := range t.former {
		drop(t.former, group, ofTopic)
	}
	if t.names[topic] == nil {
		return nil, false
	}
	for _, g := range t.groups {
		j, found := slices.BinarySearchFunc(g.topics, topic, byName)
		if !found {
			continue
		}
		d := deletion{group: g}
		for i, e := range g.topics[j].entries {
			if len(records)+len(d.records) >= MaxTombstones {
				return append(records, d.records...), true
			}
			if id == (uuid.UUID{}) || e.id == 0 || t.topicID(e.id) == id {
				d.add(g.topics[j], i)
			}
		}
		records = append(records, d.end()...)
	}
	return records, false
}

// deletion collects the tombstones of one group.
type deletion struct {
	group      *group
	records    []Record
	tombstones int // of offsets
}

func (d *deletion) add(o *topicOffsets, i int) {
	if e := &o.entries[i]; e.id != gone {
		d.records = append(d.records, Record{Key: AppendKey(nil, Key{Group: d.group.name, Topic: o.topic.name, Partition: e.partition})})
		d.tombstones++
	}
}

// end returns the collected tombstones. If they delete all offsets of the group, it adds a
// tombstone for the group's metadata record, if there is one.
func (d *deletion) end() []Record {
	if d.tombstones == d.group.count && d.group.members != neverMembers {
		d.records = append(d.records, groupRecord(d.group.name, neverMembers))
	}
	return d.records
}
