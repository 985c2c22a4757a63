package groupcoord

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// logBackend keeps the offsets in the shards' tables, and their records in the offsets topic.
type logBackend struct{ *Manager }

func (logBackend) run(context.Context) {}
func (logBackend) abandon(int32)       {}
func (logBackend) taken(string) bool   { return false }

func (logBackend) mayHaveOffsets(t *shard, group string) bool { return t.Has(group) }
func (logBackend) isEmpty(t *shard) bool                      { return t.Stats().Offsets == 0 }
func (b logBackend) writesEtcd(group string) bool             { return b.host.LeadsInEtcd(group) }

func (logBackend) admitJoin(_, _, _ string) func(context.Context) (kmsg.Response, error) { return nil }

func (logBackend) commit(c *topicCommit, t *shard, now time.Time) coordinator.Result {
	if !c.checkCommitter(t, now) {
		return coordinator.Result{}
	}
	return coordinator.Result{Records: c.logRecords(t, now)}
}

// logRecords returns the records to append, if any.
func (c *topicCommit) logRecords(t *shard, now time.Time) []coordinator.Record {
	c.refusal = cmp.Or(c.checkMemory(t), c.checkOrder(t, t.taken))
	if c.refusal != nil {
		return nil
	}
	c.keepEpochs(t)
	list, codes := t.Commit(&c.table, now)
	c.codes = codes
	list, c.refusal = c.withPending(t, list)
	if c.refusal != nil {
		return nil
	}
	c.updateFloors(t)
	if c.accepted != nil && !c.mixed && !slices.ContainsFunc(codes, func(code offsets.Code) bool { return code != offsets.CodeNone }) {
		c.accepted(c.committer(), t.lead)
		c.accepted = nil
	}
	return t.records(list)
}

// keepEpochs gives the stored leader epoch to a Kafka client's commit that repeats an offset without one.
// Otherwise one visit by such a client would leave the group unable to notice that a log has lost its end.
func (c *topicCommit) keepEpochs(t *shard) {
	byMuster := c.req.Caller == api.CallerConsumer || c.req.Caller == api.CallerMigration
	if byMuster || c.req.Fenced || offsetstore.IsReset(c.req) {
		return
	}
	for i := range c.table.Partitions {
		p := &c.table.Partitions[i]
		if p.LeaderEpoch >= 0 {
			continue
		}
		if v, ok := t.Fetch(c.req.Group, p.Topic, p.TopicID, p.Partition); ok && v.Offset == p.Offset {
			p.LeaderEpoch = v.LeaderEpoch
		}
	}
}

func (logBackend) awaitCommit(ctx context.Context, c *topicCommit) error { return c.call.Wait(ctx) }

func (b logBackend) fetch(p int32, req *api.OffsetFetchRequest) func(context.Context) error {
	var all []offsets.Committed
	var unstable []offsets.Key
	var pending []private.PendingOffset
	var refusal error
	call := b.runtime.Submit(p, func(t *shard, now time.Time) coordinator.Result {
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
			topics := b.opts.Cluster.Snapshot().Topics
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

func (logBackend) deleteOffsets(t *shard, group string, list []api.OffsetFetch, refused []bool) (coordinator.Result, finishDeletion) {
	var keys []registry.TopicPartition
	var pending []offsets.Record
	dropped := map[offsets.Key]bool{} // a request may repeat a partition
	for i, f := range list {
		key := offsets.Key{Group: group, Topic: f.Topic, Partition: f.Partition}
		if refused[i] || dropped[key] {
			continue
		}
		if _, committed := t.Fetch(group, f.Topic, uuid.Nil, f.Partition); committed || t.pending.Unstable(key) {
			pending = t.pending.Drop(pending, key)
			keys = append(keys, registry.TopicPartition{Topic: f.Topic, Number: f.Partition})
			dropped[key] = true
		}
	}
	records := t.records(append(pending, t.Delete(group, keys)...))
	t.groups.Keep(group) // as in Kafka, it outlives its last offset
	return coordinator.Result{Records: records, Barrier: true}, func(context.Context) (bool, error) {
		for i, f := range list {
			if dropped[offsets.Key{Group: group, Topic: f.Topic, Partition: f.Partition}] {
				list[i].Err = nil // even if the topic no longer exists
			}
		}
		return false, nil
	}
}

func (logBackend) deleteGroup(context.Context, int32, string, time.Time) (bool, error) {
	return false, nil
}

func (b logBackend) expireGroups(_ context.Context, p int32) error {
	b.runtime.Post(p, func(t *shard, _ time.Time) coordinator.Result {
		for g := range t.groups.All() {
			if g.State == group.Empty && g.Kind != groupkind.Share && !t.Has(g.Name) {
				b.post(t, func(now time.Time) group.Output { return t.groups.Expire(g.Name, now) })
			}
		}
		return coordinator.Result{Once: true}
	})
	return nil
}

func (logBackend) completeList(_ context.Context, list []kmsg.ListGroupsResponseGroup, _ func(string) bool, _ bool) ([]kmsg.ListGroupsResponseGroup, error) {
	return list, nil
}

func (logBackend) completeDescriptions(context.Context, []string, []kmsg.DescribeGroupsResponseGroup, []error, bool) {
}
