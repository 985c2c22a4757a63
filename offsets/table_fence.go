package offsets

import "strings"

// topicPartition is a partition among those of one group.
type topicPartition struct {
	topic     string
	partition int32
}

// A floor is the highest fence that the table has seen for a group's partition. Floors are
// only in memory. An unknown floor is not 0: the caller must read the owner key from the
// registry. If a floor is forgotten during that read, the key may be older than the floor,
// and must be read again. A Mark detects that case.

// A Mark changes whenever a table forgets floors. Marks can only be compared with ==.
type Mark struct {
	table   *Table
	forgets uint64
}

// Mark returns the current mark. Take it before reading an owner key. If the mark is the same
// afterwards, the key can prove a fence, because the table still knows any later owner that
// it has seen.
func (t *Table) Mark() Mark { return Mark{t, t.forgets} }

// formerFloor is a floor that was forgotten, or inherited from an earlier table of this
// process. An owner key has a token but no sequence number, so a former floor is still needed
// to refuse a delayed request of the same owner. Requests that were sent to another process
// cannot arrive here.

type formerFloor struct {
	Fence
	swept bool // a sweep found it unused; the next such sweep drops it
}

// Legacy holds the floors of a table, for the table that replaces it.
type Legacy struct {
	floors map[string]map[topicPartition]Fence
	former map[string]map[topicPartition]formerFloor
}

// Legacy returns the table's floors. The table must not be used afterwards.
func (t *Table) Legacy() Legacy { return Legacy{t.floors, t.former} }

// Inherit takes over the floors of an earlier table. They still refuse an owner's delayed
// requests, but do not prove a fence.
func (t *Table) Inherit(l Legacy) {
	for group, of := range l.former {
		for p, f := range of {
			t.keep(group, p, f)
		}
	}
	for group, of := range l.floors { // these are newer than the former ones
		for p, f := range of {
			t.keep(group, p, formerFloor{Fence: f})
		}
	}
}

func (t *Table) keep(group string, p topicPartition, f formerFloor) {
	of := t.former[group]
	if of == nil {
		of = map[topicPartition]formerFloor{}
		t.former[group] = of
	}
	of[p] = f
}

// Floor returns the highest fence that the table has seen for a partition, and whether there
// is one.
func (t *Table) Floor(group, topic string, partition int32) (Fence, bool) {
	f, found := t.floors[group][topicPartition{topic, partition}]
	return f, found
}

// Raise raises a partition's floor to f, which must be the fence of a current or former
// owner. It never lowers a floor.
func (t *Table) Raise(group, topic string, partition int32, f Fence) {
	of := t.floors[group]
	if of == nil {
		of = map[topicPartition]Fence{}
		t.floors[strings.Clone(group)] = of
	}
	floor, found := of[topicPartition{topic, partition}]
	switch {
	case !found:
		of[topicPartition{strings.Clone(topic), partition}] = f
	case floor.Before(f):
		of[topicPartition{topic, partition}] = f
	}
}

// SetFloor raises a partition's floor to token, the create revision of its owner key. A
// higher floor stays, because the owner may have changed since the key was read.
func (t *Table) SetFloor(group, topic string, partition int32, token int64) {
	t.Raise(group, topic, partition, Fence{Token: token})
}

// ForgetFloor forgets the floor of a partition, because nobody owns it.
func (t *Table) ForgetFloor(group, topic string, partition int32) {
	t.forgetFloors(group, func(p topicPartition) bool { return p.topic == topic && p.partition == partition })
}

// ForgetFloors forgets all floors of a group, because it has no members.
func (t *Table) ForgetFloors(group string) {
	t.forgetFloors(group, func(topicPartition) bool { return true })
}

// ForgetFloorsOf forgets all floors of a group in one topic, because nobody owns any of it.
func (t *Table) ForgetFloorsOf(group, topic string) {
	t.forgetFloors(group, func(p topicPartition) bool { return p.topic == topic })
}

// HasFloors reports whether the table knows any floor of the group, which means that it has
// seen an owner since it last forgot them.
func (t *Table) HasFloors(group string) bool { return len(t.floors[group]) > 0 }

// HasFloorsOf is like [Table.HasFloors] for one topic.
func (t *Table) HasFloorsOf(group, topic string) bool {
	for p := range t.floors[group] {
		if p.topic == topic {
			return true
		}
	}
	return false
}

// forgetFloors turns the selected floors into former floors.
func (t *Table) forgetFloors(group string, which func(topicPartition) bool) {
	for p, f := range t.floors[group] {
		if which(p) {
			t.keep(group, p, formerFloor{Fence: f})
		}
	}
	t.forgets += drop(t.floors, group, which)
}

// sweepFloors forgets the selected floors, and drops those that an earlier sweep has already
// forgotten. Any request that was delayed then has arrived by now.
func (t *Table) sweepFloors(group string, which func(topicPartition) bool) {
	t.forgetFloors(group, which)
	drop(t.former, group, func(p topicPartition) bool { return which(p) && t.former[group][p].swept })
	for p, f := range t.former[group] {
		if which(p) {
			t.keep(group, p, formerFloor{f.Fence, true})
		}
	}
}

// drop deletes the selected floors, and returns their number.
func drop[F any](all map[string]map[topicPartition]F, group string, which func(topicPartition) bool) (dropped uint64) {
	of := all[group]
	for p := range of {
		if which(p) {
			delete(of, p)
			dropped++
		}
	}
	if len(of) == 0 {
		delete(all, group)
	}
	return dropped
}

// Floors counts the floors that are known.
func (t *Table) Floors() int {
	n := 0
	for _, of := range t.floors {
		n += len(of)
	}
	return n
}

// Admission is a table's verdict on a fence, without reading the registry.
type Admission int

const (
	Admitted Admission = iota // the fence is that of the last known owner
	Refused                   // the table has seen a higher fence
	Unproven                  // the caller must read the owner key
)

// Admission compares a fence with the partition's floor.
func (t *Table) Admission(group, topic string, partition int32, f Fence) Admission {
	switch floor, known := t.Floor(group, topic, partition); {
	case known && f.Before(floor):
		return Refused
	case known && f.Token == floor.Token:
		return Admitted
	}
	return Unproven
}

// Claim reports whether the fence of a fetch is the owner's, and if so raises the floor to
// it. If the fence is Unproven, owner must be the create revision of the owner key, or 0 if
// there is no such key.
func (t *Table) Claim(group, topic string, partition int32, f Fence, owner int64) bool {
	if !t.admits(group, topic, partition, f, owner) {
		return false
	}
	t.Raise(group, topic, partition, f)
	return true
}

// admits reports whether f is the owner's fence. It uses owner only if f is Unproven.
func (t *Table) admits(group, topic string, partition int32, f Fence, owner int64) bool {
	switch t.Admission(group, topic, partition, f) {
	case Admitted:
		return true
	case Refused:
		return false
	}
	former := t.former[group][topicPartition{topic, partition}]
	return owner == f.Token && (former.Token != f.Token || former.Sequence <= f.Sequence)
}
