package migrate

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// readStores collects the facts of a group that moves to the store to. It reads the members and the
// record first, then the source store, and the target last. A member that had applied the
// record then has committed to the target whatever the source shows. If the registry is the source,
// its offsets come with the members.
//
// In a Kafka group it reads the topic last. Commits go there first, so its offsets are then no
// older than the keys that they replace, even if a member rewinds.
//
// Asking for a coordinator creates the offsets topic. Unless create is set, it does not ask
// if that topic is missing, because it can hold no offsets.
func (m *Migrator) readStores(ctx context.Context, group, to string, create bool) (Facts, error) {
	f := Facts{Group: group}
	inRegistry, err := m.readMembers(ctx, &f, to != registry.StorageRegistry)
	if err != nil {
		return f, fmt.Errorf("read the keys of group %s: %w", group, err)
	}
	if !create {
		exists, err := client.HasOffsetsTopic(ctx, m.Store, m.Root)
		if err != nil {
			return f, err
		}
		f.unasked = !exists
	}
	var found map[registry.TopicPartition]Value
	readTopic := func() error {
		if f.unasked {
			return nil
		}
		err := m.readHold(ctx, &f)
		if err == nil {
			found, err = m.Topic.Fetch(ctx, group)
		}
		if err == nil {
			err = m.readKafkaMembers(ctx, &f)
		}
		if err != nil && ctx.Err() == nil {
			f.TopicErr, err = err, nil
		}
		return err
	}
	readRegistry := func() (err error) {
		if to == registry.StorageRegistry {
			inRegistry, _, err = m.readAtOnce(ctx, m.offsetReads(group)...)
		}
		m.addOffsets(&f, slices.Concat(inRegistry...))
		return err
	}
	order := []func() error{readRegistry, readTopic}
	if to == registry.StorageRegistry && f.classicAt == 0 {
		order = []func() error{readTopic, readRegistry}
	}
	for _, one := range order {
		if err := one(); err != nil {
			return f, fmt.Errorf("read the offsets of group %s: %w", group, err)
		}
	}
	if err := m.addTopic(ctx, &f, found); err != nil {
		return f, fmt.Errorf("read the topics of group %s: %w", group, err)
	}
	slices.SortFunc(f.Rows, func(a, b Row) int { return registry.ComparePartitions(a.Partition, b.Partition) })
	return f, nil
}

// readMembers reads everything but the offsets, at one revision. If withOffsets is set, it also returns the keys of offsetReads.
func (m *Migrator) readMembers(ctx context.Context, f *Facts, withOffsets bool) (inRegistry [][]registry.KV, _ error) {
	paths := m.Root.Group(f.Group)
	const brokers, config, others = 0, 1, 2 // places in reads
	reads := []registry.Op{prefixed(m.Root.Brokers()), registry.Get(m.Root.GroupConfig(f.Group)),
		prefixed(paths.IDs()), prefixed(paths.Owners()), prefixed(paths.Storages()), prefixed(paths.Resets()), prefixed(paths.Joinings()),
		registry.Get(paths.Migration()), registry.Get(paths.Protocol()), registry.Get(paths.Mixed())}
	end := len(reads)
	if withOffsets {
		reads = append(reads, m.offsetReads(f.Group)...)
	}
	found, revision, err := m.readAtOnce(ctx, reads...)
	if err != nil {
		return nil, err
	}
	listed := slices.Concat(found[others:end]...)
	g := keys.Parse(m.Root, f.Group, listed)
	f.keys, f.Revision, f.Brokers, f.Members = g, revision, len(found[brokers]), membersOf(g)
	if err := m.markZooKeeperMembers(ctx, f, g); err != nil {
		return nil, err
	}
	f.Record, f.RecordAt, f.RecordErr = g.Migration.Valid(), g.Migration.ModRevision, g.Migration.Err
	f.classicAt, f.resets = g.Protocol.CreateRevision, map[registry.Partition]Value{}
	f.kafkaMembers, f.undescribed = standInsOf(g), f.classicAt != 0
	f.mixedAt = g.Mixed.CreateRevision
	for _, kv := range listed {
		if at := m.Root.Locate(kv.Key); at.Kind == registry.KindJoining && len(kv.Value) == 0 { // a value is a refusal
			f.joining = append(f.joining, at.Member)
		}
	}
	for _, k := range g.Resets {
		f.Resets = append(f.Resets, k.Partition)
		if k.Err == nil {
			f.resets[k.Partition] = Value{Offset: k.Record.Offset, Revision: k.ModRevision}
		}
	}
	f.handed = handedOf(g)
	for _, kv := range found[config] {
		if rec, err := registry.ParseGroupConfig(kv); err != nil {
			m.warn(err)
		} else {
			f.DualCommit = registry.DualCommit(rec)
		}
	}
	return found[end:], nil
}

