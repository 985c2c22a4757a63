package offsetmgr

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// This file implements zookeeper.Offsets. It never uses a cached mode, because a migration
// refreshes only the cache of the coordinator, and a ZooKeeper client may use any daemon.

// loadRetry is the delay before a coordinator that is loading is asked again.
const loadRetry = 50 * time.Millisecond

// partitionKeys is what the registry holds for one partition of a group, at one revision.
type partitionKeys struct {
	mode
	offset  int64 // offsets.None if the key is missing or invalid
	written int64 // the last revision of the offset key
	token   int64 // the create revision of the owner key, or 0
}

func (m *Manager) readPartitionKeys(ctx context.Context, group string, p registry.Partition) (partitionKeys, error) {
	paths, ops := m.opts.Root.Group(group), m.modes.readOps(group)
	res, err := m.opts.Store.Txn(ctx, registry.Txn{Then: append(ops, registry.Get(paths.Offset(p)), registry.Get(paths.Owner(p)))})
	if err != nil {
		return partitionKeys{}, fmt.Errorf("read the keys of group %s: %w", group, err)
	}
	k := partitionKeys{mode: m.modes.update(group, res.Revision, res.Items), offset: offsets.None}
	for _, kv := range res.Items[len(ops)].KVs {
		if offset, err := registry.ParseOffset(kv); err == nil {
			k.offset, k.written = offset, kv.ModRevision
		}
	}
	for _, kv := range res.Items[len(ops)+1].KVs {
		k.token = kv.CreateRevision
	}
	return k, nil
}

// fetchOne reads an offset in the topic, wherever the group is coordinated.
func (m *Manager) fetchOne(ctx context.Context, group string, p registry.Partition) (api.OffsetFetch, error) {
	for {
		topic, _ := m.opts.Cluster.Snapshot().Topics.Get(p.Topic)
		list := []api.OffsetFetch{{Topic: p.Topic, TopicID: topic.ID, Partition: p.Number, Home: p.Home, Offset: offsets.None}}
		err := m.peer.fetch(ctx, group, list)
		if err == nil {
			return list[0], list[0].Err
		}
		if !errors.Is(err, coordinator.ErrLoading) || !pause.Sleep(ctx, loadRetry) {
			return api.OffsetFetch{}, err
		}
	}
}

// CarryOffset copies a commit from the registry to the topic, if the group uses the topic.
func (m *Manager) CarryOffset(ctx context.Context, group string, p registry.Partition, offset int64) error {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	if known, err := m.modes.read(ctx, group); err != nil || !known.dual && !known.topic {
		return err
	}
	for {
		old, err := m.fetchOne(ctx, group, p)
		if err != nil {
			return err
		}
		k, err := m.readPartitionKeys(ctx, group, p)
		if err != nil {
			return err
		}
		commits := []api.OffsetCommit{{Topic: p.Topic, TopicID: old.TopicID, Partition: p.Number, Home: p.Home, Offset: k.offset,
			Epoch: -1, Timestamp: -1, Expects: old.Offset >= offsets.None, Expected: old.Offset}}
		if err := m.peer.commit(group, commits)(ctx); err != nil || !errors.Is(commits[0].Err, kerr.IllegalGeneration) {
			return cmp.Or(err, commits[0].Err)
		}
	}
}

// CurrentOffset returns the offset at which a ZooKeeper client continues, or offsets.None.
func (m *Manager) CurrentOffset(ctx context.Context, group string, p registry.Partition) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	k, err := m.readPartitionKeys(ctx, group, p)
	if err != nil || !readsTopic(k.mode) {
		return k.offset, err
	}
	f, err := m.fetchOne(ctx, group, p)
	return k.current(f.Offset), err
}

func readsTopic(known mode) bool { return known.topic || known.merged || known.protocol != 0 }

// current chooses between the key and the topic's offset.
func (k partitionKeys) current(inTopic int64) int64 {
	switch {
	case inTopic < 0: // offsets expire in the topic, but never in ZooKeeper
		return k.offset
	case !k.topic,
		k.automatic && k.protocol == 0 && k.written > k.record, // as in migrate.Settle
		k.token != 0 && k.written > max(k.token, k.record):     // the owner's commit may be on its way to the topic
		return max(k.offset, inTopic)
	}
	return inTopic
}
