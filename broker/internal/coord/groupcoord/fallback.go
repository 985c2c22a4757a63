package groupcoord

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// FetchWithFallback is Fetch for Kafka clients. The registry supplies the offsets that the
// topic lacks, so that a client continues where Muster's consumer stopped. The registry is
// read only if an offset is missing, or all are requested.
func (m *Manager) FetchWithFallback(req *api.OffsetFetchRequest) func(context.Context) error {
	wait := m.Fetch(req)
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
func (m *Manager) fillNamed(ctx context.Context, req *api.OffsetFetchRequest) error {
	var missing []int
	for i := range req.List {
		if f := &req.List[i]; f.Err == nil && f.Offset == offsets.None {
			missing = append(missing, i)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	if m.hasClassicMembers(ctx, req.Group) {
		// They must not wait for the registry. Its offsets were copied before the first
		// of them joined, perhaps since the first read.
		return m.fetchFromTopic(req)(ctx)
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

// hasClassicMembers reports whether a group is known to have classic members.
func (m *Manager) hasClassicMembers(ctx context.Context, group string) bool {
	p, err := m.localPartition(group)
	if err != nil {
		return false
	}
	var active bool
	err = m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
		active = t.active(group)
		return coordinator.Result{}
	}).Wait(ctx)
	return err == nil && active
}

// fillAll adds the registry's offsets of existing partitions that are not in the list.
func (m *Manager) fillAll(ctx context.Context, req *api.OffsetFetchRequest) error {
	known, err := m.modes.recent(ctx, req.Group, false) // Fetch has just refreshed it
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
