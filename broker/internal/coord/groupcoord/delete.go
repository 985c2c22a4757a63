package groupcoord

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/offsets"
)

// A deletion removes only offsets without an owner, but a member may join and commit
// after the registry was read. Kafka prevents that with the group's lock. Here a
// deletion first clears the floors and then reads the registry. A member that joins
// later sets a floor with its first commit, which the deletion sees. If floors of any
// group were cleared in between, the deletion starts again. An earlier commit by a non-member
// is deleted, as in Kafka.
//
// A deletion that finds nothing still waits for the log, because the tombstones of an earlier
// attempt may not be durable yet.

// Delete implements offsetroute.TopicStore.
func (m *Manager) Delete(ctx context.Context, group string, list []api.OffsetFetch) error {
	p, err := m.localPartition(group)
	if err != nil {
		return err
	}
	owned, err := m.registry.ownedTopics(ctx, group, list)
	if err != nil {
		return err
	}
	var mark offsets.Mark
	err = m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
		for topic, is := range owned {
			if !is {
				t.ForgetFloorsOf(group, topic)
			}
		}
		mark = t.Mark()
		return coordinator.Result{}
	}).Wait(ctx)
	if err != nil {
		return err
	}
	if owned, err = m.registry.ownedTopics(ctx, group, list); err != nil {
		return err
	}
	var exists, unsure, foreign bool
	var refused []bool
	var finish finishDeletion
	err = m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
		finish = nil // of an earlier try
		unsure = t.Mark() != mark
		if unsure || t.groups.IsShare(group) {
			return coordinator.Result{}
		}
		refused = make([]bool, len(list))
		exists = t.exists(group) || slices.Contains(slices.Collect(maps.Values(owned)), true)
		var subscribed func(string) bool
		subscribed, foreign = t.subscribed(group)
		if foreign {
			return coordinator.Result{}
		}
		for i := range list {
			f := &list[i]
			refused[i] = owned[f.Topic] || t.HasFloorsOf(group, f.Topic) || f.Err == nil && subscribed(f.Topic)
		}
		var result coordinator.Result
		result, finish = m.backend.deleteOffsets(t, group, list, refused)
		return result
	}).Wait(ctx)
	if err == nil && finish != nil {
		var outside bool
		outside, err = finish(ctx)
		exists = exists || outside
	}
	switch {
	case err != nil:
		return err
	case unsure:
		return m.Delete(ctx, group, list)
	case !exists:
		return kerr.GroupIDNotFound
	case foreign:
		return kerr.NonEmptyGroup
	}
	for i := range list {
		if refused[i] {
			list[i].Err = kerr.GroupSubscribedToTopic
		}
	}
	return nil
}

// DeleteGroup implements offsetroute.TopicStore.
func (m *Manager) DeleteGroup(ctx context.Context, group string) error {
	began := time.Now()
	p, err := m.localPartition(group)
	if err != nil {
		return err
	}
	members, err := m.registry.hasMembers(ctx, group)
	if err != nil {
		return err
	}
	var exists, mayExist, isShare bool
	var mark offsets.Mark
	err = m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
		exists, isShare = t.exists(group), t.groups.IsShare(group)
		mayExist = exists || m.backend.mayHaveOffsets(t, group)
		if mayExist && !members {
			t.ForgetFloors(group)
		}
		mark = t.Mark()
		return coordinator.Result{Barrier: true}
	}).Wait(ctx)
	switch {
	case err != nil:
		return err
	case isShare && !members:
		return m.shares.deleteShareGroup(ctx, group)
	case !mayExist && !members:
		return kerr.GroupIDNotFound
	}
	if !members {
		members, err = m.registry.hasMembers(ctx, group)
	}
	unsure := false
	if err == nil && !members {
		err = m.remove(ctx, p, func(t *shard, _ time.Time) ([]offsets.Record, bool) {
			unsure, members = t.Mark() != mark, t.HasFloors(group) || t.active(group)
			if unsure || members {
				return nil, false
			}
			records, more := t.DeleteGroup(group)
			pending, morePending := t.pending.DropGroup(group)
			return append(pending, records...), more || morePending
		})
	}
	switch {
	case err != nil:
		return err
	case members:
		return kerr.NonEmptyGroup
	case unsure:
		return m.DeleteGroup(ctx, group)
	}
	outside, err := m.backend.deleteGroup(ctx, p, group, began)
	if err != nil {
		return err
	}
	if !exists && !outside {
		return kerr.GroupIDNotFound
	}
	return m.deleteRecords(ctx, group)
}
