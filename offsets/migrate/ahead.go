package migrate

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// In phase dual the larger offset counts. That is wrong for an offset that the store which the group
// does not use had before: another client may have committed it, or the group has stepped back since.

// unread has the number of records that a group would skip in each partition.
type unread map[registry.Partition]int64

// read is readStores, and also finds the records that phase dual would skip, and unregistered readers.
func (m *Migrator) read(ctx context.Context, group, to string, create bool) (Facts, error) {
	if err := m.Root.Check(ctx, m.Store, nil); err != nil {
		return Facts{}, err
	}
	once := func() (Facts, error) {
		f, err := m.readStores(ctx, group, to, create)
		if err == nil {
			f.unread, err = m.readUnread(ctx, f)
		}
		if err == nil {
			f.unregistered, err = keys.ReadReaders(ctx, m.Store, m.Root, group, m.now())
		}
		if err == nil {
			f.side, err = cutover.ReadGroup(ctx, m.Store, m.Root, group)
		}
		if err == nil && len(f.behindInKafka()) > 0 {
			f.copies, err = cutover.ReadCurrentCopies(ctx, m.Store, m.Root, group)
		}
		return f, err
	}
	first, err := once()
	if err != nil || len(first.unread)+len(first.findUncopied()) == 0 || len(first.Members) == 0 {
		return first, err
	}
	// A member that commits to both stores may have reached only one so far.
	if err := m.pause(ctx); err != nil {
		return first, err
	}
	f, err := once()
	due := map[registry.Partition]int64{}
	for _, r := range first.Rows {
		due[r.Partition] = max(r.InRegistry.Offset, r.InTopic.Offset)
	}
	suspect := map[registry.Partition]bool{}
	for _, p := range first.findUncopied() {
		suspect[p] = true
	}
	for _, r := range f.Rows {
		if suspect[r.Partition] && r.behind(registry.StorageTopic) && r.InTopic.Offset < due[r.Partition] {
			f.uncopied = append(f.uncopied, r.Partition)
		}
		if min(r.InRegistry.Offset, r.InTopic.Offset) >= due[r.Partition] {
			delete(f.unread, r.Partition)
		}
	}
	return f, err
}

// behindInKafka returns the partitions in which the Kafka behind the daemons has a smaller offset than the registry.
func (f Facts) behindInKafka() (list []registry.Partition) {
	if f.hold == nil || f.coordinated() {
		return nil
	}
	for _, r := range f.Rows {
		if r.InTopic.present() && r.behind(registry.StorageTopic) {
			list = append(list, r.Partition)
		}
	}
	return list
}

// followRewind has the daemons lower the group's offset keys where the group was rewound at Kafka, and then reads the facts again.
// The daemons would do that by themselves within a minute, but a copy of the larger offsets to Kafka would first undo the rewind.
func (m *Migrator) followRewind(ctx context.Context, f Facts, o Options) (Facts, error) {
	if o.DryRun || !f.copies.Inspected {
		return f, nil
	}
	if _, err := cutover.Recopy(ctx, m.Store, m.Root, f.Group); err != nil {
		return f, fmt.Errorf("find out whether group %s was rewound at Kafka: %w", f.Group, err)
	}
	return m.read(ctx, f.Group, registry.StorageTopic, false)
}

// rewindRefusals refuses to copy the registry's offsets while Kafka's own clients have had the group last and have left smaller ones.
// After followRewind that is still so if Kafka's offsets are outside the log, or may belong to another group of the same name.
func (f Facts) rewindRefusals(force Force) []Refusal {
	rewound := f.behindInKafka()
	if !f.copies.AtKafka || len(rewound) == 0 || force[ByAhead] {
		return nil
	}
	return []Refusal{{ByAhead, fmt.Sprintf("the group last ran at Kafka, which has smaller offsets of %s, as after a rewind, so it would skip records at the registry's: "+
		"try again, because the daemons follow a rewind within the log; or choose the offsets with muster offsets reset; if the registry's are right, add --force ahead", namesOf(rewound))}}
}

