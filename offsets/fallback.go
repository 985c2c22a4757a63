package offsets

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// FetchFallback looks in the group's other store for a reader that has found no offsets for the
// partitions in own, the store to which it commits. It returns the offsets in order. They are
// None if the other store's offset may be ahead of a rewind. After a migration to own that is
// so, unless a daemon has seen the opposite when the offset in own expired.
//
// If own is InRegistry, FetchFallback writes a [registry.SupersededRecord] for each offset that
// it finds, so that the reader's commits count as newer. It asks no daemon unless
// __consumer_offsets exists, so it never creates that topic.
func (t *Topic) FetchFallback(ctx context.Context, own Storage, partitions []registry.Partition) ([]Fetched, error) {
	list := noOffsets(len(partitions))
	if own == InBoth || len(partitions) == 0 {
		return list, nil
	}
	migration, topicExists, err := t.readMigration(ctx, own)
	if err != nil {
		return nil, fmt.Errorf("look for the group's other offset store: %w", err)
	}
	facts := position.Facts{Own: string(own), Phase: phaseIn(migration)}
	if own == InTopic {
		return t.fetchSafeKeys(ctx, facts, partitions)
	}
	if !topicExists || position.For(position.Member, facts) != position.RegistryFirst {
		return list, nil
	}
	ids, err := t.topicIDs(ctx, partitions)
	if err != nil {
		return nil, fmt.Errorf("read the topics of %s: %w", safetext.Count(len(partitions), "partition"), err)
	}
	list, err = t.peek(ctx, partitions, ids)
	if err == nil {
		err = t.supersede(ctx, partitions, list)
	}
	return list, err
}

func noOffsets(n int) []Fetched {
	return slices.Repeat([]Fetched{{Position: Position{Offset: None}}}, n)
}

// topicIDs returns the ids of the partitions' topics. A topic that is missing or unreadable has none.
func (t *Topic) topicIDs(ctx context.Context, partitions []registry.Partition) (map[string]uuid.UUID, error) {
	ids := map[string]uuid.UUID{}
	var reads []registry.Op
	for _, p := range partitions {
		if _, asked := ids[p.Topic]; !asked {
			ids[p.Topic] = uuid.Nil
			reads = append(reads, registry.Get(t.o.Root.Topic(p.Topic)))
		}
	}
	for part := range slices.Chunk(reads, registry.MaxNested) {
		res, err := t.o.Store.Txn(ctx, registry.Txn{Then: part})
		if err != nil {
			return nil, err
		}
		for _, item := range res.Items {
			for _, kv := range item.KVs {
				name, rec, _, _ := t.o.Root.ParseTopic(kv)
				ids[name] = rec.ID()
			}
		}
	}
	return ids, nil
}

// peek reads the topic for a reader that commits to the registry. It sends no fencing tokens,
// because that reader has no need to lock earlier owners out of the topic.
func (t *Topic) peek(ctx context.Context, partitions []registry.Partition, ids map[string]uuid.UUID) ([]Fetched, error) {
	claims := make([]Claim, len(partitions))
	for i, p := range partitions {
		claims[i] = Claim{Partition: p, TopicID: ids[p.Topic]}
	}
	defer t.hangUp(ctx) // the connection would only count against the daemon's limit
	return t.fetch(ctx, claims, true)
}

// fetchSafeKeys returns those offsets in the registry that may stand in for missing ones in the topic.
func (t *Topic) fetchSafeKeys(ctx context.Context, facts position.Facts, partitions []registry.Partition) (list []Fetched, err error) {
	const readsEach = 4
	for part := range slices.Chunk(partitions, registry.MaxNested/readsEach) {
		var reads []registry.Op
		for _, p := range part {
			reads = append(reads, position.Reads(t.group, p)...)
			reads = append(reads, registry.Get(t.group.SupersededOf(p)), registry.Get(t.o.Root.Topic(p.Topic)))
		}
		res, err := t.o.Store.Txn(ctx, registry.Txn{Then: reads})
		if err != nil {
			return nil, fmt.Errorf("fetch offsets of %s: %w", safetext.Count(len(part), "partition"), err)
		}
		for items := range slices.Chunk(res.Items, readsEach) {
			var topic registry.TopicRecord
			for _, kv := range items[3].KVs {
				_, topic, _, _ = t.o.Root.ParseTopic(kv) // without its id, the offset has no epoch
			}
			key, err := position.InKeys(items, 0, topic.ID())
			found := Fetched{Position: Position{Offset: key.Offset, Revision: key.Revision}, Epoch: EpochOf(key.Epoch), Err: err}
			facts.KeyBehind, facts.KeyAhead = position.AfterExpiry(items[2].KVs, key.Offset)
			if position.For(position.Member, facts) == position.TopicOnly && !topic.NoLog { // no migration moves a checkpoint
				found = Fetched{Position: Position{Offset: None}}
			}
			list = append(list, found)
		}
	}
	return list, nil
}

