package offsets

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/google/uuid"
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
// the high watermark, and is what fetches see. The entries hold the newest state, and each
// uncommitted change saves the previous value in a list. Most entries have no such change and
// cost nothing extra. To load a log without that list, call [Table.Committed] first.
type Table struct {
	maxMetadata int

	groups map[string]*group
	names  map[string]*topicName
	ids    []uuid.UUID // topic ids, indexed by entry.id - 1; kept until the table is reloaded
	byID   map[uuid.UUID]uint32

	watermark int64
	pending   []change // in the order of the log; those before head are committed
	head      int
	base      uint64 // the number of changes before pending[0]
	changes   uint64 // the number of change names, which are reused; name 0 means none

	floors  map[string]map[topicPartition]Fence
	forgets uint64                                    // how many times floors were forgotten
	former  map[string]map[topicPartition]formerFloor // forgotten floors, and those inherited from an earlier table

	offsets int // the number of entries in the newest state; alive counts their groups
	alive   int
	strings int64 // the bytes of group names and extras
	skipped int64
	bad     int64

	lastGroup *group // the last group found; the records of one commit are adjacent
	lastTopic *topicOffsets
}

// topicName is the one copy of a topic's name.
type topicName struct {
	name string
	refs int // the number of topicOffsets that use it
}

type group struct {
	name    string
	topics  []*topicOffsets // by name
	count   int             // entries that are there in the newest state
	members int64           // neverMembers, hasMembers, or the time since which it has had none
	pending int             // changes of members that are not committed
}

// topicOffsets is the offsets of one group in one topic.
type topicOffsets struct {
	topic   *topicName
	entries []entry // by partition
	extra   map[int32]*extra
}

// single allocates a new group with its first offset in one block, because most groups are
// small when there are many.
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
	last      uint32 // the name of the last pending change (see Table.name); 0 or an outdated name if there is none
}

// gone is the id of a deleted entry that is kept until its changes are committed.
const gone = math.MaxUint32

// extra holds the fields that few entries need. It is immutable.
type extra struct {
	metadata string
	expiry   int64
}

// change saves the state from before one uncommitted record.
type change struct {
	at    int64
	group *group

	topic  *topicOffsets // nil for a group record, whose previous value is in members
	before entry         // before.last names the entry's previous change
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
		floors:      map[string]map[topicPartition]Fence{},
		former:      map[string]map[topicPartition]formerFloor{},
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

// maxKeyKind separates Kafka's kinds of records, which it numbers consecutively, from
// keys that are garbage.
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

// change replaces an entry as the record at offset says, and saves the old value if the
// record is uncommitted.
func (t *Table) change(offset int64, g *group, topic *topicOffsets, i int, now entry, ext *extra) {
	e := &topic.entries[i]
	if offset >= t.watermark {
		t.pending = append(t.pending, change{at: offset, group: g, topic: topic, before: *e, extra: topic.extra[e.partition]})
		now.last = t.name(len(t.pending) - 1)
	}
	t.set(g, topic, i, now, ext)
}

// set replaces an entry, updates the counts, and removes the entry if it is finally deleted.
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

// clean removes a deleted entry that has no pending change, and then its topic and group if
// they are empty.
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

// maxIdlePending is the largest capacity that pending keeps while it is empty.
const maxIdlePending = 1 << 14

// settle forgets a change that is committed.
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
	// Names are reused, so clear this one before it can name a new change.
	if e := &c.topic.entries[i]; t.pendingAt(e.last) < 0 {
		e.last = 0
		t.clean(c.group, c.topic, i)
	}
}

// Revert undoes the records at and after offset. Call it when they could not be appended. It
// does not undo committed records.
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

// name returns the number by which entries refer to pending[i].
func (t *Table) name(i int) uint32 { return uint32((t.base+uint64(i))%t.changes) + 1 }

// pendingAt returns the index in pending of the named change, or -1 if that change is not
// pending.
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
