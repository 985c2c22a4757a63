package offsetroute

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/refusal"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// The next members of a stopped group start at its last commit, whichever store that went to. The
// stores have no common clock, so this file keeps their order in the registry: a commit to the
// topic replaces the offset key, and a registry.SupersededRecord says which offset in the topic
// the key is newer than.

// replaceKeys writes commits that the topic has stored to the offset keys that exist, and withdraws
// older requests to reset them. Members own their keys, so it leaves a running group alone.
func (r *Router) replaceKeys(ctx context.Context, group string, by replacer, commits []api.OffsetCommit, conds ...registry.Cond) error {
	var connected time.Time
	if s := offsetstore.SenderOf(commits); s != nil {
		connected = s.Connected
	}
	if r.opts.Roster != nil {
		r.opts.Roster.Start() // it calls SawOffsetKey
	}
	if !r.modes.mayHaveKeys(ctx, group, connected) {
		return nil
	}
	running, err := r.hasMembers(ctx, group, connected, commits)
	if running || err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	for part := range slices.Chunk(storedPartitions(commits), registry.MaxNested/keysEach) {
		backoff := pause.Backoff{Min: time.Millisecond, Max: coordinatorRetry}
		again, err := r.replaceSomeKeys(ctx, group, by, part, conds)
		for again && err == nil {
			backoff.Wait(ctx) // another writer of the keys gets its turn
			again, err = r.replaceSomeKeys(ctx, group, by, part, conds)
		}
		if err != nil {
			return keysError(err)
		}
	}
	return nil
}

// keysEach is how many keys of a partition replaceSomeKeys reads.
const keysEach = 4

// A replacer describes the request whose commits replace keys.
type replacer struct {
	version int16
	resets  bool // see offsetstore.IsReset
}

// replaceSomeKeys is replaceKeys for one transaction. It reports whether a key changed meanwhile.
func (r *Router) replaceSomeKeys(ctx context.Context, group string, by replacer, partitions []registry.Partition, conds []registry.Cond) (again bool, err error) {
	paths := r.opts.Root.Group(group)
	read := registry.Txn{If: []registry.Cond{keys.None(paths.IDs())}}
	for _, p := range partitions {
		read.Then = append(read.Then, registry.Get(paths.Offset(p)), registry.Get(paths.SupersededOf(p)), registry.Get(paths.Reset(p)), registry.Get(paths.Epoch(p)))
	}
	res, err := r.opts.Store.Txn(ctx, read)
	if err != nil || !res.Succeeded {
		return false, err
	}
	// Read the topic second, and copy what it has now: a later commit may have overtaken this one.
	inTopic, err := r.fetchAll(ctx, group, partitions)
	if err != nil {
		return false, err
	}
	write := registry.Txn{If: slices.Concat(read.If, conds)}
	for i, p := range partitions {
		key, record, requests := res.Items[i*keysEach].KVs, res.Items[i*keysEach+1].KVs, res.Items[i*keysEach+2].KVs
		for _, kv := range requests {
			write.Then = append(write.Then, registry.Delete(kv.Key))
		}
		if len(key) == 0 {
			r.modes.noteMissingKey(group, res.Revision)
			continue
		}
		if err := inTopic[i].Err; err != nil { // the old key would count after the commit
			return false, fmt.Errorf("read the offset of %s in the topic: %w", safetext.Partition(p.Topic, p.Number), err)
		}
		write.If = append(write.If, registry.ModifiedAt(key[0].Key, key[0].ModRevision))
		write.Then = append(write.Then, replaceKey(paths, p, inTopic[i].Offset, by.version, key[0], record)...)
		epoch := res.Items[i*keysEach+3].KVs
		stored, _, _ := position.InKey(key)
		outdated := len(epoch) > 0 && (by.resets || stored != inTopic[i].Offset)
		if f := inTopic[i]; f.Offset < 0 {
			write.Then = append(write.Then, registry.Delete(paths.Epoch(p)))
		} else if outdated || addsEpoch(f, epoch) {
			write.Then = append(write.Then, paths.SetEpoch(p, f.Offset, f.Epoch, f.TopicID))
		}
	}
	if len(write.Then) == 0 {
		return false, nil
	}
	res, err = r.opts.Store.Txn(ctx, write)
	return !res.Succeeded, err
}

