package offsetroute

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Fetch implements api.Offsets. With req.Fallback, the registry supplies the offsets that the
// topic lacks, so that a Kafka client continues where Muster's consumer stopped. For an observer,
// it also replaces those that are outdated; see resume.go.
func (r *Router) Fetch(req *api.OffsetFetchRequest) func(context.Context) error {
	var observed *observation
	if isObserver(req) {
		observed = r.observe(req)
	}
	wait := r.fetchFromTopic(req)
	// At Kafka such a consumer would find the copies, which the holder hides.
	missesCopies := req.OldConsumer && r.opts.Gate.MayHaveCopies(req.Group)
	if !req.Fallback && !missesCopies {
		return wait
	}
	return func(ctx context.Context) error {
		if err := wait(ctx); err != nil {
			return err
		}
		if observed != nil {
			if err := observed.correctOffsets(ctx); err != nil {
				return fmt.Errorf("%w: look for newer offsets in the registry: %w", kerr.CoordinatorLoadInProgress, err)
			}
		}
		fill := r.fillNamed
		if req.All {
			fill = r.fillAll
		}
		// "None" would make the client reset, so it must retry instead.
		if err := fill(ctx, req); err != nil {
			return fmt.Errorf("%w: look for offsets in the registry: %w", kerr.CoordinatorLoadInProgress, err)
		}
		return nil
	}
}

// fetchFromTopic reads the topic. A fetch of all offsets may be part of a migration, so it
// refreshes the cached mode first.
func (r *Router) fetchFromTopic(req *api.OffsetFetchRequest) func(context.Context) error {
	if !req.All || req.Bulk {
		return r.opts.Topic.Fetch(req)
	}
	if _, err := r.opts.Topic.IsLocal(req.Group); err != nil {
		return func(context.Context) error { return err }
	}
	return func(ctx context.Context) error {
		if _, err := r.modes.read(ctx, req.Group); err != nil {
			return fmt.Errorf("%w: %w", kerr.CoordinatorLoadInProgress, err)
		}
		return r.opts.Topic.Fetch(req)(ctx)
	}
}

// fillNamed looks up the requested partitions that have no commit in the topic.
func (r *Router) fillNamed(ctx context.Context, req *api.OffsetFetchRequest) error {
	var missing []int
	for i := range req.List {
		if f := &req.List[i]; f.Err == nil && f.Offset == offsets.None {
			missing = append(missing, i)
		}
	}
	missing, err := r.fillFromOld(ctx, req.Group, req.List, missing)
	if len(missing) == 0 || err != nil {
		return err
	}
	if members, err := r.opts.Topic.Members(ctx, req.Group); err == nil && members.Active {
		// The members of a Kafka group must not wait for the registry. Its offsets were copied
		// before the first of them joined, perhaps since the first read.
		if err := r.opts.Topic.Fetch(req)(ctx); err != nil || !r.opts.InKafka {
			return err
		}
		return r.fillImported(ctx, req)
	}
	found := slices.Clone(req.List)
	known, err := r.readRegistry(ctx, position.Version2, req.Group, found, missing)
	switch {
	case !known.fallsBack() || err != nil && !r.modes.cached(req.Group).fallsBack():
		// The migration may have copied its offsets since the first read.
		return r.opts.Topic.Fetch(req)(ctx)
	case err != nil:
		return err
	}
	for _, i := range missing {
		if found[i].Err != nil {
			return found[i].Err
		}
		req.List[i].Offset, req.List[i].Epoch = found[i].Offset, found[i].Epoch
	}
	return nil
}

// fillImported looks up the keys that were imported while Kafka hid their topic; see
// position.KeyRevision. A topic that appeared after the first join has had no offsets copied.
func (r *Router) fillImported(ctx context.Context, req *api.OffsetFetchRequest) error {
	missing := map[string]*api.OffsetFetch{} // by offset key
	paths, topics := r.opts.Root.Group(req.Group), r.opts.Cluster.Snapshot().Topics
	for i := range req.List {
		f := &req.List[i]
		topic, _ := topics.Get(f.Topic)
		if info, exists := topic.Partition(f.Partition); exists && topic.InKafka && f.Err == nil && f.Offset == offsets.None {
			missing[paths.Offset(registry.Partition{Topic: f.Topic, Home: info.Home, Number: f.Partition})] = f
		}
	}
	if len(missing) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	kvs, epochs, err := r.listOffsetKeys(ctx, paths)
	if err != nil {
		return err
	}
	records := map[string]*registry.KV{}
	for _, kv := range kvs {
		f := missing[kv.Key]
		if f == nil || registry.IsEmptyOffset(kv) {
			continue
		}
		if records[f.Topic] == nil {
			records[f.Topic], _, err = registry.GetKey(ctx, r.opts.Store, r.opts.Root.Topic(f.Topic))
		}
		if record := records[f.Topic]; record != nil && kv.ModRevision < record.CreateRevision {
			p, _ := paths.ParsePartition(kv.Key) // missing has only valid keys
			f.Offset, err = registry.ParseOffset(kv)
			f.Epoch = position.EpochInKey(epochs[paths.Epoch(p)], f.Offset, f.TopicID)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// fillAll adds the registry's offsets of existing partitions that are not in the list.
func (r *Router) fillAll(ctx context.Context, req *api.OffsetFetchRequest) error {
	known, err := r.modes.recent(ctx, req.Group, false) // fetchFromTopic has just refreshed it
	if err != nil || !known.fallsBack() {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	paths := r.opts.Root.Group(req.Group)
	kvs, epochs, err := r.listOffsetKeys(ctx, paths)
	if err != nil {
		return err
	}
	topics := r.opts.Cluster.Snapshot().Topics
	for _, kv := range kvs {
		p, errKey := paths.ParsePartition(kv.Key)
		offset, errValue := registry.ParseOffset(kv)
		topic, _ := topics.Get(p.Topic)
		if info, exists := topic.Partition(p.Number); exists && info.Home == p.Home && errKey == nil && errValue == nil {
			epoch := position.EpochInKey(epochs[paths.Epoch(p)], offset, topic.ID)
			req.List = append(req.List, api.OffsetFetch{Topic: p.Topic, TopicID: topic.ID, Partition: p.Number, Offset: offset, Epoch: epoch})
		}
	}
	// The topic's offsets come first, so they survive the compaction.
	slices.SortStableFunc(req.List, compareFetches)
	for i := 1; i < len(req.List); i++ {
		// Only a partition with an offset is listed as unstable.
		if f := &req.List[i-1]; f.Err == kerr.UnstableOffsetCommit && compareFetches(*f, req.List[i]) == 0 {
			f.Offset = req.List[i].Offset
		}
	}
	req.List = slices.CompactFunc(req.List, func(a, b api.OffsetFetch) bool { return compareFetches(a, b) == 0 })
	return nil
}

func compareFetches(a, b api.OffsetFetch) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
}

// HasRegistryOffsets reports whether a fetch would find offsets of a group in the registry.
func (r *Router) HasRegistryOffsets(ctx context.Context, group string) (bool, error) {
	res, err := r.opts.Store.Range(ctx, registry.RangeRequest{Key: r.opts.Root.Group(group).Offsets(), Prefix: true, Limit: 1, KeysOnly: true})
	if err != nil || len(res.KVs) == 0 {
		return false, err
	}
	known, err := r.modes.read(ctx, group)
	return err == nil && known.fallsBack(), err
}
