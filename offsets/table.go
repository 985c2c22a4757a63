package offsets

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/muster-io/muster/registry"
)

// A Record is a record to append to the offsets topic. A nil Value is a tombstone.
type Record struct {
	Key   []byte
	Value []byte
}

// A Table holds the offsets of all groups in one partition of the offsets topic. It is built
// by applying the log's records. It does no I/O, reads no clock, and is not safe for
// concurrent use.
//
// A Table has two states. The newest state includes every applied record, and is used to
// decide commits, deletions and expiry. The committed state includes only the records below
// the high watermark, and is what fetches see. The Table stores the newest state, and for each
// record at or above the high watermark it saves the previous value in an undo list. Most
// offsets have no such record and cost nothing extra. To load a log without building that
// list, call [Table.Committed] first.
type Table struct {
	maxMetadata int

	groups map[string]*group
	names  map[string]*topicName
	ids    []uuid.UUID // topic ids, indexed by entry.id - 1; kept until the table is reloaded
	byID   map[uuid.UUID]uint32

	watermark int64
	pending   []change // undo list in log order; changes before head are below the watermark
	head      int
	base      uint64 // the number of changes before pending[0]
	changes   uint64 // how many numbers Table.name gives to changes before it reuses them

	floors  map[string]map[registry.TopicPartition]Fence
	forgets uint64                                             // how many fences were ever removed from floors
	former  map[string]map[registry.TopicPartition]formerFloor // fences removed from floors, or inherited from an earlier table

	offsets int // the number of offsets, even above the watermark; alive counts their groups
	alive   int
	strings int64 // the bytes of group names and of the commits' metadata, with overhead
	skipped int64
	bad     int64

	lastGroup *group // the last group found; the records of one commit are adjacent
	lastTopic *topicOffsets
}

// A topicName holds a topic's name once for all groups, to save memory.
type topicName struct {
	name string
	refs int // the number of topicOffsets that use it
}

type group struct {
	name    string
	topics  []*topicOffsets // by name
	count   int             // the group's offsets, even those above the high watermark
	members int64           // neverMembers, hasMembers, or the time since which it has had none
	pending int             // changes of the field members at or above the high watermark
}

// topicOffsets is the offsets of one group in one topic.
type topicOffsets struct {
	topic   *topicName
	entries []entry // by partition
	extra   map[int32]*extra
}

// single holds a new group with its first topic and offset, so that they take one allocation.
// A table with many groups has mostly small ones.
type single struct {
	group   group
	topics  [1]*topicOffsets
	topic   topicOffsets
	entries [1]entry
}

// entry is the offset of one partition. It is small and has no pointers, because there may be
// millions.
type entry struct {
	offset    int64
	timestamp int64
	partition int32
	epoch     int32
	id        uint32 // 0 for no topic id, 1 + an index into Table.ids, or gone
	last      uint32 // the entry's latest change in Table.pending, as numbered by Table.name; 0 or outdated if none
}

// gone, as an entry's id, says that the offset is deleted. The entry is kept until the high
// watermark passes its tombstone, because fetches see the old offset until then.
const gone = math.MaxUint32

// extra holds the fields of a committed offset that few commits set. It is immutable.
type extra struct {
	metadata string
	expiry   int64
}

// A change is an entry in the undo list. It holds what a record overwrote, until the high
// watermark passes that record. Meanwhile fetches see the old value, and Revert can restore it.
type change struct {
	at    int64
	group *group

	topic  *topicOffsets // nil for a group record, whose previous value is in members
	before entry         // the old entry; before.last refers to the change before this one
	extra  *extra

	members int64
}

// DefaultMaxMetadata is how long the metadata of a commit may be, in UTF-16 code units.
const DefaultMaxMetadata = 4096