// fetchAll reads the offsets of partitions in the topic, wherever the group is coordinated.
func (r *Router) fetchAll(ctx context.Context, group string, partitions []registry.Partition) ([]api.OffsetFetch, error) {
	topics := r.opts.Cluster.Snapshot().Topics
	list := make([]api.OffsetFetch, len(partitions))
	for i, p := range partitions {
		topic, _ := topics.Get(p.Topic)
		list[i] = api.OffsetFetch{Topic: p.Topic, TopicID: topic.ID, Partition: p.Number, Home: p.Home, Offset: offsets.None, Epoch: -1}
	}
	return list, afterLoading(ctx, func() error { return r.peer.fetch(ctx, group, list, toCompare) })
}

// hasMembers reports whether a group has members in the registry. The daemon's copy can still show
// one that has just left, so it asks etcd, unless the connection goes on committing as a member does. If
// that fails, so does the commit: it may be a reset, which the old key would undo.
func (r *Router) hasMembers(ctx context.Context, group string, connected time.Time, commits []api.OffsetCommit) (bool, error) {
	paths := r.opts.Root.Group(group)
	if !r.showsMembers(ctx, paths) {
		return false, nil
	}
	if r.modes.membersSince(group, connected) && r.outsiders.continues(group, commits) {
		return true, nil
	}
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	// Without a Get, etcd would compare the keys on one member, which may be behind too.
	res, err := r.opts.Store.Txn(ctx, registry.Txn{If: []registry.Cond{keys.None(paths.IDs())}, Then: []registry.Op{registry.Get(paths.Migration())}})
	if err != nil {
		return false, keysError(err)
	}
	if !res.Succeeded {
		r.modes.noteMembers(group, began)
	}
	return !res.Succeeded, nil
}

// showsMembers reports whether the daemon's copy of the registry has members of a group.
func (r *Router) showsMembers(ctx context.Context, paths registry.GroupPaths) bool {
	if r.opts.Roster == nil {
		return false
	}
	known, err := r.opts.Roster.Keys(ctx, false)
	return err == nil && len(known.WithPrefix(paths.IDs())) > 0
}

// replaceKey returns the operations that copy an offset to a partition's key.
func replaceKey(paths registry.GroupPaths, p registry.Partition, offset int64, version int16, key registry.KV, record []registry.KV) []registry.Op {
	if offset < 0 {
		return []registry.Op{registry.Delete(key.Key), registry.Delete(paths.SupersededOf(p))}
	}
	stored, err := registry.ParseOffset(key)
	var version0 *int64
	if version == 1 && err == nil {
		version0 = new(version0Offset(key, stored, record))
	}
	ops := []registry.Op{paths.Supersede(p, offset, version0)}
	switch {
	case err != nil || stored != offset:
		return append(ops, registry.Put(key.Key, registry.FormatOffset(offset), 0))
	case len(record) > 0 && slices.Equal(record[0].Value, ops[0].Value):
		return nil // an idle client repeats its commit
	}
	return ops
}

// version0Offset returns what OffsetFetch version 0 reads from a key that holds offset. In Kafka
// 0.8.2, a commit of version 1 does not change that, and clients compare the two while they migrate.
func version0Offset(key registry.KV, offset int64, record []registry.KV) int64 {
	for _, kv := range record {
		rec, err := registry.ParseSuperseded(kv)
		if err == nil && rec.Version0 != nil && rec.InTopic == offset && key.ModRevision <= kv.ModRevision {
			return *rec.Version0
		}
	}
	return offset
}

// NoteExpiry implements groupcoord.Router. It records for each offset key whether it is ahead of the offset
// that expires, because only a key that is not may take that offset's place.
func (r *Router) NoteExpiry(ctx context.Context, group string, expired []offsets.Committed) error {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	paths := r.opts.Root.Group(group)
	kvs, _, err := registry.List(ctx, r.opts.Store, paths.Offsets(), 0)
	if err != nil || len(kvs) == 0 {
		return err
	}
	known, err := r.modes.read(ctx, group)
	if err != nil {
		return err
	}
	inRegistry := byPartition(keys.Parse(r.opts.Root, group, kvs).Offsets, r.opts.Cluster.Snapshot().Topics)
	var ops []registry.Op
	for _, c := range expired {
		key, ok := inRegistry[registry.TopicPartition{Topic: c.Topic, Number: c.Partition}]
		countsAnyway := known.phase != registry.StorageTopic && key.Record <= c.Offset
		if ok && key.Err == nil && !countsAnyway {
			ops = append(ops, paths.NoteExpiry(key.Partition, key.Record, c.Offset))
		}
	}
	return inParts(ops, registry.MaxNested, func(part []registry.Op) error {
		_, err := r.opts.Store.Txn(ctx, registry.Txn{Then: part})
		return err
	})
}

