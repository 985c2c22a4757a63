package offsetmgr

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// WithFallback returns the groups as Kafka clients see them. The registry supplies the
// offsets that the topic lacks, so that a client continues where Muster's consumer
// stopped. Deletions affect both stores, or the registry's offsets would reappear.
func (m *Manager) WithFallback() api.Groups { return fallback{m} }

type fallback struct{ *Manager }

// Fetch reads the registry only if the topic lacks an offset, or all are requested.
func (m fallback) Fetch(req *api.OffsetFetchRequest) func(context.Context) error {
	wait := m.Manager.Fetch(req)
	return func(ctx context.Context) error {
		if err := wait(ctx); err != nil {
			return err
		}
		fill := m.fillNamed
		if req.All {
			fill = m.fillAll
		}
		// "None" would make the client reset, so it must retry instead.
		if err := fill(ctx, req); err != nil {
			return fmt.Errorf("%w: look for offsets in the registry: %w", kerr.CoordinatorLoadInProgress, err)
		}
		return nil
	}
}

// fillNamed looks up the requested partitions that have no commit in the topic.
func (m fallback) fillNamed(ctx context.Context, req *api.OffsetFetchRequest) error {
	var missing []int
	for i := range req.List {
		if f := &req.List[i]; f.Err == nil && f.Offset == offsets.None {
			missing = append(missing, i)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	found := slices.Clone(req.List)
	known, err := m.readRegistry(ctx, req.Group, found, missing)
	switch {
	case known.topic || err != nil && m.modes.cached(req.Group).topic:
		// The migration may have copied its offsets since the first read.
		return m.fetchFromTopic(req)(ctx)
	case err != nil:
		return err
	}
	for _, i := range missing {
		req.List[i].Offset = found[i].Offset // still None if the key is unreadable
	}
	return nil
}

// fillAll adds the registry's offsets of existing partitions that are not in the list.
func (m fallback) fillAll(ctx context.Context, req *api.OffsetFetchRequest) error {
	known, err := m.modes.recent(ctx, req.Group) // Manager.Fetch has just refreshed it
	if err != nil || known.topic {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	paths := m.opts.Root.Group(req.Group)
	kvs, _, err := registry.List(ctx, m.opts.Store, paths.Offsets(), 0)
	if err != nil {
		return err
	}
	topics := m.opts.Cluster.Snapshot().Topics
	for _, kv := range kvs {
		p, errKey := paths.ParsePartition(kv.Key)
		offset, errValue := registry.ParseOffset(kv)
		topic, _ := topics.Get(p.Topic)
		if info, exists := topic.Partition(p.Number); exists && info.Home == p.Home && errKey == nil && errValue == nil {
			req.List = append(req.List, api.OffsetFetch{Topic: p.Topic, TopicID: topic.ID, Partition: p.Number, Offset: offset, Epoch: -1})
		}
	}
	// The topic's offsets come first, so they survive the compaction.
	order := func(a, b api.OffsetFetch) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	}
	slices.SortStableFunc(req.List, order)
	req.List = slices.CompactFunc(req.List, func(a, b api.OffsetFetch) bool { return order(a, b) == 0 })
	return nil
}

// Delete starts with the registry, so that no fetch in between sees an older offset.
func (m fallback) Delete(ctx context.Context, group string, list []api.OffsetFetch) error {
	if _, err := m.localPartition(group); err != nil {
		return err
	}
	paths := m.opts.Root.Group(group)
	inRegistry, err := m.hasKeys(ctx, paths.Offsets())
	if err != nil {
		return err
	}
	if !inRegistry {
		return m.Manager.Delete(ctx, group, list)
	}
	byTopic := map[string][]registry.Op{}
	for _, f := range list {
		if f.Err == nil {
			key := paths.Offset(registry.Partition{Topic: f.Topic, Home: f.Home, Number: f.Partition})
			byTopic[f.Topic] = append(byTopic[f.Topic], registry.Delete(key))
		}
	}
	owned := map[string]bool{}
	for topic, ops := range byTopic {
		if owned[topic], err = m.deleteUnless(ctx, paths.TopicOwners(topic), ops...); err != nil {
			return err
		}
	}
	if err := m.Manager.Delete(ctx, group, list); err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
		return err
	}
	for i := range list {
		if owned[list[i].Topic] {
			list[i].Err = kerr.GroupSubscribedToTopic
		}
	}
	return nil
}

// DeleteGroup removes the offsets in both stores. The group's other keys stay.
func (m fallback) DeleteGroup(ctx context.Context, group string) error {
	if _, err := m.localPartition(group); err != nil {
		return err
	}
	paths := m.opts.Root.Group(group)
	inRegistry, err := m.hasKeys(ctx, paths.Offsets())
	if err != nil {
		return err
	}
	if !inRegistry {
		return m.Manager.DeleteGroup(ctx, group)
	}
	switch members, err := m.deleteUnless(ctx, paths.IDs(), registry.Op{Kind: registry.OpDelete, Key: paths.Offsets(), Prefix: true}); {
	case err != nil:
		return err
	case members:
		return kerr.NonEmptyGroup
	}
	if err := m.Manager.DeleteGroup(ctx, group); !errors.Is(err, kerr.GroupIDNotFound) {
		return err
	}
	return nil
}

// deleteUnless runs the deletions unless a key exists below prefix.
func (m fallback) deleteUnless(ctx context.Context, prefix string, ops ...registry.Op) (refused bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	empty := registry.Cond{Key: prefix, Prefix: true, Field: registry.FieldCreateRevision, Relation: registry.Equal}
	for part := range slices.Chunk(ops, registry.MaxNested) {
		res, err := m.opts.Store.Txn(ctx, registry.Txn{If: []registry.Cond{empty}, Then: part})
		if err != nil {
			return false, fmt.Errorf("%w: delete offsets in the registry: %w", kerr.CoordinatorNotAvailable, err)
		}
		if !res.Succeeded {
			return true, nil
		}
	}
	return false, nil
}
