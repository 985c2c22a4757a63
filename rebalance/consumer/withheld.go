package consumer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// A partition is withheld if nobody reads it, and the consumer would but for a pause or a drain.
// Without an offset, a consumer with Largest would start such a partition at the end of its log when the order ends, and
// skip all records that have arrived since the consumer joined. So the consumer commits the start
// that it would have committed as the owner. That offset also shows when retention deletes unread records.

// share is the consumer's part of the group after a rebalance.
type share struct {
	due      int
	withheld []registry.Partition // sorted
	drained  bool                 // a drain withholds them, and not a pause
}

// unread returns an error that names the withheld partitions, or nil if there are none.
func (s *share) unread() error {
	if len(s.withheld) == 0 {
		return nil
	}
	names := make([]string, len(s.withheld))
	for i, p := range s.withheld {
		names[i] = safetext.Partition(p.Topic, p.Number)
	}
	const mostNamed = 5
	if s.drained {
		return fmt.Errorf("this member is drained, and no other member reads %s", safetext.List(names, mostNamed))
	}
	return fmt.Errorf("paused partitions were not read: %s", safetext.List(names, mostNamed))
}

// rebalanced notes the consumer's new share. It runs in the membership's loop.
func (d *driver) rebalanced(r rebalance.Rebalanced) {
	s := &share{due: r.Share}
	if s.drained = slices.ContainsFunc(d.group.Members, d.isDrainedSelf); s.drained {
		s.withheld = d.findAbandoned()
	} else {
		s.withheld = d.findPaused()
	}
	s.withheld = d.withoutUnread(s.withheld)
	slices.SortFunc(s.withheld, registry.ComparePartitions)
	d.share.Store(s)
	pause.Signal(d.shared)
}

func (d *driver) isDrainedSelf(m rebalance.MemberInfo) bool { return m.Drained && m.ID == d.c.ID() }

// withoutUnread removes the partitions that the consumer would not read even as their owner.
func (d *driver) withoutUnread(list []registry.Partition) []registry.Partition {
	return slices.DeleteFunc(list, func(p registry.Partition) bool {
		ignored := d.c.cfg.Ignore != nil && d.c.cfg.Ignore(p)
		return ignored || d.topic(p.Topic).NoLog
	})
}

// findPaused returns the paused partitions that are assigned to the consumer.
func (d *driver) findPaused() []registry.Partition {
	if len(d.group.Paused) == 0 {
		return nil
	}
	assignment, err := rebalance.Assign(d.group)
	if err != nil { // a group that cannot be divided assigns nothing anew
		return nil
	}
	assigned := slices.Collect(maps.Keys(assignment.Of(d.c.ID())))
	return slices.DeleteFunc(assigned, func(p registry.Partition) bool { return !d.group.Paused[p] })
}

// findAbandoned returns the partitions of a drained consumer's topics that have no other subscriber.
func (d *driver) findAbandoned() (list []registry.Partition) {
	view := d.view.Load()
	own, _ := view.Get(membership.ViewIDs, d.c.group.ID(d.c.ID()))
	rec, err := registry.ParseConsumer(own)
	if err != nil {
		return nil
	}
	undrained := []registry.KV{keys.WithRecord(own, placement.Undrained(rec))}
	alone, _ := rebalance.ReadSnapshot(d.c.cfg.Root, d.c.group, "", view.Revision, undrained, view.Under(membership.ViewTopics))
	for topic, partitions := range alone.Topology {
		if len(d.group.Topology[topic]) == 0 {
			list = append(list, partitions...)
		}
	}
	return list
}

// fixStarts commits the starts of withheld partitions until the driver closes.
func (d *driver) fixStarts() {
	if !d.c.cfg.commitsStart() {
		return
	}
	for {
		select {
		case <-d.shared:
		case <-d.ctx.Done():
			return
		}
		for backoff := (pause.Backoff{Min: minRetryPause, Max: maxRetryPause, Jitter: true}); ; {
			err := d.commitStarts(d.share.Load().withheld)
			if err == nil || d.sessionContext().Err() != nil { // the next session begins with a rebalance
				break
			}
			d.warnings.Waiting("cannot commit the start of a paused or drained partition, trying again", "error", err)
			backoff.Wait(d.ctx)
		}
	}
}

