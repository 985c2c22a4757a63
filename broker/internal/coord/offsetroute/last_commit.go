package offsetroute

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/kafka/private"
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
	paths := r.opts.Root.Group(group)
	if !r.modes.mayHaveKeys(ctx, group, connected) || r.showsMembers(ctx, paths) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	const keysEach = 3
	for part := range slices.Chunk(lastOfEach(commits), registry.MaxNested/keysEach) {
		var read registry.Txn
		for _, c := range part {
			p := partitionOf(c)
			read.Then = append(read.Then, registry.Get(paths.Offset(p)), registry.Get(paths.SupersededOf(p)), registry.Get(paths.Reset(p)))
		}
		res, err := r.opts.Store.Txn(ctx, read)
		if err != nil {
			return keysError(err)
		}
		write := registry.Txn{If: []registry.Cond{noKeys(paths.IDs())}}
		for i, c := range part {
			items := res.Items[i*keysEach:]
			write.Then = append(write.Then, replaceKey(paths, c, version, items[0].KVs, items[1].KVs)...)
			for _, request := range items[2].KVs {
				write.Then = append(write.Then, registry.Delete(request.Key))
			}
		}
		if len(write.Then) == 0 {
			continue
		}
		if _, err := r.opts.Store.Txn(ctx, write); err != nil {
			return keysError(err)
		}
	}
	return nil
}

// showsMembers reports whether the daemon's copy of the registry has members of a group.
func (r *Router) showsMembers(ctx context.Context, paths registry.GroupPaths) bool {
	if r.opts.Roster == nil {
		return false
	}
	known, err := r.opts.Roster.Keys(ctx, false)
	return err == nil && len(known.WithPrefix(paths.IDs())) > 0
}

// replaceKey returns the operations for one commit, given the partition's offset key and record.
func replaceKey(paths registry.GroupPaths, c api.OffsetCommit, version int16, key, record []registry.KV) []registry.Op {
	p := partitionOf(c)
	switch {
	case len(key) == 0:
		return nil
	case c.Offset < 0:
		return []registry.Op{registry.Delete(key[0].Key), registry.Delete(paths.SupersededOf(p))}
	}
	stored, err := registry.ParseOffset(key[0])
	var version0 *int64
	if version == 1 && err == nil {
		version0 = new(version0Offset(key[0], stored, record))
	}
	ops := []registry.Op{paths.Supersede(p, c.Offset, version0)}
	switch {
	case err != nil || stored != c.Offset:
		return append(ops, registry.Put(key[0].Key, registry.FormatOffset(c.Offset), 0))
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
func (r *Router) InheritOffsets(ctx context.Context, group, topic string) (revision int64) {
	paths := r.opts.Root.Group(group)
	known, _ := r.opts.Cluster.Snapshot().Topics.Get(topic)
	var partitions []registry.Partition
	for _, p := range known.Partitions {
		partitions = append(partitions, registry.Partition{Topic: topic, Home: p.Home, Number: p.Number})
	}
	return r.afterTopic(ctx, group, partitions, func(p registry.Partition, inTopic int64) registry.Op {
		return registry.Nested(registry.Txn{
			If:   []registry.Cond{registry.Absent(paths.Offset(p)), registry.Absent(paths.Migration()), registry.Absent(paths.Protocol())},
			Then: []registry.Op{registry.Put(paths.Offset(p), registry.FormatOffset(inTopic), 0), paths.Supersede(p, inTopic, nil)},
		})
	})
}

// afterTopic runs an operation for each partition that has an offset in the topic, and returns the
// last revision, or 0. Clients of the registry do not depend on a coordinator, so it soon gives up.
func (r *Router) afterTopic(ctx context.Context, group string, partitions []registry.Partition, op func(registry.Partition, int64) registry.Op) (revision int64) {
	topics := r.opts.Cluster.Snapshot().Topics
	if _, exists := topics.Get(private.OffsetsTopic); !exists { // asking would create it
		return 0
	}
	if _, failed := r.unanswered.Load(group); failed {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, topicWait)
	defer cancel()
	var list []api.OffsetFetch
	for _, p := range partitions {
		topic, _ := topics.Get(p.Topic)
		list = append(list, api.OffsetFetch{Topic: p.Topic, TopicID: topic.ID, Partition: p.Number, Home: p.Home, Offset: offsets.None})
	}
	err := afterLoading(ctx, func() error { return r.peer.fetch(ctx, group, list) })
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
		r.unanswered.Store(group, nil)
		time.AfterFunc(topicPause, func() { r.unanswered.Delete(group) })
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

// lastOfEach returns the last successful commit of each partition.
func lastOfEach(commits []api.OffsetCommit) (list []api.OffsetCommit) {
	seen := map[registry.Partition]bool{}
	for _, c := range slices.Backward(commits) {
		if p := partitionOf(c); c.Err == nil && !seen[p] {
			seen[p], list = true, append(list, c)
		}
	}
	return list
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
