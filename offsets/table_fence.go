package offsets

import "strings"

// topicPartition is a partition among those of one group.
type topicPartition struct {
	topic     string
	partition int32
}

// A floor is the highest [Fence] that the table has seen for a group's partition; lower fences
// are refused. Floors are only in memory. Without a floor the table does not know the owner,
// and the caller must read the owner key from the registry. If the table forgets a floor
// during that read, the key may name an earlier owner than the floor did, and must be read
// again. A Mark detects that case.

// A Mark is a version number that changes whenever a table forgets the highest [Fence] that it
// has seen for some partition. Marks can only be compared with ==.
type Mark struct {
	table   *Table
	forgets uint64
}

// Mark returns a value that changes whenever the table forgets a partition's owner. Take it
// before reading an owner key from the registry. If it is the same afterwards, a fencing token
// can safely be checked against that key, because the table still knows any later owner that
// it has seen.
func (t *Table) Mark() Mark { return Mark{t, t.forgets} }

// A formerFloor is the highest fence seen for a partition whose owner the table has since
// forgotten, or that an earlier table of this process has seen. It no longer says who the
// owner is; only the owner key does. But that key has no sequence number, so the fence is
// still needed to refuse a delayed request of the same owner. The fences seen by other
// processes are not needed, because requests sent to them cannot arrive here.

type formerFloor struct {
	Fence
	swept bool // a Sweep found that the partition can have no owner; the next such Sweep deletes this
}

// Legacy holds the highest [Fence] that a table has seen for each partition, for the table
// that replaces it.
type Legacy struct {
	floors map[string]map[topicPartition]Fence
	former map[string]map[topicPartition]formerFloor
}

// Legacy returns the highest [Fence] that the table has seen for each partition, to pass to
// [Table.Inherit]. The table must not be used afterwards.
func (t *Table) Legacy() Legacy { return Legacy{t.floors, t.former} }

// Inherit takes over the highest fences that an earlier table has seen. They serve only to
// refuse an owner's delayed requests. Who owns a partition now must be read from its owner key
// again.
func (t *Table) Inherit(l Legacy) {
	for group, of := range l.former {
		for p, f := range of {
			t.keep(group, p, f)
		}
	}
	for group, of := range l.floors { // these fences are newer than those in l.former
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

// Raise records f as the partition's floor, the fence below which requests are refused, unless
// the floor is already higher. f must be the fence of a current or former owner.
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

// SetFloor makes the table refuse fences for the partition with a token below token, the
// create revision of its owner key. If the table has seen a higher fence, that one stays,
// because the owner may have changed since the key was read.
func (t *Table) SetFloor(group, topic string, partition int32, token int64) {
	t.Raise(group, topic, partition, Fence{Token: token})
}

// ForgetFloor forgets a partition's floor, the highest fence seen for it, so that the next
// fence is checked against the owner key. Call it when nobody owns the partition.
func (t *Table) ForgetFloor(group, topic string, partition int32) {
	t.forgetFloors(group, func(p topicPartition) bool { return p.topic == topic && p.partition == partition })
}

// ForgetFloors forgets the highest fence seen for each partition of a group, so that later
// fences are checked against the owner keys. Call it when the group has no members.
func (t *Table) ForgetFloors(group string) {
	t.forgetFloors(group, func(topicPartition) bool { return true })
}

// ForgetFloorsOf forgets the highest fence seen for each of a group's partitions in one topic.
// Call it when no member owns a partition of that topic.
func (t *Table) ForgetFloorsOf(group, topic string) {
	t.forgetFloors(group, func(p topicPartition) bool { return p.topic == topic })
}

// HasFloors reports whether the table has seen, and not since forgotten, an owner's [Fence]
// for any partition of the group.
func (t *Table) HasFloors(group string) bool { return len(t.floors[group]) > 0 }

// HasFloorsOf reports whether the table has seen, and not since forgotten, an owner's [Fence]
// for any of the group's partitions in one topic.
func (t *Table) HasFloorsOf(group, topic string) bool {
	for p := range t.floors[group] {
		if p.topic == topic {
			return true
		}
	}
	return false
}

// forgetFloors moves the highest fences of the partitions that which selects from t.floors to
// t.former. There they no longer identify the owner, but still refuse its delayed requests.
func (t *Table) forgetFloors(group string, which func(topicPartition) bool) {
	for p, f := range t.floors[group] {
		if which(p) {
			t.keep(group, p, formerFloor{Fence: f})
		}
	}
	t.forgets += drop(t.floors, group, which)
}

// sweepFloors retires the highest fences of the partitions that which selects, in two steps.
// The first call moves a fence to t.former, where it only refuses delayed requests. The next
// call, one Sweep later, deletes it, because any such request has arrived by then.
func (t *Table) sweepFloors(group string, which func(topicPartition) bool) {
	t.forgetFloors(group, which)
	drop(t.former, group, func(p topicPartition) bool { return which(p) && t.former[group][p].swept })
	for p, f := range t.former[group] {
		if which(p) {
			t.keep(group, p, formerFloor{f.Fence, true})
		}
	}
}

// drop deletes from all[group] the partitions that which selects, and returns their number.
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

// Floors returns for how many partitions, over all groups, the table remembers an owner's
// [Fence].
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

// Admission compares f with the highest fence that the table has seen for the partition.
func (t *Table) Admission(group, topic string, partition int32, f Fence) Admission {
	switch floor, known := t.Floor(group, topic, partition); {
	case known && f.Before(floor):
		return Refused
	case known && f.Token == floor.Token:
		return Admitted
	}
	return Unproven
}

// Claim reports whether f, the fence of a fetch, is that of the partition's owner. If so, the
// table refuses lower fences from then on. If [Table.Admission] returns Unproven for f, owner
// must be the create revision of the owner key, or 0 if there is no such key.
func (t *Table) Claim(group, topic string, partition int32, f Fence, owner int64) bool {
	if !t.admits(group, topic, partition, f, owner) {
		return false
	}
	t.Raise(group, topic, partition, f)
	return true
}

// admits reports whether f is the fence of the partition's owner, and not of a delayed
// request. It uses owner, the create revision of the owner key, only if the fences that the
// table has seen do not decide that.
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
