package share

import (
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// A Key identifies a share-partition.
type Key struct {
	Group string
	Partition
}

func (k Key) encode(update bool) []byte {
	return grouprecord.StateKey{Update: update, Group: k.Group, Topic: k.Topic, Partition: k.Number}.Encode()
}

// maxUpdate is how many batches and dead letters an update may have. Beyond that a snapshot is written.
const maxUpdate = 32

// ErrNoState says that the group's coordinator has not initialized a share-partition.
var ErrNoState = fmt.Errorf("the share group has no state for this partition: %w", kerr.UnknownServerError)

// A Table is the coordinator.Machine of a partition of __share_group_state. Only records change it.
//
// An update has all changes since its snapshot, so compaction may keep just the last of each.
type Table struct {
	memory  Memory
	bytes   int
	entries map[Key]*entry
	undo    []undo // of the records that are not yet committed
}

// An entry is immutable.
type entry struct {
	snapshotEpoch     int32
	snapshot, current Stored
}

type undo struct {
	offset int64
	key    Key
	before *entry
}

// NewTable returns an empty Table.
func NewTable(m Memory) *Table { return &Table{memory: m, entries: map[Key]*entry{}} }

// Close returns the table's memory to the account.
func (t *Table) Close() { t.memory.Charge(&t.bytes, 0) }

// size includes the least that a window takes, so that every admitted share-partition can have one.
func (e *entry) size(k Key) int {
	if e == nil {
		return 0
	}
	return storedOverhead + windowOverhead + 2*len(k.Group) + e.snapshot.size() + e.current.size()
}

func (t *Table) set(k Key, e *entry) {
	t.memory.Charge(&t.bytes, t.bytes+e.size(k)-t.entries[k].size(k))
	if e == nil {
		delete(t.entries, k)
	} else {
		t.entries[k] = e
	}
}

// Apply implements coordinator.Machine.
func (t *Table) Apply(offset int64, key, value []byte) {
	if k, after, err := t.decode(key, value); err == nil {
		t.undo = append(t.undo, undo{offset, k, t.entries[k]})
		t.set(k, after)
	}
}

// Load is Apply for a committed record, which may be damaged.
func (t *Table) Load(_ int64, key, value []byte) error {
	k, after, err := t.decode(key, value)
	if err == nil {
		t.set(k, after)
	}
	return err
}

// decode returns a record's share-partition with its new entry.
func (t *Table) decode(key, value []byte) (Key, *entry, error) {
	sk, err := grouprecord.DecodeStateKey(key)
	if err != nil {
		return Key{}, nil, err
	}
	k := Key{sk.Group, Partition{sk.Topic, sk.Partition}}
	after, err := t.entries[k].after(sk, value)
	return k, after, err
}

// after returns the entry that a record makes of e, which may be nil.
func (e *entry) after(k grouprecord.StateKey, value []byte) (*entry, error) {
	switch {
	case value == nil && k.Update:
		return e, nil
	case value == nil:
		return nil, nil
	}
	v, err := grouprecord.DecodeState(k, value)
	if err != nil {
		return nil, err
	}
	s, err := storedOf(v)
	switch {
	case err != nil:
		return nil, err
	case !k.Update:
		return &entry{v.SnapshotEpoch, s, s}, nil
	case e == nil || e.snapshotEpoch != v.SnapshotEpoch: // its snapshot is compacted away, or damaged
		return e, nil
	case s.start == StartByPolicy && len(e.snapshot.marks) > 0:
		return nil, errImpossible
	}
	s.State, s.createdMs = e.snapshot.State, e.snapshot.createdMs
	s.marks = overlay(e.snapshot.marks, s.marks, s.start)
	s.history.DeadLetters = addLetters(e.snapshot.history.DeadLetters, s.history.DeadLetters)
	return &entry{e.snapshotEpoch, e.snapshot, s}, nil
}

// Committed implements coordinator.Machine.
func (t *Table) Committed(offset int64) {
	t.undo = slices.DeleteFunc(t.undo, func(u undo) bool { return u.offset < offset })
}

// Revert implements coordinator.Machine.
func (t *Table) Revert(offset int64) {
	for n := len(t.undo) - 1; n >= 0 && t.undo[n].offset >= offset; n-- {
		t.set(t.undo[n].key, t.undo[n].before)
		t.undo = slices.Delete(t.undo, n, n+1)
	}
}

// Get returns the state of a share-partition, or ErrNoState. It is durable once a barrier has passed.
func (t *Table) Get(k Key) (Stored, error) {
	if e := t.entries[k]; e != nil {
		return e.current, nil
	}
	return Stored{}, ErrNoState
}

// All yields the share-partitions in no particular order.
func (t *Table) All() iter.Seq2[Key, Stored] {
	return func(yield func(Key, Stored) bool) {
		for k, e := range t.entries {
			if !yield(k, e.current) {
				return
			}
		}
	}
}

func (t *Table) snapshot(k Key, s Stored, now time.Time) []coordinator.Record {
	v := s.value(s.marks, now)
	if e := t.entries[k]; e != nil {
		v.SnapshotEpoch = e.snapshotEpoch + 1
	}
	return []coordinator.Record{{Key: k.encode(false), Value: grouprecord.Encode(v)}}
}

// Replaces reports whether Initialize with that epoch and offset replaces state of the epochs e.
func (e Epochs) Replaces(stateEpoch int32, offset int64) bool {
	return stateEpoch > e.State && offset >= 0 && offset <= maxOffset
}

// Initialize returns the records for one partition of States.Initialize.
func (t *Table) Initialize(k Key, stateEpoch int32, offset int64, log Log, now time.Time) ([]coordinator.Record, error) {
	s, err := t.Get(k)
	switch exists := err == nil; {
	case offset < StartOfLog || offset > maxOffset || stateEpoch < 0:
		return nil, fmt.Errorf("start offset %d in state epoch %d: %w", offset, stateEpoch, kerr.InvalidRequest)
	case exists && stateEpoch < s.State && offset != StartOfLog:
		return nil, kerr.FencedStateEpoch
	case exists && !s.Replaces(stateEpoch, offset):
		return nil, nil
	case !exists && !t.memory.admitsState(new(entry).size(k)):
		return nil, ErrMemory
	case offset == StartOfLog:
		offset = log.Start()
	}
	return t.snapshot(k, Stored{Epochs: Epochs{stateEpoch, log.LeaderEpoch()}, start: offset, createdMs: now.UnixMilli()}, now), nil
}

// Open returns the state with which a Window begins once the records are durable. They lock out the
// windows of other leader epochs. first is the start offset if there is none yet.
func (t *Table) Open(k Key, log Log, first int64, now time.Time) (Stored, []coordinator.Record, error) {
	was, err := t.Get(k)
	if err != nil {
		return Stored{}, nil, err
	}
	s := was.under(log)
	if s.start == StartByPolicy {
		s.start = first
	}
	if s.Epochs == was.Epochs && s.start == was.start {
		return s, nil, nil
	}
	return s, t.snapshot(k, s, now), nil
}

// Write returns the records that store a change of a Window.
func (t *Table) Write(k Key, c *Change, now time.Time) ([]coordinator.Record, error) {
	e := t.entries[k]
	switch {
	case e == nil:
		return nil, ErrNoState
	case c.epochs.State != e.current.State:
		return nil, kerr.FencedStateEpoch
	case c.epochs.Leader != e.current.Leader:
		return nil, kerr.FencedLeaderEpoch
	}
	s := e.current.with(c, now)
	var changed []span[mark]
	for _, m := range s.marks {
		for old := range covering(e.snapshot.marks, m.first, m.last) {
			if old.v != m.v {
				changed = join(changed, span[mark]{old.first, old.last, m.v})
			}
		}
	}
	letters := s.history.GivenUp - e.snapshot.history.GivenUp
	switch {
	case letters > 0 && t.memory.tight():
		s.history.DeadLetters = lastOf(s.history.DeadLetters, 1)
		return t.snapshot(k, s, now), nil
	case letters < 0 || int64(len(changed))+letters > maxUpdate:
		return t.snapshot(k, s, now), nil
	case len(e.snapshot.marks) > 2*len(s.marks)+maxUpdate: // frees the memory of the old snapshot
		return t.snapshot(k, s, now), nil
	}
	v := s.value(changed, now)
	v.Update, v.SnapshotEpoch, v.History.DeadLetters = true, e.snapshotEpoch, lastOf(s.history.DeadLetters, int(letters))
	return []coordinator.Record{{Key: k.encode(true), Value: grouprecord.Encode(v)}}, nil
}

// Delete returns the records that remove a share-partition. If a crash spares only the first, the
// state is gone all the same.
func (t *Table) Delete(k Key) []coordinator.Record {
	if t.entries[k] == nil {
		return nil
	}
	return []coordinator.Record{{Key: k.encode(false)}, {Key: k.encode(true)}}
}