// NewTable returns an empty table. maxMetadata limits a commit's metadata, in UTF-16 code
// units as in Kafka 0.8.2.
func NewTable(maxMetadata int) *Table {
	return &Table{
		maxMetadata: maxMetadata,
		changes:     math.MaxUint32,
		groups:      map[string]*group{},
		names:       map[string]*topicName{},
		byID:        map[uuid.UUID]uint32{},
		floors:      map[string]map[registry.TopicPartition]Fence{},
		former:      map[string]map[registry.TopicPartition]formerFloor{},
	}
}

// Apply applies the record at the given offset of the log. It counts and skips a record that
// is unreadable or of another kind, so that one bad record does not affect the others.
func (t *Table) Apply(offset int64, key, value []byte) {
	_ = t.Load(offset, key, value) // counted in Stats
}

// Load is like Apply, but also returns why a record cannot be read. A record of another
// kind, such as those of Kafka's newer group protocols, is not an error.
func (t *Table) Load(offset int64, key, value []byte) error {
	k, err := readKey(key)
	switch {
	case err == nil:
		err = t.applyOffset(offset, k, value)
	case errors.Is(err, ErrMalformed):
		t.bad++
		return fmt.Errorf("key: %w", err)
	case k.version == keyGroup:
		err = t.applyGroup(offset, k, value)
	case k.version > keyGroup && k.version <= maxKeyKind:
		t.skipped++
		return nil
	default:
		t.skipped++
		return err
	}
	if err == nil {
		return nil
	}
	if errors.Is(err, ErrMalformed) {
		t.bad++
	} else {
		t.skipped++
	}
	return fmt.Errorf("value of group %.256q: %w", string(k.group), err)
}

// maxKeyKind is the highest key version that is assumed to come from a newer Kafka, and is
// skipped without an error. Kafka numbers its kinds of records consecutively, so a higher
// version is garbage.
const maxKeyKind = 255

func (t *Table) applyOffset(offset int64, k rawKey, value []byte) error {
	if value == nil {
		g := t.findGroup(k.group)
		if g == nil {
			return nil
		}
		if topic := t.findTopic(g, k.topic); topic != nil {
			if i, found := topic.find(k.partition); found && topic.entries[i].id != gone {
				t.change(offset, g, topic, i, entry{partition: k.partition, id: gone}, nil)
			}
		}
		return nil
	}
	v, err := readValue(value)
	if err != nil {
		return err
	}
	g := t.findGroup(k.group)
	var topic *topicOffsets
	if g == nil {
		s := &single{group: group{name: string(k.group), members: neverMembers}}
		g, topic = &s.group, &s.topic
		g.topics, topic.entries = s.topics[:0], s.entries[:0]
		t.addGroup(g)
		t.addTopic(g, topic, k.topic)
	} else if topic = t.findTopic(g, k.topic); topic == nil {
		topic = &topicOffsets{}
		t.addTopic(g, topic, k.topic)
	}
	t.lastGroup, t.lastTopic = g, topic
	i, found := topic.find(k.partition)
	if !found {
		topic.entries = slices.Insert(topic.entries, i, entry{partition: k.partition, id: gone})
	}
	var ext *extra
	if len(v.metadata) > 0 || v.Expiry != NoExpiry {
		ext = topic.extra[k.partition]
		if ext == nil || ext.expiry != v.Expiry || ext.metadata != string(v.metadata) {
			ext = &extra{metadata: string(v.metadata), expiry: v.Expiry}
		}
	}
	t.change(offset, g, topic, i, entry{
		offset: v.Offset, timestamp: v.Timestamp, partition: k.partition, epoch: v.LeaderEpoch, id: t.internID(v.TopicID),
	}, ext)
	return nil
}

// change replaces topic.entries[i] by now, to apply the record at the given log offset. If the
// high watermark has not passed that record, it saves the old entry in t.pending.
func (t *Table) change(offset int64, g *group, topic *topicOffsets, i int, now entry, ext *extra) {
	e := &topic.entries[i]
	if offset >= t.watermark {
		t.pending = append(t.pending, change{at: offset, group: g, topic: topic, before: *e, extra: topic.extra[e.partition]})
		now.last = t.name(len(t.pending) - 1)
	}
	t.set(g, topic, i, now, ext)
}

