package migrate

import (
	"context"
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// This file has the rules for groups with Kafka members. A mixed group's offsets move like those
// of a registry group. Under the protocol key the topic's offsets count, and only members change them.

// A Describer asks coordinators about Kafka groups; *Coordinator and each [Holder] are one.
type Describer interface {
	DescribeClassic(ctx context.Context, groups ...string) map[string]groupapi.Classic
}

// A kafkaMember is a Kafka client in the group.
type kafkaMember struct {
	id   string // at the coordinator
	kind string // classic or consumer
}

// coordinated reports whether the group is a Kafka group or a mixed one.
func (f Facts) coordinated() bool { return f.classicAt != 0 || f.mixedAt != 0 }

// readKafkaMembers asks for the members of a Kafka group. Those of a mixed group have stand-ins.
func (m *Migrator) readKafkaMembers(ctx context.Context, f *Facts) error {
	describer, ok := m.Topic.(Describer)
	if !ok {
		describer = m.Holder
	}
	if f.classicAt == 0 || describer == nil {
		return nil
	}
	found := describer.DescribeClassic(ctx, f.Group)[f.Group]
	if found.Err != nil {
		return fmt.Errorf("describe group %s: %w", f.Group, found.Err)
	}
	f.kafkaMembers, f.undescribed = nil, false
	for _, member := range found.Members {
		kind := groupkind.Classic
		if found.Consumer && !member.UsesClassic {
			kind = groupkind.Consumer
		}
		f.kafkaMembers = append(f.kafkaMembers, kafkaMember{member.ID, kind.String()})
	}
	return nil
}

func (f Facts) kafkaMemberIDs() (ids []string) {
	for _, m := range f.kafkaMembers {
		ids = append(ids, m.id)
	}
	return ids
}

// oldMemberIDs returns the registry members, and the consumers that wait to become one.
func (f Facts) oldMemberIDs() []string {
	ids := slices.Clone(f.joining)
	for _, m := range f.Members {
		ids = append(ids, m.ID)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// awaitsCoordinator reports whether a key of the coordinator is in the way of a step that strands
// nobody. Such a key outlasts the last member of a kind until the offsets are handed over.
func (f Facts) awaitsCoordinator(step Step) bool {
	return step.Final && (f.mixedAt != 0 || f.classicAt != 0 && step.To == registry.StorageRegistry)
}

// recordedUnderKey reports whether the migration record is newer than the protocol key. Its writer
// has then made sure that the topic has all offsets that count.
func (f Facts) recordedUnderKey() bool { return f.classicAt != 0 && f.RecordAt > f.classicAt }

// unsettled returns the partitions of a Kafka group whose keys may still count, because they are
// from before its first member and [Migrator.Settle] has not carried them.
func (f Facts) unsettled() (list []registry.Partition) {
	if f.recordedUnderKey() {
		return nil
	}
	for _, r := range f.Rows {
		early := !r.Gone && r.InRegistry.present() && r.keyRevision() < f.classicAt
		if early && (f.Phase() != registry.StorageDual || r.keyRevision() >= r.made && r.behind(registry.StorageTopic)) {
			list = append(list, r.Partition)
		}
	}
	return list
}

// dropStaleKeys deletes the offset keys that the topic overrides, before a Kafka group enters phase
// dual. There the larger offset counts, and an old consumer may join at once. To overwrite the keys
// would not do: a member can rewind in the topic alone until its coordinator knows the phase.
// Without a key, every consumer looks in the topic.
//
// It stops if the record or the protocol key has changed, which also fails the caller's write.
func (m *Migrator) dropStaleKeys(ctx context.Context, f Facts, r *Result) error {
	if f.classicAt == 0 || f.Phase() == registry.StorageDual {
		return nil
	}
	stale := slices.DeleteFunc(slices.Clone(f.Rows), func(row Row) bool {
		return row.Gone || !row.InRegistry.present() || row.InTopic.Offset == offsets.None
	})
	paths := m.Root.Group(f.Group)
	for part := range slices.Chunk(stale, registry.MaxNested/2) {
		t := registry.Txn{If: m.sameRules(f)}
		for _, row := range part {
			t.Then = append(t.Then, registry.Delete(paths.Offset(row.Partition)), registry.Delete(paths.Epoch(row.Partition)))
		}
		if res, err := m.Store.Txn(ctx, t); err != nil || !res.Succeeded {
			return err
		}
		for _, row := range part {
			r.dropped[row.Partition] = row.InRegistry.Offset
		}
	}
	return nil
}