// SupersedeTopic implements zookeeper.Offsets. It comes before the commit that creates a key: if it
// came afterwards and failed, the client's retry would find the key and look like any other commit.
func (r *Router) SupersedeTopic(ctx context.Context, group string, partitions []registry.Partition) error {
	if !r.topicMayHaveOffsets() {
		return nil
	}
	known, missing, err := r.missingKeys(ctx, group, partitions)
	if err != nil || known.stores(position.ByVersion0).Topic {
		return err
	}
	return r.writeSuperseded(ctx, group, slices.SortedFunc(maps.Keys(missing), registry.ComparePartitions))
}

func (r *Router) writeSuperseded(ctx context.Context, group string, partitions []registry.Partition) error {
	paths := r.opts.Root.Group(group)
	return r.afterTopic(ctx, group, partitions, func(p registry.Partition, inTopic api.OffsetFetch) registry.Op {
		return paths.Supersede(p, inTopic.Offset, nil)
	})
}

// supersedeBefore calls SupersedeTopic for a version 0 commit, unless the writer knows all its keys.
// It runs on the connection's reader, so that commits keep their order.
func (d *dualCommit) supersedeBefore() {
	r := d.r
	d.superseded = !r.topicMayHaveOffsets()
	if d.superseded || r.writer.knowsKeys(d.group, d.commits) {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), registration.CallTimeout)
	defer cancel()
	d.superseded = true
	if err := r.SupersedeTopic(ctx, d.group, storedPartitions(d.commits)); err != nil {
		r.opts.Logger.Warn("offsets cannot be stored in the registry", "group", d.group, "error", err)
		d.fail(err)
	}
}

// supersedeAfter is for keys that were deleted without the writer's knowledge, and that a commit has
// created again. If it fails it deletes them, so that the client's retry creates them too.
func (r *Router) supersedeAfter(ctx context.Context, group string, partitions []registry.Partition) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*registration.CallTimeout)
	defer cancel()
	failure := r.writeSuperseded(ctx, group, partitions)
	if failure == nil {
		return nil
	}
	for _, p := range partitions {
		kv, _, err := registry.GetKey(ctx, r.opts.Store, r.opts.Root.Group(group).Offset(p))
		if err == nil && kv != nil && kv.Version == 1 {
			r.modes.noteMissingKey(group, kv.ModRevision)
			_, err = r.opts.Store.Txn(ctx, registry.Txn{
				If:   []registry.Cond{registry.ModifiedAt(kv.Key, kv.ModRevision)},
				Then: []registry.Op{registry.Delete(kv.Key)},
			})
		}
		if err != nil {
			return errors.Join(failure, err)
		}
	}
	return failure
}

// InheritOffsets implements zookeeper.Offsets. Muster's consumer reads the topic itself if it has no key.
func (r *Router) InheritOffsets(ctx context.Context, group string, partitions []registry.Partition) error {
	if !r.topicMayHaveOffsets() {
		return nil
	}
	known, missing, err := r.missingKeys(ctx, group, partitions)
	if err != nil || known.record != 0 || known.protocol != 0 {
		return err
	}
	paths := r.opts.Root.Group(group)
	return r.afterTopic(ctx, group, slices.SortedFunc(maps.Keys(missing), registry.ComparePartitions), func(p registry.Partition, inTopic api.OffsetFetch) registry.Op {
		return registry.Nested(registry.Txn{
			If:   []registry.Cond{registry.ModifiedAt(paths.Offset(p), missing[p]), registry.Absent(paths.Migration()), registry.Absent(paths.Protocol())},
			Then: append(keyWrites(paths, p, inTopic), paths.Supersede(p, inTopic.Offset, nil)),
		})
	})
}

// topicMayHaveOffsets is false if the offsets topic does not exist. A request would create it.
func (r *Router) topicMayHaveOffsets() bool {
	_, exists := r.opts.Cluster.Snapshot().Topics.Get(registry.OffsetsTopic)
	return exists || r.opts.InKafka
}

