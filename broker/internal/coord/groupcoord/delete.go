package groupcoord

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/offsets"
)

// A deletion removes only offsets without an owner, but a member may join and commit
// after the registry was read. Kafka prevents that with the group's lock. Here a
// deletion first clears the floors and then reads the registry. A member that joins
// later sets a floor with its first commit, which the deletion sees. If the floors were
// cleared again in between, the client must retry. An earlier commit by a non-member is
// deleted, as in Kafka.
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
	var removed, refused []bool
	var inKafka func(context.Context) error
	err = m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
		unsure = t.Mark() != mark
		if unsure || t.groups.IsShare(group) {
			return coordinator.Result{}
		}
		var keys []offsets.TopicPartition
		var pending []offsets.Record
		dropped := map[offsets.Key]bool{} // a request may repeat a partition
		removed, refused = make([]bool, len(list)), make([]bool, len(list))
		exists = t.exists(group) || slices.Contains(slices.Collect(maps.Values(owned)), true)
		var subscribed func(string) bool
		subscribed, foreign = t.subscribed(group)
		if foreign {
			return coordinator.Result{}
		}
		for i := range list {
			f := &list[i]
			refused[i] = owned[f.Topic] || t.HasFloorsOf(group, f.Topic) || f.Err == nil && subscribed(f.Topic)
			if refused[i] {
				continue
			}
			key := offsets.Key{Group: group, Topic: f.Topic, Partition: f.Partition}
			removed[i] = dropped[key]
			if _, committed := t.Fetch(group, f.Topic, uuid.Nil, f.Partition); !removed[i] && (committed || t.pending.Unstable(key)) {
				pending = t.pending.Drop(pending, key)
				keys = append(keys, offsets.TopicPartition{Topic: f.Topic, Partition: f.Partition})
				removed[i], dropped[key] = true, true
			}
		}
		if m.opts.Holds != nil {
			inKafka = m.deleteInKafka(p, group, list, refused)
			return coordinator.Result{Once: true}
		}
		records := t.records(append(pending, t.Delete(group, keys)...))
		t.groups.Keep(group) // as in Kafka, it outlives its last offset
		return coordinator.Result{Records: records, Barrier: true}
	}).Wait(ctx)
	if err == nil && inKafka != nil {
		exists, err = eitherHas(exists, inKafka(ctx))
	}
	switch {
	case err != nil:
		return err
	case unsure:
		return errFloorsForgotten
	case !exists:
		return kerr.GroupIDNotFound
	case foreign:
		return kerr.NonEmptyGroup
	}
	for i := range list {
		switch f := &list[i]; {
		case refused[i]:
			f.Err = kerr.GroupSubscribedToTopic
		case removed[i]:
			f.Err = nil // even if the topic no longer exists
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
	var exists, isShare bool
	var mark offsets.Mark
	err = m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
		exists, isShare = t.exists(group), t.groups.IsShare(group)
		if (exists || m.opts.Holds != nil) && !members {
			t.ForgetFloors(group)
		}
		mark = t.Mark()
		return coordinator.Result{Barrier: true}
	}).Wait(ctx)
	switch {
	case err != nil:
		return err
	case isShare && !members:
		return m.deleteShareGroup(ctx, group)
	case !exists && !members && m.opts.Holds == nil:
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
		return errFloorsForgotten
	}
	if m.opts.Holds != nil {
		r := m.opts.Holds.Submit(&holds.Request{Kind: holds.DeleteGroup, Group: group, Shard: p, Sender: holds.Tool, AsOf: began})
		if exists, err = eitherHas(exists, r.Wait(ctx)); err != nil || !exists {
			return cmp.Or(err, error(kerr.GroupIDNotFound))
		}
	}
	return m.deleteRecords(ctx, group)
}

// eitherHas takes the error of a deletion in Kafka, and reports whether the group exists here or there.
func eitherHas(here bool, inKafka error) (exists bool, err error) {
	if errors.Is(inKafka, kerr.GroupIDNotFound) {
		return here, nil
	}
	return true, inKafka
}

var errFloorsForgotten = fmt.Errorf("%w: the known owners were reset meanwhile", kerr.CoordinatorLoadInProgress)