// set replaces topic.entries[i] by now, and updates the table's counts. If now is a deletion
// and the high watermark has passed all records that changed the entry, set removes the entry
// from the list.
func (t *Table) set(g *group, topic *topicOffsets, i int, now entry, ext *extra) {
	e := &topic.entries[i]
	n := 0
	if e.id != gone {
		n--
	}
	if now.id != gone {
		n++
	}
	t.offsets += n
	g.count += n
	switch {
	case n > 0 && g.count == 1:
		t.alive++
	case n < 0 && g.count == 0:
		t.alive--
	}
	*e = now
	t.strings += ext.size() - topic.extra[now.partition].size()
	switch {
	case ext != nil:
		if topic.extra == nil {
			topic.extra = map[int32]*extra{}
		}
		topic.extra[now.partition] = ext
	case topic.extra != nil:
		delete(topic.extra, now.partition)
	}
	t.clean(g, topic, i)
}

// clean removes topic.entries[i] if its offset is deleted and the high watermark has passed
// all records that changed it. It then removes the topic and the group if they are empty.
func (t *Table) clean(g *group, topic *topicOffsets, i int) {
	if e := topic.entries[i]; e.id != gone || t.pendingAt(e.last) >= 0 {
		return
	}
	topic.entries = slices.Delete(topic.entries, i, i+1)
	if len(topic.entries) > 0 {
		return
	}
	j, _ := slices.BinarySearchFunc(g.topics, topic.topic.name, byName)
	g.topics = slices.Delete(g.topics, j, j+1)
	topic.topic.refs--
	if topic.topic.refs == 0 {
		delete(t.names, topic.topic.name)
	}
	t.lastGroup, t.lastTopic = nil, nil
	t.cleanGroup(g)
}

func (t *Table) addGroup(g *group) {
	t.groups[g.name] = g
	t.strings += int64(len(g.name))
}

func (t *Table) cleanGroup(g *group) {
	if len(g.topics) == 0 && g.members == neverMembers && g.pending == 0 && t.groups[g.name] == g {
		delete(t.groups, g.name)
		t.strings -= int64(len(g.name))
	}
}

func (t *Table) applyGroup(offset int64, k rawKey, value []byte) error {
	members := neverMembers
	if value != nil {
		var err error
		if members, err = readGroup(value); err != nil {
			return err
		}
	}
	g := t.findGroup(k.group)
	if g == nil {
		if members == neverMembers {
			return nil
		}
		g = &group{name: string(k.group), members: neverMembers}
		t.addGroup(g)
	}
	if offset >= t.watermark {
		t.pending = append(t.pending, change{at: offset, group: g, members: g.members})
		g.pending++
	}
	g.members = members
	t.cleanGroup(g)
	return nil
}

// Committed sets the high watermark. Fetches see the records below it, including those that
// are applied later.
func (t *Table) Committed(offset int64) {
	if offset <= t.watermark {
		return
	}
	t.watermark = offset
	first := t.head
	for t.head < len(t.pending) && t.pending[t.head].at < offset {
		t.head++
	}
	for i := first; i < t.head; i++ {
		t.settle(t.pending[i])
	}
	clear(t.pending[first:t.head]) // drop the pointers for the garbage collector
	switch rest := len(t.pending) - t.head; {
	case rest == 0 && cap(t.pending) > maxIdlePending:
		t.base += uint64(t.head)
		t.pending, t.head = nil, 0
	case rest <= t.head:
		t.base += uint64(t.head)
		t.pending = slices.Delete(t.pending, 0, t.head)
		t.head = 0
	}
}

// maxIdlePending is the largest capacity that the slice Table.pending keeps while it is empty.
// A larger slice is freed.
const maxIdlePending = 1 << 14

