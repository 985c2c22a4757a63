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

// Record is one to be appended to the topic. A nil Value is a tombstone.
type Record struct {
	Key   []byte
	Value []byte
}

// Table is the offsets of all groups of one partition of the topic: what its log says,
// folded. It does no I/O, reads no clock, and is used by one goroutine at a time.
//
// It knows two states. The newest has every record that was applied, and decides about
// commits, deletions and expiry; the committed one has those below the high watermark,
// and is what is served. Entries hold the newest; for each change that is not committed
// yet, pending holds what was there before it. So an entry without pending changes,
// which is nearly all of them, costs nothing more, and the log is loaded without any if
// the high watermark is told first.
type Table struct {
	maxMetadata int

	groups map[string]*group
	names  map[string]*topicName
	ids    []uuid.UUID // of topics, by entry.id - 1; they stay until the table is loaded anew
	byID   map[uuid.UUID]uint32

	watermark int64
	pending   []change // in the order of the log; those before head are committed
	head      int
	base      uint64 // how many changes came before the first of pending
	changes   uint64 // how many names of changes there are, to be used again; 0 is none

	floors  map[string]map[topicPartition]Fence
	forgets uint64                                    // how many times floors were forgotten
	former  map[string]map[topicPartition]formerFloor // floors that were forgotten, or were an earlier table's

	offsets int // entries, and groups that have any, in the newest state
	alive   int
	strings int64 // bytes of the names of groups, and of extras
	skipped int64
	bad     int64

	lastGroup *group // found last: records of one commit stand together
	lastTopic *topicOffsets
}

// topicName is the one copy of a topic's name.
type topicName struct {
	name string
	refs int // by topicOffsets
}

type group struct {
	name    string
	topics  []*topicOffsets // by name
	count   int             // entries that are there in the newest state
	members int64           // neverMembers, hasMembers, or since when it has none
	pending int             // changes of members that are not committed
}

// topicOffsets is the offsets of one group in one topic.
type topicOffsets struct {
	topic   *topicName
	entries []entry // by partition
	extra   map[int32]*extra
}

// single is a new group with room for one offset, in one piece of memory: where groups
// are many they are small.
type single struct {
	group   group
	topics  [1]*topicOffsets
	topic   topicOffsets
	entries [1]entry
}

// entry is the offset of one partition, without pointers, and small: there are millions.
type entry struct {
	offset    int64
	timestamp int64
	partition int32
	epoch     int32
	id        uint32 // 0: no topic id; else one more than its place in Table.ids; or gone
	last      uint32 // name of the last pending change (see Table.name); 0 or a former name: none
}

// gone is the id of an entry that is deleted and is kept for its pending changes.
const gone = math.MaxUint32

// extra is what few entries have. It is never changed.
type extra struct {
	metadata string
	expiry   int64
}

// change is what one record that is not committed yet has changed.
type change struct {
	at    int64
	group *group

	topic  *topicOffsets // nil: the record of the group itself, which had members
	before entry         // its last is the change of that entry before this one
	extra  *extra

	members int64
}

// DefaultMaxMetadata is how long the metadata of a commit may be, in UTF-16 code units.
const DefaultMaxMetadata = 4096

// NewTable returns an empty table. maxMetadata is in UTF-16 code units, as 0.8.2 counts.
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

// Apply takes in the record at an offset of the log. What is not about offsets, or
// cannot be read, is counted and passed over: whatever one record holds, the others are
// served.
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

// change makes an entry what it is from the record at offset on.
func (t *Table) change(offset int64, g *group, topic *topicOffsets, i int, now entry, ext *extra) {
	e := &topic.entries[i]
	if offset >= t.watermark {
		t.pending = append(t.pending, change{at: offset, group: g, topic: topic, before: *e, extra: topic.extra[e.partition]})
		now.last = t.name(len(t.pending) - 1)
	}
	t.set(g, topic, i, now, ext)
}

// set puts an entry into its place, and takes it away if nothing is left of it.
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

// clean takes away an entry that is deleted for good, and what held nothing but it.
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
	if topic.topic.refs--; topic.topic.refs == 0 {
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

// Committed tells the high watermark: what was applied, or will be, below it is served.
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
	clear(t.pending[first:t.head]) // nothing of it is to be kept alive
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

// maxIdlePending is how many places for pending changes are kept while there are none.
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
	// Names are used again: none must stay behind that long.
	if e := &c.topic.entries[i]; t.pendingAt(e.last) < 0 {
		e.last = 0
		t.clean(c.group, c.topic, i)
	}
}

// Revert undoes what was applied at and after an offset, because it could not be
// appended. What is committed stays.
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

// name is what entries call the i-th pending change.
func (t *Table) name(i int) uint32 { return uint32((t.base+uint64(i))%t.changes) + 1 }

// pendingAt is the place of a change in pending, below 0 if it is not there.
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

// find is where the entry of a partition is, or would be.
func (o *topicOffsets) find(partition int32) (int, bool) {
	// All partitions from 0 on is the usual case.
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
