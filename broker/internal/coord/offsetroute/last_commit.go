package offsetroute

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// The next members of a stopped group start at its last commit, whichever store that went to. The
// stores have no common clock, so this file keeps their order in the registry: a commit to the
// topic replaces the offset key, and a registry.SupersededRecord says which offset in the topic
// the key is newer than.

// replaceKeys writes commits that the topic has stored to the offset keys that exist, and withdraws
// older requests to reset them. Members own their keys, so it leaves a running group alone.
func (r *Router) replaceKeys(ctx context.Context, group string, version int16, commits []api.OffsetCommit) error {
	var connected time.Time
	if s := offsetstore.SenderOf(commits); s != nil {
		connected = s.Connected
	}
	if r.opts.Roster != nil {
		r.opts.Roster.Start() // it calls SawOffsetKey
	}
	if !r.modes.mayHaveKeys(ctx, group, connected) || r.showsMembers(ctx, r.opts.Root.Group(group)) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	for part := range slices.Chunk(storedPartitions(commits), registry.MaxNested/keysEach) {
		backoff := pause.Backoff{Min: time.Millisecond, Max: coordinatorRetry}
		again, err := r.replaceSomeKeys(ctx, group, version, part)
		for again && err == nil {
			backoff.Wait(ctx) // another writer of the keys gets its turn
			again, err = r.replaceSomeKeys(ctx, group, version, part)
		}
		if err != nil {
			return keysError(err)
		}
	}
	return nil
}

// keysEach is how many keys of a partition replaceSomeKeys reads.
const keysEach = 3

// replaceSomeKeys is replaceKeys for one transaction. It reports whether a key changed meanwhile.
func (r *Router) replaceSomeKeys(ctx context.Context, group string, version int16, partitions []registry.Partition) (again bool, err error) {
	paths := r.opts.Root.Group(group)
	read := registry.Txn{If: []registry.Cond{noKeys(paths.IDs())}}
	for _, p := range partitions {
		read.Then = append(read.Then, registry.Get(paths.Offset(p)), registry.Get(paths.SupersededOf(p)), registry.Get(paths.Reset(p)))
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
	write := registry.Txn{If: read.If}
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
			return false, fmt.Errorf("read the offset of %s in the topic: %w", p, err)
		}
		write.If = append(write.If, registry.ModifiedAt(key[0].Key, key[0].ModRevision))
		write.Then = append(write.Then, replaceKey(paths, p, inTopic[i].Offset, version, key[0], record)...)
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
		list[i] = api.OffsetFetch{Topic: p.Topic, TopicID: topic.ID, Partition: p.Number, Home: p.Home, Offset: offsets.None}
	}
	return list, afterLoading(ctx, func() error { return r.peer.fetch(ctx, group, list, toCompare) })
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

// supersedeTopic notes that new offset keys are newer than the topic's offsets of their partitions.
func (r *Router) supersedeTopic(ctx context.Context, group string, partitions []registry.Partition) {
	paths := r.opts.Root.Group(group)
	r.afterTopic(ctx, group, partitions, func(p registry.Partition, inTopic int64) registry.Op {
		return paths.Supersede(p, inTopic, nil)
	})
}

// InheritOffsets implements zookeeper.Offsets. Muster's consumer reads the topic itself if it has no key.
func (r *Router) InheritOffsets(ctx context.Context, group, topic string) (revision int64, err error) {
	paths := r.opts.Root.Group(group)
	kvs, _, err := registry.List(ctx, r.opts.Store, paths.TopicOffsets(topic), 0)
	if err != nil {
		return 0, fmt.Errorf("read the offsets of group %s: %w", group, err)
	}
	existing := map[string]registry.KV{}
	for _, kv := range kvs {
		existing[kv.Key] = kv
	}
	known, _ := r.opts.Cluster.Snapshot().Topics.Get(topic)
	var partitions []registry.Partition
	for _, info := range known.Partitions {
		p := registry.Partition{Topic: topic, Home: info.Home, Number: info.Number}
		if kv, exists := existing[paths.Offset(p)]; !exists || registry.IsEmptyOffset(kv) {
			partitions = append(partitions, p)
		}
	}
	return r.afterTopic(ctx, group, partitions, func(p registry.Partition, inTopic int64) registry.Op {
		return registry.Nested(registry.Txn{
			If: []registry.Cond{registry.ModifiedAt(paths.Offset(p), existing[paths.Offset(p)].ModRevision),
				registry.Absent(paths.Migration()), registry.Absent(paths.Protocol())},
			Then: []registry.Op{registry.Put(paths.Offset(p), registry.FormatOffset(inTopic), 0), paths.Supersede(p, inTopic, nil)},
		})
	}), nil
}

// afterTopic runs an operation for each partition that has an offset in the topic, and returns the
// last revision, or 0. Clients of the registry do not depend on a coordinator, so it soon gives up.
func (r *Router) afterTopic(ctx context.Context, group string, partitions []registry.Partition, op func(registry.Partition, int64) registry.Op) (revision int64) {
	if _, exists := r.opts.Cluster.Snapshot().Topics.Get(private.OffsetsTopic); !exists && !r.opts.InKafka { // asking would create it
		return 0
	}
	if len(partitions) == 0 || r.unanswered.has(group, time.Now()) {
		return 0
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), topicWait) // a client that leaves is no failure
	defer cancel()
	list, err := r.fetchAll(ctx, group, partitions)
	var ops []registry.Op
	for i, f := range list {
		if err == nil && f.Err == nil && f.Offset >= 0 {
			ops = append(ops, op(partitions[i], f.Offset))
		}
	}
	for part := range slices.Chunk(ops, registry.MaxNested/2) {
		var res registry.TxnResult
		if res, err = r.opts.Store.Txn(ctx, registry.Txn{Then: part}); err != nil {
			break
		}
		revision = res.Revision
	}
	if err != nil {
		r.unanswered.add(group, time.Now())
		r.opts.Logger.Warn("cannot compare new offset keys with the topic; its offsets may be ignored or count instead", "group", group, "error", err)
	}
	return revision
}

const (
	// topicWait bounds afterTopic. A ZooKeeper client with the default session waits for 4 s.
	topicWait = 3500 * time.Millisecond
	// topicPause is how long afterTopic skips a group after a failure, or each partition would wait.
	topicPause = 30 * time.Second
)

// pausedGroups remembers each group for topicPause. The zero value is empty.
type pausedGroups struct {
	mu    sync.Mutex
	until map[string]time.Time
	swept time.Time
}

func (p *pausedGroups) add(group string, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.until == nil {
		p.until = map[string]time.Time{}
	}
	p.until[group] = now.Add(topicPause)
}

// has also drops the groups whose pause is over, at most once in each topicPause.
func (p *pausedGroups) has(group string, now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Sub(p.swept) >= topicPause {
		maps.DeleteFunc(p.until, func(_ string, until time.Time) bool { return !now.Before(until) })
		p.swept = now
	}
	return now.Before(p.until[group])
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

func noKeys(prefix string) registry.Cond {
	return registry.Cond{Key: prefix, Prefix: true, Field: registry.FieldCreateRevision}
}

// keysError makes the client retry after err.
func keysError(err error) error {
	return fmt.Errorf("%w: update the group's offsets in the registry: %w", kerr.CoordinatorNotAvailable, err)
}
