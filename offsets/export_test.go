package offsets

import "github.com/muster-io/muster/registry"

// Left counts what a table holds in memory for its groups and topics.
func (t *Table) Left() int { return len(t.groups) + len(t.names) + len(t.pending) - t.head }

// NameChanges has the names of changes used again after n, which must be more than twice
// as many as are ever pending.
func (t *Table) NameChanges(n uint64) { t.changes = n }

// ForgetFloor forgets a partition's floor, the highest fence seen for it, so that the next
// fence is checked against the owner key. Call it when nobody owns the partition.
func (t *Table) ForgetFloor(group, topic string, partition int32) {
	t.forgetFloors(group, func(p registry.TopicPartition) bool { return p.Topic == topic && p.Number == partition })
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
