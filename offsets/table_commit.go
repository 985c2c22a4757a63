package offsets

import (
	"math"
	"slices"
	"time"

	"github.com/google/uuid"
)

// Code is the error code of one partition in an answer, in Kafka's numbers.
type Code int16

const (
	CodeNone             Code = 0
	CodeUnknownPartition Code = 3
	CodeMetadataTooLarge Code = 12
	CodeInvalidTopic     Code = 17
	CodeFenced           Code = 22 // a later owner was seen, or none is registered
	CodeInvalidGroup     Code = 24

	// CodeSuperseded marks a partition that comes again further on in the same request:
	// only the last counts, and only that one is answered. It never goes out.
	CodeSuperseded Code = math.MinInt16
)

// CommitRequest is a commit of one group.
type CommitRequest struct {
	Group string

	// Members says that the committer is a registered member, as one with a fence is: the
	// offsets of a group with members do not expire.
	Members bool

	// Retention is how long the commit asks to be kept, in ms from its timestamp; below 0:
	// as long as others.
	Retention int64

	Partitions []CommitPartition
}

// CommitPartition is a commit for one partition.
type CommitPartition struct {
	Topic       string
	TopicID     uuid.UUID // of the topic as it is now; zero: not known
	Partition   int32
	Offset      int64 // stored as it is, also below 0, as 0.8.2.2 did
	LeaderEpoch int32 // -1: not known
	Metadata    string
	Timestamp   int64 // in ms since 1970; -1: now

	// Fence is that of the committer; the zero one fences nothing. Owner is the
	// create-revision of the owner key, 0 if there is none; it is looked at where the
	// fence is Unproven.
	Fence Fence
	Owner int64

	// Expects makes it a compare-and-swap: it is refused unless Expected is what is newest
	// there, None for nothing.
	Expects  bool
	Expected int64

	// Refused is what the caller has decided against it, such as CodeUnknownPartition.
	Refused Code
}

// Unproven lists the places of the partitions whose owner keys must be read before the
// commit can be decided.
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

// Commit decides a commit, partition by partition. What is refused changes nothing: what
// was committed for it before stays. codes are in the order of the request; the records
// take effect when they are applied, and floors are raised at once.
func (t *Table) Commit(req *CommitRequest, now time.Time) (records []Record, codes []Code) {
	codes = make([]Code, len(req.Partitions))
	markSuperseded(req.Partitions, codes)
	records = make([]Record, 0, len(req.Partitions)+1)
	room, members := 0, req.Members
	for i := range req.Partitions {
		// What is refused, or superseded, may be far more than what is stored.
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
		if codes[i] = t.decide(req, p); codes[i] != CodeNone {
			continue
		}
		if p.Fence != (Fence{}) {
			members = true // it has an owner key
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

// recordRoom is what a record takes beside its strings, about.
const recordRoom = 64

// expiry is the time at which a retention ends. It cannot be NoExpiry, which is not a
// time but the lack of one.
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

// newest is the offset that stands there, committed or not; None if there is none, or it
// is that of another topic.
func (t *Table) newest(group, topic string, id uuid.UUID, partition int32) int64 {
	o, e := t.newestEntry(group, topic, partition)
	if o == nil || !(Value{TopicID: t.topicID(e.id)}).For(id) {
		return None
	}
	return e.offset
}

// newestEntry returns the entry of a partition and the list that has it, or nil.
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
	if i, found = o.find(partition); !found || o.entries[i].id == gone {
		return nil, entry{}
	}
	return o, o.entries[i]
}

// markSuperseded marks the partitions that come again further on.
func markSuperseded(list []CommitPartition, codes []Code) {
	rising := true
	for i := 1; i < len(list) && rising; i++ {
		a, b := &list[i-1], &list[i]
		rising = a.Topic < b.Topic || a.Topic == b.Topic && a.Partition < b.Partition
	}
	if rising || distinct(list) {
		return
	}
	seen := make(map[topicPartition]struct{}, len(list))
	for i := range slices.Backward(list) {
		p := topicPartition{list[i].Topic, list[i].Partition}
		if _, again := seen[p]; again {
			codes[i] = CodeSuperseded
		}
		seen[p] = struct{}{}
	}
}

// distinct tells whether all partitions are of one topic and none comes twice, in any
// order: most commits that are not sorted are such ones, and this is cheaper than a map.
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

// writer writes keys and values behind each other into one piece of memory.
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

// MaxTombstones is how many records a deletion or a sweep returns at once, about, so
// that they fit a batch. Where there are more, it is called again when they are applied.
const MaxTombstones = 10000

// TopicPartition is a partition of a topic.
type TopicPartition struct {
	Topic     string
	Partition int32
}

// Delete returns the tombstones of a group's offsets; partitions without one have none.
func (t *Table) Delete(group string, partitions []TopicPartition) []Record {
	g := t.groups[group]
	if g == nil {
		return nil
	}
	d := deletion{group: g}
	asked := make(map[TopicPartition]struct{}, len(partitions))
	for _, p := range partitions {
		if _, again := asked[p]; again {
			continue
		}
		asked[p] = struct{}{}
		if j, found := slices.BinarySearchFunc(g.topics, p.Topic, byName); found {
			if i, found := g.topics[j].find(p.Partition); found {
				d.add(g.topics[j], i)
			}
		}
	}
	return d.end()
}

// Has tells whether a group has offsets in the newest state.
func (t *Table) Has(group string) bool {
	g := t.groups[group]
	return g != nil && g.count > 0
}

// DeleteGroup returns the tombstones of a group. more says that there are others left.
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

// DropTopic returns the tombstones of all offsets that were committed for a topic that is
// deleted: those with its id, and those without any; with a zero id all of its name. Floors
// of its name are forgotten. more says that there are others left.
func (t *Table) DropTopic(topic string, id uuid.UUID) (records []Record, more bool) {
	ofTopic := func(p topicPartition) bool { return p.topic == topic }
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

// end returns the tombstones, with that of the group if nothing is left of it.
func (d *deletion) end() []Record {
	if d.tombstones == d.group.count && d.group.members != neverMembers {
		d.records = append(d.records, groupRecord(d.group.name, neverMembers))
	}
	return d.records
}
