package migrate

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// TimedTopic is a Topic that knows when its offsets were committed.
type TimedTopic interface {
	Topic
	// CommittedAt returns the time of an offset of the last Fetch, in ms since 1970, or -1 if it is unknown.
	CommittedAt(registry.TopicPartition) int64
}

// Settle is for the coordinator of a group of Kafka's group protocol. It calls Settle
// while it holds the group's protocol key: before the first member joins, and after the
// last has left. Settle writes the offset that counts for each partition to the topic,
// then to the registry's existing keys, and then declares phase topic. A group in phase dual
// stays there, so that members of the other kind can still join it.
//
// It needs no phase dual, because the key keeps other committers out. After any error it
// can be called again. With ErrUnusable or ErrRefused it has written nothing. Unless m.Topic is a
// [TimedTopic], no offset in the topic counts as outdated.
func (m *Migrator) Settle(ctx context.Context, group string) error {
	f, err := m.read(ctx, group, registry.StorageTopic, true)
	if err = errors.Join(err, f.TopicErr); err != nil || f.classicAt == 0 {
		return err
	}
	kvs, _, err := registry.List(ctx, m.Store, m.Root.Group(group).Superseded(), 0)
	if err != nil {
		return fmt.Errorf("read the keys of group %s: %w", group, err)
	}
	f.superseded = keys.Parse(m.Root, group, kvs).SupersededOffsets()
	writes, err := f.settlement(m.committedAt)
	if err != nil {
		return err
	}
	if err := m.refuseForeign(ctx, f, writes); err != nil {
		return err
	}
	if len(writes) > 0 {
		if err := firstError(m.Topic.Commit(ctx, group, writes)); err != nil {
			return fmt.Errorf("copy the offsets of group %s to the topic: %w", group, err)
		}
		m.tell("group %s: %s copied to the topic", group, safetext.Count(len(writes), "offset"))
	}
	if err := m.updateKeys(ctx, f); err != nil {
		return fmt.Errorf("copy the offsets of group %s to the registry: %w", group, err)
	}
	return m.declareSettled(ctx, f)
}

// firstError returns err, or else the first error in list.
func firstError(list []error, err error) error {
	if i := slices.IndexFunc(list, func(e error) bool { return e != nil }); err == nil && i >= 0 {
		return list[i]
	}
	return err
}

// committedAt returns the time of a row's offset in the topic, or -1 if it is unknown.
func (m *Migrator) committedAt(r Row) int64 {
	if topic, timed := m.Topic.(TimedTopic); timed {
		return topic.CommittedAt(registry.TopicPartition{Topic: r.Topic, Number: r.Number})
	}
	return -1
}

func (r Row) keyRevision() int64 {
	return position.KeyRevision(r.InRegistry.Revision, r.made, r.mirrored)
}

// positionFacts returns the facts by which the offset of a row is chosen.
func (f Facts) positionFacts(r Row, committedAt int64) position.Facts {
	h := position.History{
		Record:       f.Record,
		RecordAt:     f.RecordAt,
		ClaimedAt:    f.classicAt,
		TopicCreated: r.made,
		KeyWritten:   r.keyRevision(),
		CommittedAt:  committedAt,
	}
	h.Superseded, h.HasSuperseded = f.superseded[r.Partition]
	return h.Facts(r.InRegistry.Offset, r.InTopic.Offset)
}

// settlement returns the offsets that the topic lacks. A pending reset counts first.
func (f Facts) settlement(committedAt func(Row) int64) ([]Write, error) {
	var writes []Write
	var problems []string
	for _, r := range f.Rows {
		inRegistry := r.InRegistry.Offset
		if r.InRegistry.Problem != nil {
			inRegistry = math.MaxInt64 // it is in the way if any offset in its place would count
		}
		offset, store := position.Choose(position.FirstJoin, f.positionFacts(r, committedAt(r)), inRegistry, r.InTopic.Offset)
		var epoch offsets.Epoch
		if offset == r.InRegistry.Offset {
			epoch = r.InRegistry.Epoch
		}
		switch reset := f.resets[r.Partition]; {
		case r.Gone:
			continue
		case reset.Revision > r.made:
			offset, epoch = reset.Offset, offsets.Epoch{}
		case store == registry.StorageTopic || !r.InRegistry.present():
			continue
		case r.InRegistry.Problem != nil:
			problems = append(problems, r.InRegistry.Problem.Error())
		}
		lacksEpoch := epoch != (offsets.Epoch{}) && r.InTopic.Epoch == (offsets.Epoch{})
		if offset != r.InTopic.Offset || lacksEpoch {
			writes = append(writes, Write{Partition: r.Partition, Store: registry.StorageTopic, Offset: offset, Epoch: epoch, Previous: r.InTopic})
		}
	}
	if len(problems) > 0 {
		return nil, fmt.Errorf("group %s has %w: %s", f.Group, ErrUnusable, some(problems))
	}
	return writes, nil
}

// updateKeys sets the registry's keys to the topic's offsets, for consumers that read the
// registry in any phase. Without a key, they look in the topic.
func (m *Migrator) updateKeys(ctx context.Context, f Facts) error {
	found, err := m.Topic.Fetch(ctx, f.Group)
	if err != nil {
		return err
	}
	var writes []Write
	for _, r := range f.Rows {
		v, ok := found[registry.TopicPartition{Topic: r.Topic, Number: r.Number}]
		outdated := r.InRegistry.Offset != v.Offset || v.Epoch != (offsets.Epoch{}) && v.Epoch != r.InRegistry.Epoch
		if ok && v.Offset >= 0 && !r.Gone && r.InRegistry.Revision != 0 && outdated {
			r.InTopic = v
			writes = append(writes, r.write(registry.StorageRegistry))
		}
	}
	return firstError(m.carryToRegistry(ctx, f, writes))
}

// declareSettled writes the record even if the phase is unchanged. Its revision and time
// tell the next Settle which offsets are newer. In phase dual both stores get each commit, so that
// record stays as it is. So does an operator's record of phase topic in a group without keys, because
// a daemon of Muster 0.10 may otherwise evict that group.
func (m *Migrator) declareSettled(ctx context.Context, f Facts) error {
	paths := m.Root.Group(f.Group)
	t := registry.Txn{
		If:   append(m.sameRules(f), registry.UnmodifiedSince(paths.Resets(), f.Revision)),
		Then: []registry.Op{{Kind: registry.OpDelete, Key: paths.Resets(), Prefix: true}, {Kind: registry.OpDelete, Key: paths.Superseded(), Prefix: true}},
	}
	migrated := f.Record != nil && f.Record.Phase == registry.StorageTopic && !f.Record.Automatic
	hasKeys := slices.ContainsFunc(f.Rows, func(r Row) bool { return r.InRegistry.Revision != 0 })
	if f.Phase() != registry.StorageDual && (!migrated || hasKeys) {
		t.Then = append(t.Then, registry.Put(paths.Migration(), keys.AutomaticMigration(m.now()), 0))
	}
	res, err := m.Store.Txn(ctx, t)
	if err == nil && !res.Succeeded {
		err = errors.New("the group's keys changed meanwhile")
	}
	if err != nil {
		return fmt.Errorf("write the migration record of group %s: %w", f.Group, err)
	}
	return nil
}
