package offsets

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// FetchFallback looks in the group's other store for a reader that has found no offsets for the
// partitions in own, the store to which it commits. It returns the offsets in order. They are
// None if the group has finished migrating to own, because the other store is then stale.
//
// If own is InRegistry, FetchFallback writes a [registry.SupersededRecord] for each offset that
// it finds, so that the reader's commits count as newer. It asks no daemon unless
// __consumer_offsets exists, so it never creates that topic.
func (t *Topic) FetchFallback(ctx context.Context, own Storage, partitions []registry.Partition) ([]Fetched, error) {
	list := slices.Repeat([]Fetched{{Position: Position{Offset: None}}}, len(partitions))
	if own == InBoth || len(partitions) == 0 {
		return list, nil
	}
	other, err := t.otherStore(ctx, own)
	if err != nil {
		return nil, fmt.Errorf("look for the group's other offset store: %w", err)
	}
	if other == nil {
		return list, nil
	}
	// Fetch without fencing tokens. The reader does not commit to the other store, so it has no
	// need to lock earlier owners out of it.
	claims := make([]Claim, len(partitions))
	for i, p := range partitions {
		claims[i].Partition = p
	}
	if own != InRegistry {
		return other.Fetch(ctx, claims)
	}
	list, err = t.fetch(ctx, claims, true)
	t.hangUp(ctx) // the reader commits elsewhere, so the connection would only count against the daemon's limit
	if err == nil {
		err = t.supersede(ctx, partitions, list)
	}
	return list, err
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

// otherStore returns the store that is not own, or nil if it cannot have a valid offset.
func (t *Topic) otherStore(ctx context.Context, own Storage) (Store, error) {
	reads := []registry.Op{registry.Get(t.group.Migration())}
	if own == InRegistry {
		for _, key := range client.OffsetsTopicKeys(t.o.Root) {
			reads = append(reads, registry.Get(key))
		}
	}
	res, err := t.o.Store.Txn(ctx, registry.Txn{Then: reads})
	if err != nil {
		return nil, err
	}
	facts := position.Facts{Own: string(own)}
	if kvs := res.Items[0].KVs; len(kvs) > 0 {
		if rec, err := registry.ParseMigration(kvs[0]); err == nil {
			facts.Phase = rec.Phase
		}
	}
	if rule := position.For(position.Member, facts); rule != position.RegistryFirst && rule != position.TopicFirst {
		return nil, nil
	}
	if own == InTopic {
		return t.since, nil
	}
	if !slices.ContainsFunc(res.Items[1:], func(item registry.TxnItem) bool { return len(item.KVs) > 0 }) {
		return nil, nil
	}
	return t, nil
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
	if storage != m.storage { // offsets expire in the topic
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