// FetchNewer is for a reader that has found the offsets inOwn for the partitions in own, the only store
// to which it commits. It returns the offset in the other store for each partition where that is the
// group's effective offset and differs, and otherwise None. It writes nothing.
func (t *Topic) FetchNewer(ctx context.Context, own Storage, partitions []registry.Partition, inOwn []int64) ([]int64, error) {
	newer := slices.Repeat([]int64{None}, len(partitions))
	kvs, topicExists, err := t.readMigration(ctx, own)
	if err != nil {
		return nil, err
	}
	otherIsEmpty := own == InRegistry && !topicExists
	if otherIsEmpty || phaseIn(kvs) == string(own) {
		return newer, nil
	}
	for part := range slices.Chunk(partitions, registry.MaxNested/2) {
		var reads []registry.Op
		for _, p := range part {
			reads = append(reads, registry.Get(t.group.Offset(p)), registry.Get(t.group.SupersededOf(p)))
		}
		res, err := t.o.Store.Txn(ctx, registry.Txn{Then: reads})
		if err != nil {
			return nil, err
		}
		for _, item := range res.Items {
			kvs = append(kvs, item.KVs...)
		}
	}
	g := keys.Parse(t.o.Root, t.o.Group, kvs)
	inKeys := map[registry.Partition]*int64{}
	for _, k := range g.Offsets {
		inKeys[k.Partition] = k.Valid()
	}
	var peeked []Fetched
	if own == InRegistry {
		if peeked, err = t.peek(ctx, partitions, nil); err != nil {
			return nil, err
		}
	}
	positions := g.Positions(false, nil)
	for i, p := range partitions {
		inRegistry, inTopic := position.Value(inKeys[p]), inOwn[i]
		if own == InRegistry {
			inRegistry, inTopic = inOwn[i], peeked[i].Offset
		}
		if effective, _ := positions.Rule(p, inTopic).Apply(inRegistry, inTopic); effective != inOwn[i] {
			newer[i] = effective
		}
	}
	return newer, nil
}

// supersede records that the reader's coming commits to the registry are newer than the offsets
// found in the offsets topic. Otherwise, if Kafka clients later took over the group, they would
// start at the larger of the two offsets, even if it is the older one. A full etcd is only
// logged: the reader can start, and none of its commits is stored either.
func (t *Topic) supersede(ctx context.Context, partitions []registry.Partition, found []Fetched) error {
	var ops []registry.Op
	for i, f := range found {
		if f.Err == nil && f.Offset >= 0 {
			ops = append(ops, t.group.Supersede(partitions[i], f.Offset, nil))
		}
	}
	for part := range slices.Chunk(ops, registry.MaxTxnOps) {
		switch _, err := t.o.Store.Txn(ctx, registry.Txn{Then: part}); {
		case errors.Is(err, registry.ErrNoSpace):
			t.o.Logger.Warn("cannot note that the group goes on in the registry", "error", err)
			return nil
		case err != nil:
			return fmt.Errorf("note that the group goes on in the registry: %w", err)
		}
	}
	return nil
}

// readMigration reads the key of the group's migration record. If own is InRegistry, it also reports
// whether the offsets topic exists.
func (t *Topic) readMigration(ctx context.Context, own Storage) (kvs []registry.KV, topicExists bool, err error) {
	reads := []registry.Op{registry.Get(t.group.Migration())}
	if own == InRegistry {
		reads = append(reads, client.ReadOffsetsTopic(t.o.Root)...)
	}
	res, err := t.o.Store.Txn(ctx, registry.Txn{Then: reads})
	if err != nil {
		return nil, false, err
	}
	return res.Items[0].KVs, slices.ContainsFunc(res.Items[1:], func(item registry.TxnItem) bool { return len(item.KVs) > 0 }), nil
}

// phaseIn returns the phase in the result of readMigration, or "" if there is no readable record.
func phaseIn(kvs []registry.KV) string {
	for _, kv := range kvs {
		if rec, err := registry.ParseMigration(kv); err == nil {
			return rec.Phase
		}
	}
	return ""
}

// Resume returns the offsets at which to start reading. It is like Fetch, but takes an offset
// from the group's other store if m's store has none; see [Topic.FetchFallback]. If m's store
// is the registry, Resume skips that step for topics without a log, so that they can be used
// without a daemon. After an operator's migration, it reads the stores of the phase.
func (m *Manual) Resume(ctx context.Context, claims ...Claim) (map[registry.Partition]int64, error) {
	if err := m.checkRoot(ctx); err != nil {
		return nil, err
	}
	r, err := m.newRoute(ctx)
	if err != nil {
		return nil, err
	}
	storage := m.storage
	if r.phase != "" && !r.automatic {
		storage = Storage(r.phase)
	}
	list, err := m.fetch(ctx, storage, claims)
	if err != nil {
		return nil, err
	}
	if storage != m.storage && storage != InTopic { // FetchFallback knows when a key may stand in for the topic's offset
		own, err := m.fetch(ctx, m.storage, slices.DeleteFunc(slices.Clone(claims), func(c Claim) bool { return list[c.Partition] != None }))
		if err != nil {
			return nil, err
		}
		maps.Copy(list, own)
	}
	missing := map[string][]registry.Partition{}
	for p, offset := range list {
		if offset == None {
			missing[p.Topic] = append(missing[p.Topic], p)
		}
	}
	o := &m.topic.o
	for topic, partitions := range missing {
		kv, _, err := registry.GetKey(ctx, o.Store, o.Root.Topic(topic))
		if err != nil {
			return nil, fmt.Errorf("read topic %s: %w", topic, err)
		}
		if kv != nil && storage == InRegistry {
			if _, rec, _, _ := o.Root.ParseTopic(*kv); rec.NoLog {
				continue
			}
		}
		found, err := m.awaitStable(ctx, func() ([]Fetched, error) { return m.topic.FetchFallback(ctx, storage, partitions) })
		if err != nil {
			return nil, err
		}
		for i, p := range partitions {
			if found[i].Err != nil {
				return nil, found[i].Err
			}
			list[p] = found[i].Offset
		}
	}
	return list, nil
}