// commitStarts commits a start for those partitions that have an offset in neither store.
func (d *driver) commitStarts(list []registry.Partition) error {
	if len(list) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(d.sessionContext(), d.storage.remoteLimit())
	defer cancel()
	view := d.view.Load()
	list, err := d.findUncommitted(ctx, list)
	if err != nil || len(list) == 0 {
		return err
	}
	since, err := d.groupSince(ctx)
	if err != nil {
		return err
	}
	timestamps := make([]int64, len(list))
	for i, p := range list {
		timestamps[i] = timestampOf(d.startPolicy(p, since))
	}
	var failure error
	for i, start := range d.askOffsets(ctx, d.c.cfg.Isolation, list, timestamps) {
		if start.err == nil {
			start.err = d.createOffset(ctx, view, list[i], start.offset)
		}
		failure = cmp.Or(failure, start.err)
	}
	return failure
}

// findUncommitted returns the partitions that have an offset in neither store.
func (d *driver) findUncommitted(ctx context.Context, list []registry.Partition) (uncommitted []registry.Partition, err error) {
	claims := make([]offsets.Claim, len(list))
	for i, p := range list {
		claims[i].Partition = p
	}
	own := d.storage.inUse()
	found, err := d.storage.inOne[own].Fetch(ctx, claims)
	if err != nil {
		return nil, err
	}
	if list, err = withoutOffset(list, found); err != nil {
		return nil, err
	}
	if found, err = d.storage.topic.FetchFallback(ctx, own, list); err != nil {
		return nil, err
	}
	return withoutOffset(list, found)
}

// withoutOffset returns the partitions for which a fetch has found nothing.
func withoutOffset(list []registry.Partition, found []offsets.Fetched) (rest []registry.Partition, err error) {
	for i, f := range found {
		if f.Err != nil {
			return nil, f.Err
		}
		if f.Offset == offsets.None {
			rest = append(rest, list[i])
		}
	}
	return rest, nil
}

// createOffset stores the first offset of a partition that has no owner, unless it has one by now.
func (d *driver) createOffset(ctx context.Context, view *registry.Snapshot, p registry.Partition, offset int64) error {
	topic := d.c.cfg.Root.Topic(p.Topic)
	topicRecord, _ := view.Get(membership.ViewTopics, topic)
	withheld := []registry.Cond{
		registry.Absent(d.c.group.Owner(p)),
		registry.ModifiedAt(topic, topicRecord.ModRevision),
		registry.HeldBy(d.c.group.ID(d.c.ID()), registry.LeaseID(d.prepared.Load())),
	}
	create := d.createInRegistry // in phase dual, an owner takes the offset of either store
	if d.storage.inUse() == offsets.InTopic {
		create = d.createInTopic
	}
	if err := create(ctx, withheld, p, offset); err != nil {
		return fmt.Errorf("commit the start of %s: %w", safetext.Partition(p.Topic, p.Number), err)
	}
	return nil
}

var errNotWithheld = errors.New("the partition has an owner, or its topic or offset has changed")

func (d *driver) createInRegistry(ctx context.Context, withheld []registry.Cond, p registry.Partition, offset int64) error {
	key := d.c.group.Offset(p)
	unchanged := registry.Absent(key)
	switch kv, _, err := registry.GetKey(ctx, d.store, key); {
	case err != nil:
		return err
	case kv != nil && !registry.IsEmptyOffset(*kv):
		return nil
	case kv != nil:
		unchanged = registry.ModifiedAt(key, kv.ModRevision)
	}
	res, err := d.store.Txn(ctx, registry.Txn{If: append(withheld, unchanged), Then: []registry.Op{registry.Put(key, registry.FormatOffset(offset), 0)}})
	if err == nil && !res.Succeeded {
		return errNotWithheld
	}
	return err
}

// createInTopic commits as a tool does, because a coordinator takes a member's commit only from the owner.
func (d *driver) createInTopic(ctx context.Context, withheld []registry.Cond, p registry.Partition, offset int64) error {
	res, err := d.store.Txn(ctx, registry.Txn{If: withheld})
	if err != nil {
		return err
	}
	if !res.Succeeded {
		return errNotWithheld
	}
	seeds, _, err := client.Seeds(ctx, d.store, d.c.cfg.Root)
	if err != nil {
		return err
	}
	daemons, err := groupapi.Open(groupapi.NewDialer(d.store, d.c.cfg.Root), seeds...)
	if err != nil {
		return err
	}
	defer daemons.Close()
	key := p.TopicPartition()
	_, err = daemons.Replace(ctx, d.c.cfg.Group, map[registry.TopicPartition]groupapi.Offset{key: {Offset: offset}}, map[registry.TopicPartition]int64{key: offsets.None})
	return err
}
