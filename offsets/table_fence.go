package offsets

import (
	"strings"

	"github.com/muster-io/muster/registry"
)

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

// Mark lets the caller detect that an owner key went out of date while it was being read from
// the registry. Call Mark before and after the read. If the marks differ, the table may have
// seen and forgotten a newer owner, so read the key again.
func (t *Table) Mark() Mark { return Mark{t, t.forgets} }

// A formerFloor is a floor that the table has forgotten, or has inherited from an earlier
// table. It no longer says who owns the partition; only the owner key does. It is kept for its
// sequence number, which the key lacks, to refuse that owner's delayed requests. Floors of
// other processes are not needed, because requests sent to them cannot arrive here.

type formerFloor struct {
	Fence
	swept bool // a Sweep found that the partition can have no owner; the next such Sweep deletes this
}

// A Legacy carries each partition's highest [Fence] from a table to its replacement, so that
// the new table still refuses delayed requests.
type Legacy struct {
	floors map[string]map[registry.TopicPartition]Fence
	former map[string]map[registry.TopicPartition]formerFloor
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

func (t *Table) keep(group string, p registry.TopicPartition, f formerFloor) {
	of := t.former[group]
	if of == nil {
		of = map[registry.TopicPartition]formerFloor{}
		t.former[group] = of
	}
	of[p] = f
}

// Floor returns the highest fence that the table has seen for a partition, and whether there
// is one.
func (t *Table) Floor(group, topic string, partition int32) (Fence, bool) {
	f, found := t.floors[group][registry.TopicPartition{Topic: topic, Number: partition}]
	return f, found
}

// Raise records f as the partition's floor, the fence below which requests are refused, unless
// the floor is already higher. f must be the fence of a current or former owner.
func (t *Table) Raise(group, topic string, partition int32, f Fence) {
	of := t.floors[group]
	if of == nil {
		of = map[registry.TopicPartition]Fence{}
		t.floors[strings.Clone(group)] = of
	}
	floor, found := of[registry.TopicPartition{Topic: topic, Number: partition}]
	switch {
	case !found:
		of[registry.TopicPartition{Topic: strings.Clone(topic), Number: partition}] = f
	case floor.Before(f):
		of[registry.TopicPartition{Topic: topic, Number: partition}] = f
	}
}

// SetFloor makes the table refuse the requests of a partition's earlier owners. token is the
// create revision of the current owner key. SetFloor never lowers the floor, because the owner
// may have changed again since the key was read.
func (t *Table) SetFloor(group, topic string, partition int32, token int64) {
	t.Raise(group, topic, partition, Fence{Token: token})
}

// ForgetFloors forgets the highest fence seen for each partition of a group, so that later
// fences are checked against the owner keys. Call it when the group has no members.
func (t *Table) ForgetFloors(group string) {
	t.forgetFloors(group, func(registry.TopicPartition) bool { return true })
}

// ForgetFloorsOf forgets the highest fence seen for each of a group's partitions in one topic.
// Call it when no member owns a partition of that topic.
func (t *Table) ForgetFloorsOf(group, topic string) {
	t.forgetFloors(group, func(p registry.TopicPartition) bool { return p.Topic == topic })
}

// HasFloors reports whether the table knows an owner of any of the group's partitions. The
// table learns of owners from their fencing tokens. A group with an owner is in use, and must
// not be deleted.
func (t *Table) HasFloors(group string) bool { return len(t.floors[group]) > 0 }

// HasFloorsOf is like [Table.HasFloors], but considers only the partitions of one topic.
func (t *Table) HasFloorsOf(group, topic string) bool {
	for p := range t.floors[group] {
		if p.Topic == topic {
			return true
		}
	}
	return false
}

// forgetFloors forgets who owns the selected partitions of a group. It keeps their fences in
// t.former, so that delayed requests are still refused.
func (t *Table) forgetFloors(group string, which func(registry.TopicPartition) bool) {
	for p, f := range t.floors[group] {
		if which(p) {
			t.keep(group, p, formerFloor{Fence: f})
		}
	}
	t.forgets += drop(t.floors, group, which)
}

// sweepFloors frees the fences of the selected partitions, which have no owner. It takes two
// calls, one Sweep apart. The first keeps each fence in t.former, to refuse delayed requests.
// The second deletes it, because those requests have arrived by then.
func (t *Table) sweepFloors(group string, which func(registry.TopicPartition) bool) {
	t.forgetFloors(group, which)
	drop(t.former, group, func(p registry.TopicPartition) bool { return which(p) && t.former[group][p].swept })
	for p, f := range t.former[group] {
		if which(p) {
			t.keep(group, p, formerFloor{f.Fence, true})
		}
	}
}

// drop deletes from all[group] the partitions that which selects, and returns their number.
func drop[F any](all map[string]map[registry.TopicPartition]F, group string, which func(registry.TopicPartition) bool) (dropped uint64) {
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

// admits reports whether a request with the fence f comes from the partition's owner and has
// not been overtaken by a later request. owner is the create revision of the owner key. It is
// used only if the table cannot verify f from memory.
func (t *Table) admits(group, topic string, partition int32, f Fence, owner int64) bool {
	switch t.Admission(group, topic, partition, f) {
	case Admitted:
		return true
	case Refused:
		return false
	}
	former := t.former[group][registry.TopicPartition{Topic: topic, Number: partition}]
	return owner == f.Token && (former.Token != f.Token || former.Sequence <= f.Sequence)
}
