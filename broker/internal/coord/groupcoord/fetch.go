package groupcoord

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coordinator"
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
			return m.backend.fetch(p, req)(ctx)
		}
	}
	return m.backend.fetch(p, req)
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