// findUncopied returns the partitions whose owners may write to etcd themselves, and ignore phase dual.
// A program that uses offsets.Registry does.
func (f Facts) findUncopied() (list []registry.Partition) {
	silent := f.silent() // sorted, as the members are
	if f.Phase() != registry.StorageDual || f.TopicErr != nil || len(silent) == 0 {
		return nil
	}
	isSilent := func(id string) bool {
		_, found := slices.BinarySearch(silent, id)
		return found
	}
	suspect := map[registry.Partition]bool{}
	for _, k := range f.keys.Owners {
		_, _, suspect[k.Partition] = rebalance.ParseThread(k.Record, isSilent)
	}
	for _, r := range f.Rows {
		if suspect[r.Partition] && r.InRegistry.Revision > f.RecordAt && r.behind(registry.StorageTopic) {
			list = append(list, r.Partition)
		}
	}
	return list
}

func (m *Migrator) readUnread(ctx context.Context, f Facts) (unread, error) {
	if f.coordinated() || f.RecordErr != nil || f.Phase() == registry.StorageDual || len(f.Behind(f.Phase())) == 0 {
		return nil, nil
	}
	positions, err := m.readPositions(ctx, f)
	if err != nil {
		return nil, err
	}
	openToOthers := f.hold != nil && !(f.hold.Held && len(f.Members) > 0)
	found := unread{}
	for _, r := range f.Rows {
		if n := positions.Unread(r.Partition, r.InRegistry.Offset, r.InTopic.Offset, openToOthers); n > 0 && r.behind(f.Phase()) {
			found[r.Partition] = n
		}
	}
	return found, nil
}

// readPositions returns the facts by which the tools choose between the offsets of a group without Kafka members.
func (m *Migrator) readPositions(ctx context.Context, f Facts) (*keys.Positions, error) {
	kvs, _, err := registry.List(ctx, m.Store, m.Root.Group(f.Group).Prefix(), 0)
	if err != nil {
		return nil, fmt.Errorf("read the keys of group %s: %w", f.Group, err)
	}
	mirrored := map[string]int64{}
	for _, r := range f.Rows {
		if r.mirrored {
			mirrored[r.Topic] = r.made
		}
	}
	return keys.Parse(m.Root, f.Group, slices.Concat(f.sessions, kvs)).Positions(false, mirrored), nil
}

// describe words the refusal for a group that uses one store.
func (u unread) describe(group, uses string, inKafka bool) string {
	var records int64
	for _, n := range u {
		records += n
	}
	own, other, command := "the registry", "the topic", "migrate"
	if inKafka {
		other = "Kafka"
	}
	if uses == registry.StorageTopic {
		own, other = other, own
		command = "migrate rollback"
	}
	command = "muster offsets " + command + " " + safetext.ShellWord(group)
	return fmt.Sprintf("%s is ahead of %s on %s, so the group would skip %s: to read them, stop its consumers and run %s --force backwards; "+
		"if it has read them or does not need them, run %[5]s --force ahead",
		other, own, namesOf(slices.SortedFunc(maps.Keys(u), registry.ComparePartitions)), safetext.Count(int(records), "record"), command)
}

// refuseForeign fails if the first Kafka members of a registry group would start at larger offsets
// that were committed at Kafka itself. writes are those of the settlement.
func (m *Migrator) refuseForeign(ctx context.Context, f Facts, writes []Write) error {
	if f.Record != nil && f.Record.Phase != registry.StorageRegistry {
		return nil
	}
	found := unread{}
	for _, r := range f.Rows {
		_, reset := f.resets[r.Partition]
		if r.InRegistry.present() && r.InRegistry.Revision < f.classicAt && r.behind(registry.StorageRegistry) && !reset {
			found[r.Partition] = r.InTopic.Offset - r.InRegistry.Offset
		}
	}
	for _, w := range writes {
		delete(found, w.Partition)
	}
	if len(found) == 0 {
		return nil
	}
	if id, err := registry.KafkaClusterID(ctx, m.Store, m.Root); err != nil || id == "" {
		return err
	}
	return refusedError(f.Group, []Refusal{{ByAhead, found.describe(f.Group, registry.StorageRegistry, true)}})
}