// offsetReads read a group's offsets in the registry, and their epochs.
func (m *Migrator) offsetReads(group string) []registry.Op {
	paths := m.Root.Group(group)
	return []registry.Op{prefixed(paths.Offsets()), prefixed(paths.Epochs())}
}

// addOffsets adds a row for each offset among the keys of offsetReads.
func (m *Migrator) addOffsets(f *Facts, kvs []registry.KV) {
	g := keys.Parse(m.Root, f.Group, kvs)
	f.withClients.Offsets, f.withClients.Epochs = g.Offsets, g.Epochs
	for _, p := range g.Problems {
		if p.Misnamed {
			m.warn(p.Err) // it names no partition, so there is nothing to copy
		}
	}
	for _, k := range g.Offsets {
		v := none()
		v.Revision, v.Problem = k.ModRevision, k.Err
		if k.Err == nil {
			v.Offset = k.Record
		}
		f.Rows = append(f.Rows, Row{Partition: k.Partition, InRegistry: v, InTopic: none()})
	}
	for _, k := range g.Empty {
		f.Rows = append(f.Rows, Row{Partition: k.Partition, InRegistry: Value{Offset: offsets.None, Revision: k.ModRevision}, InTopic: none()})
	}
}

// readAtOnce does up to registry.MaxTxnOps reads in one request, and so at one revision. It returns the keys of each.
func (m *Migrator) readAtOnce(ctx context.Context, reads ...registry.Op) (found [][]registry.KV, revision int64, _ error) {
	res, err := m.Store.Txn(ctx, registry.Txn{Then: reads})
	if err != nil {
		return nil, 0, err
	}
	for _, item := range res.Items {
		found = append(found, item.KVs)
	}
	return found, res.Revision, nil
}

// prefixed reads all keys that begin with prefix.
func prefixed(prefix string) registry.Op {
	return registry.Op{Kind: registry.OpGet, Key: prefix, Prefix: true}
}

// readTopicKeys returns the records of those of the topics that exist.
func (m *Migrator) readTopicKeys(ctx context.Context, names []string) (map[string]registry.KV, error) {
	records := map[string]registry.KV{}
	for part := range slices.Chunk(names, registry.MaxNested) {
		reads := make([]registry.Op, len(part))
		for i, name := range part {
			reads[i] = registry.Get(m.Root.Topic(name))
		}
		found, _, err := m.readAtOnce(ctx, reads...)
		if err != nil {
			return nil, err
		}
		for i, kvs := range found {
			if len(kvs) > 0 {
				records[part[i]] = kvs[0]
			}
		}
	}
	return records, nil
}

// get reads one key at a revision, and returns nil if it did not exist.
func (m *Migrator) get(ctx context.Context, key string, revision int64) (*registry.KV, error) {
	res, err := m.Store.Range(ctx, registry.RangeRequest{Key: key, Revision: revision})
	if err != nil || len(res.KVs) == 0 {
		return nil, err
	}
	return &res.KVs[0], nil
}