// missingKeys returns the partitions whose offset key is absent or empty, with the key's revision.
func (r *Router) missingKeys(ctx context.Context, group string, partitions []registry.Partition) (known mode, missing map[registry.Partition]int64, err error) {
	missing = map[registry.Partition]int64{}
	err = inParts(partitions, maxOwned, func(part []registry.Partition) (err error) {
		var found []ownedKeys
		known, found, err = r.readOwned(ctx, group, part)
		for i, k := range found {
			if registry.IsEmptyOffset(k.offset) {
				missing[part[i]] = k.offset.ModRevision
			}
		}
		return err
	})
	return known, missing, err
}

// inParts calls txn for up to size items at a time, or for fewer if etcd's limits were lowered.
func inParts[T any](items []T, size int, txn func([]T) error) (err error) {
	for part := range slices.Chunk(items, size) {
		refusal.Split(part, txn, func(_ []T, failure error) { err = failure })
		if err != nil {
			return err
		}
	}
	return nil
}

// afterTopic runs an operation for each partition that has an offset in the topic. It fails
// unless the coordinator has answered for every partition.
func (r *Router) afterTopic(ctx context.Context, group string, partitions []registry.Partition, op func(registry.Partition, api.OffsetFetch) registry.Op) error {
	if len(partitions) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	list, err := r.fetchKnown(ctx, group, partitions)
	if r.opts.InKafka && errors.Is(err, kerr.GroupAuthorizationFailed) {
		return r.excuseDenial(ctx, group, err)
	}
	if err != nil {
		return fmt.Errorf("group %s lacks an offset in the registry, and its coordinator does not tell whether it has one: %w", group, err)
	}
	var ops []registry.Op
	for i, f := range list {
		if f.Offset >= 0 {
			ops = append(ops, op(partitions[i], f))
		}
	}
	err = inParts(ops, registry.MaxNested/2, func(part []registry.Op) error {
		_, err := r.opts.Store.Txn(ctx, registry.Txn{Then: part})
		return err
	})
	if err != nil {
		return keysError(err)
	}
	return nil
}

// excuseDenial returns nil for a group that is known to keep its offsets in the registry. The daemons
// need no right on such a group in Kafka, so a new partition must not stop it.
func (r *Router) excuseDenial(ctx context.Context, group string, denial error) error {
	kvs, _, err := registry.List(ctx, r.opts.Store, r.opts.Root.Group(group).Offsets(), 0)
	if err != nil {
		return keysError(err)
	}
	if slices.ContainsFunc(kvs, func(kv registry.KV) bool { return !registry.IsEmptyOffset(kv) }) {
		return nil
	}
	return fmt.Errorf("group %s has no offsets in the registry, and may have some in Kafka: "+
		"grant the daemons' user Describe on the group, or import its offsets: %w", group, denial)
}

// fetchKnown is fetchAll without errors of single partitions. It first waits until the daemon knows
// the partitions, of which the ZooKeeper port may learn earlier.
func (r *Router) fetchKnown(ctx context.Context, group string, partitions []registry.Partition) ([]api.OffsetFetch, error) {
	unknown := func(p registry.Partition) bool {
		topic, _ := r.opts.Cluster.Snapshot().Topics.Get(p.Topic)
		_, exists := topic.Partition(p.Number)
		return !exists
	}
	for slices.ContainsFunc(partitions, unknown) {
		if !pause.Sleep(ctx, coordinatorRetry) {
			return nil, fmt.Errorf("wait for topic %s: %w", partitions[0].Topic, ctx.Err())
		}
	}
	list, err := r.fetchAll(ctx, group, partitions)
	if err != nil {
		return nil, err
	}
	for i, f := range list {
		if f.Err != nil {
			return nil, fmt.Errorf("%s: %w", safetext.Partition(partitions[i].Topic, partitions[i].Number), f.Err)
		}
	}
	return list, nil
}

// storedPartitions returns each partition with a successful commit once.
func storedPartitions(commits []api.OffsetCommit) (list []registry.Partition) {
	for _, c := range commits {
		if c.Err == nil {
			list = append(list, partitionOf(c))
		}
	}
	slices.SortFunc(list, registry.ComparePartitions)
	return slices.Compact(list)
}

func partitionOf(c api.OffsetCommit) registry.Partition {
	return registry.Partition{Topic: c.Topic, Home: c.Home, Number: c.Partition}
}

// keysError makes the client retry after err.
func keysError(err error) error {
	return fmt.Errorf("%w: update the group's offsets in the registry: %w", kerr.CoordinatorNotAvailable, err)
}