// settle cleans up after the high watermark has passed the record of c. It removes an entry or
// a group that was kept only so that c could be undone.
func (t *Table) settle(c change) {
	if c.topic == nil {
		c.group.pending--
		t.cleanGroup(c.group)
		return
	}
	i, found := c.topic.find(c.before.partition)
	if !found {
		return
	}
	// The numbers by which entries refer to pending changes are reused, so clear an outdated
	// e.last before it can refer to an unrelated change.
	if e := &c.topic.entries[i]; t.pendingAt(e.last) < 0 {
		e.last = 0
		t.clean(c.group, c.topic, i)
	}
}

// Revert undoes the records at and after offset. Call it when they could not be appended. It
// does not undo records below the high watermark.
func (t *Table) Revert(offset int64) {
	for len(t.pending) > t.head {
		last := len(t.pending) - 1
		c := t.pending[last]
		if c.at < offset {
			return
		}
		t.pending[last] = change{}
		t.pending = t.pending[:last]
		if c.topic == nil {
			c.group.members = c.members
			c.group.pending--
			t.cleanGroup(c.group)
			continue
		}
		i, _ := c.topic.find(c.before.partition)
		if t.pendingAt(c.before.last) < 0 {
			c.before.last = 0
		}
		t.set(c.group, c.topic, i, c.before, c.extra)
	}
}

// name returns the number by which an entry refers to the change t.pending[i]. Unlike the
// index, that number stays the same when older changes leave the slice. It is never 0.
func (t *Table) name(i int) uint32 { return uint32((t.base+uint64(i))%t.changes) + 1 }

// pendingAt is the inverse of Table.name: it returns the index in t.pending of the change with
// that number. It returns -1 for 0, and for a change that the high watermark has passed.
func (t *Table) pendingAt(name uint32) int {
	if name == 0 {
		return -1
	}
	i := (uint64(name) - 1 + t.changes - t.base%t.changes) % t.changes
	if i < uint64(t.head) || i >= uint64(len(t.pending)) {
		return -1
	}
	return int(i)
}

func (t *Table) findGroup(name []byte) *group {
	if g := t.lastGroup; g != nil && g.name == string(name) {
		return g
	}
	return t.groups[string(name)]
}

func (t *Table) findTopic(g *group, name []byte) *topicOffsets {
	if g == t.lastGroup && t.lastTopic != nil && t.lastTopic.topic.name == string(name) {
		return t.lastTopic
	}
	if i, found := slices.BinarySearchFunc(g.topics, name, byNameBytes); found {
		return g.topics[i]
	}
	return nil
}

func (t *Table) addTopic(g *group, topic *topicOffsets, name []byte) {
	n := t.names[string(name)]
	if n == nil {
		n = &topicName{name: string(name)}
		t.names[n.name] = n
	}
	n.refs++
	topic.topic = n
	i, _ := slices.BinarySearchFunc(g.topics, n.name, byName)
	g.topics = slices.Insert(g.topics, i, topic)
}

func byName(o *topicOffsets, name string) int { return strings.Compare(o.topic.name, name) }

func byNameBytes(o *topicOffsets, name []byte) int {
	switch have := o.topic.name; {
	case have == string(name):
		return 0
	case have < string(name):
		return -1
	}
	return 1
}

// find returns the index at which the partition's entry is or belongs, and whether it exists.
func (o *topicOffsets) find(partition int32) (int, bool) {
	// Usually all partitions from 0 on are present.
	if p := int(partition); p >= 0 && p < len(o.entries) && o.entries[p].partition == partition {
		return p, true
	}
	if n := len(o.entries); n > 0 && o.entries[n-1].partition < partition {
		return n, false
	}
	return slices.BinarySearchFunc(o.entries, partition, func(e entry, p int32) int { return cmp.Compare(e.partition, p) })
}

func (t *Table) internID(id uuid.UUID) uint32 {
	if id == (uuid.UUID{}) {
		return 0
	}
	n, ok := t.byID[id]
	if !ok {
		t.ids = append(t.ids, id)
		n = uint32(len(t.ids))
		t.byID[id] = n
	}
	return n
}

func (t *Table) topicID(id uint32) uuid.UUID {
	if id == 0 || id == gone {
		return uuid.UUID{}
	}
	return t.ids[id-1]
}