// membersOf includes consumers that have only a storage key: they are about to register.
func membersOf(g *keys.Group) []Member {
	var list []Member
	for id, k := range g.Storages {
		list = append(list, Member{ID: id, Storage: k.Valid(), Problem: k.Err})
	}
	for id, k := range g.Members {
		if _, listed := g.Storages[id]; !listed && k.Record.StandIn == nil {
			list = append(list, Member{ID: id})
		}
	}
	for _, p := range g.Problems {
		if p.Misnamed && (strings.HasPrefix(p.Key, g.Paths.IDs()) || strings.HasPrefix(p.Key, g.Paths.Storages())) {
			list = append(list, Member{ID: p.Key, Problem: p.Err})
		}
	}
	slices.SortFunc(list, func(a, b Member) int { return strings.Compare(a.ID, b.ID) })
	return list
}

// handedOf returns the partitions of a mixed group's Kafka members.
func handedOf(g *keys.Group) map[registry.Partition]bool {
	handed := map[registry.Partition]bool{}
	for _, k := range g.Owners {
		_, _, handed[k.Partition] = rebalance.ParseThread(k.Record, func(id string) bool { return g.Members[id].Record.StandIn != nil })
	}
	return handed
}

// standInsOf returns the Kafka members of a mixed group.
func standInsOf(g *keys.Group) (list []kafkaMember) {
	for _, k := range g.Members {
		if s := k.Record.StandIn; s != nil {
			list = append(list, kafkaMember{s.Member, s.Protocol})
		}
	}
	slices.SortFunc(list, func(a, b kafkaMember) int { return strings.Compare(a.id, b.id) })
	return list
}

// addTopic adds the offsets topic's values to the rows, and a row for each other partition of
// the same topics. It marks the partitions that do not exist.
func (m *Migrator) addTopic(ctx context.Context, f *Facts, found map[registry.TopicPartition]Value) error {
	topics, made, hidden := map[string]*registry.TopicRecord{}, map[string]int64{}, map[string]bool{}
	for _, r := range f.Rows {
		topics[r.Topic] = nil
	}
	for p := range found {
		topics[p.Topic] = nil
	}
	for p := range f.resets {
		topics[p.Topic] = nil
	}
	records, err := m.readTopicKeys(ctx, slices.Sorted(maps.Keys(topics)))
	if err != nil {
		return err
	}
	for name := range topics {
		kv, exists := records[name]
		if !exists {
			hidden[name] = f.hold != nil // the mirror deletes offsets with their topic, so these are imported
			continue
		}
		_, rec, ok, err := m.Root.ParseTopic(kv)
		if err != nil || !ok {
			return fmt.Errorf("topic %s: %w", name, err)
		}
		hidden[name] = rec.Gone != ""
		if !hidden[name] {
			topics[name], made[name] = &rec, kv.CreateRevision
		}
	}
	index := map[registry.Partition]int{}
	for i, r := range f.Rows {
		index[r.Partition] = i
		f.Rows[i].Gone, f.Rows[i].hidden = true, hidden[r.Topic]
	}
	for name, rec := range topics {
		if rec == nil {
			continue
		}
		id := rec.ID()
		for _, p := range rec.List(name) {
			i, ok := index[p]
			if !ok {
				i = len(f.Rows)
				f.Rows = append(f.Rows, Row{Partition: p, InRegistry: none()})
			}
			f.Rows[i].Gone, f.Rows[i].InTopic, f.Rows[i].made = false, none(), made[name]
			f.Rows[i].mirrored = rec.Kafka
			f.Rows[i].topicID = id
			f.Rows[i].InRegistry.Epoch = offsets.EpochOf(f.withClients.EpochOf(p, f.Rows[i].InRegistry.Offset, id))
			key := registry.TopicPartition{Topic: name, Number: p.Number}
			if v, ok := found[key]; ok {
				f.Rows[i].InTopic = v
				delete(found, key)
			}
		}
	}
	for p, v := range found {
		f.Rows = append(f.Rows, Row{Partition: registry.Partition{Topic: p.Topic, Home: -1, Number: p.Number}, InRegistry: none(),
			InTopic: v, Gone: true})
	}
	// Workers read their checkpoints from the registry in every phase, so no step may see those keys.
	all := len(f.Rows)
	f.Rows = slices.DeleteFunc(f.Rows, func(r Row) bool { return topics[r.Topic] != nil && topics[r.Topic].NoLog })
	f.checkpoints = len(f.Rows) < all
	return nil
}
