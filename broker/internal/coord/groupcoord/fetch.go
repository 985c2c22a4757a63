package groupcoord

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Fetch implements offsetroute.TopicStore.
func (m *Manager) Fetch(req *api.OffsetFetchRequest) func(context.Context) error {
	p, err := m.localPartition(req.Group)
	if err != nil {
		return func(context.Context) error { return err }
	}
	if req.Fenced {
		return func(ctx context.Context) error {
			if err := m.claim(ctx, p, req); err != nil {
				return err
			}
			return m.readTable(p, req)(ctx)
		}
	}
	return m.readTable(p, req)
}

// readTable submits a read of committed offsets.
func (m *Manager) readTable(p int32, req *api.OffsetFetchRequest) func(context.Context) error {
	if m.opts.Holds != nil {
		return m.readKafka(p, req)
	}
	var all []offsets.Committed
	var unstable []offsets.Key
	var pending []private.PendingOffset
	var refusal error
	call := m.runtime.Submit(p, func(t *shard, now time.Time) coordinator.Result {
		if req.Member != nil {
			refusal = t.groups.CheckFetch(req.Group, req.MemberEpoch, *req.Member)
			if refusal != nil {
				return coordinator.Result{}
			}
		}
		if req.All {
			all = t.All(req.Group)
			if req.ListPending {
				pending = t.pending.Oldest(req.Group, now)
			}
			if req.RequireStable {
				unstable = slices.Collect(t.pending.UnstableOf(req.Group))
			}
			return coordinator.Result{}
		}
		for i := range req.List {
			f := &req.List[i]
			if f.Err != nil {
				continue
			}
			if v, exists := t.Fetch(req.Group, f.Topic, f.TopicID, f.Partition); exists {
				f.Offset, f.Epoch, f.Metadata, f.Time = v.Offset, v.LeaderEpoch, v.Metadata, v.Timestamp
			}
			if req.RequireStable && t.pending.Unstable(offsets.Key{Group: req.Group, Topic: f.Topic, Partition: f.Partition}) {
				f.Err = kerr.UnstableOffsetCommit
			}
		}
		return coordinator.Result{}
	})
	return func(ctx context.Context) error {
		if err := call.Wait(ctx); err != nil {
			return err
		}
		if req.All {
			topics := m.opts.Cluster.Snapshot().Topics
			req.List = markUnstable(currentOffsets(all, topics), unstable, topics)
			req.Pending = pending
		}
		return refusal
	}
}

// currentOffsets omits the offsets of topics that have been recreated since.
func currentOffsets(all []offsets.Committed, topics api.TopicSet) []api.OffsetFetch {
	list := make([]api.OffsetFetch, 0, len(all))
	for i := range all {
		c := &all[i]
		topic, exists := topics.Get(c.Topic)
		if exists && !c.For(topic.ID) {
			continue
		}
		list = append(list, api.OffsetFetch{Topic: c.Topic, TopicID: topic.ID, Partition: c.Partition,
			Offset: c.Offset, Epoch: c.LeaderEpoch, Metadata: c.Metadata, Time: c.Timestamp})
	}
	return list
}

// claim raises the floors of a fetch's partitions to its fences, and waits for the
// commits admitted before. No commit of an earlier owner can follow the read. Partitions
// that the client does not own get an error.
func (m *Manager) claim(ctx context.Context, p int32, req *api.OffsetFetchRequest) error {
	var unverified, verified []int // indexes of req.List
	var owners []ownership
	var askedAt, verifiedAt offsets.Mark
	stale := make([]bool, len(req.List))
	apply := func(t *shard, _ time.Time) coordinator.Result {
		unverified = nil
		if verifiedAt != t.Mark() {
			for i := range req.List {
				f := &req.List[i]
				if f.Err == nil && t.Admission(req.Group, f.Topic, f.Partition, f.Fence) == offsets.Unproven {
					unverified = append(unverified, i)
				}
			}
			if len(unverified) > 0 {
				askedAt = t.Mark()
				return coordinator.Result{}
			}
		}
		owner := make([]int64, len(req.List))
		for i, n := range verified {
			owner[n] = owners[i].token
		}
		for i := range req.List {
			f := &req.List[i]
			stale[i] = f.Err == nil && !t.Claim(req.Group, f.Topic, f.Partition, f.Fence, owner[i])
		}
		return coordinator.Result{Records: t.records(t.Seen(req.Group)), Barrier: true}
	}
	err := m.runtime.Submit(p, apply).Wait(ctx)
	for err == nil && len(unverified) > 0 {
		list := make([]registry.Partition, len(unverified))
		for i, n := range unverified {
			f := &req.List[n]
			list[i] = registry.Partition{Topic: f.Topic, Home: f.Home, Number: f.Partition}
		}
		if _, owners, err = m.registry.readOwners(ctx, req.Group, "", list); err != nil {
			return fmt.Errorf("%w: %w", kerr.CoordinatorLoadInProgress, err)
		}
		verified, verifiedAt = unverified, askedAt
		err = m.runtime.Submit(p, apply).Wait(ctx)
	}
	if err != nil {
		return err
	}
	for i, is := range stale {
		if is {
			req.List[i].Err = fmt.Errorf("%w: not the owner", kerr.IllegalGeneration)
		}
	}
	return nil
}
