package groupcoord

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// upstreamBackend keeps the offsets in Kafka, so the tables have none. A shard still checks members
// and keeps the floors of fences. It then hands each request to the holder, which keeps that order.
type upstreamBackend struct {
	*Manager
	holds *holds.Holds
}

func (b upstreamBackend) abandon(p int32) { b.holds.Abandon(p) }

func (upstreamBackend) mayHaveOffsets(*shard, string) bool { return true }
func (upstreamBackend) isEmpty(*shard) bool                { return false }
func (upstreamBackend) writesEtcd(string) bool             { return false }

// awaitShard waits for an operation with Result.Once that has set *ran. Unlike Call.Wait it does
// not need etcd to confirm the lead: a successor serves the group only after it has taken the
// hold, and from then on Kafka refuses this daemon.
func awaitShard(ctx context.Context, call *coordinator.Call, ran *bool) error {
	select {
	case <-call.Done():
		if *ran {
			return nil
		}
	case <-ctx.Done():
	}
	return call.Wait(ctx)
}

func (b upstreamBackend) commit(c *topicCommit, t *shard, now time.Time) coordinator.Result {
	c.ran = true
	if c.checkCommitter(t, now) {
		b.submitCommit(c, t, now)
	}
	return coordinator.Result{Once: true}
}

// lastOldCommit is the last version of OffsetCommit that a consumer with ZooKeeper sends.
const lastOldCommit = 2

// submitCommit checks the fences, and submits the rest to the holder.
func (b upstreamBackend) submitCommit(c *topicCommit, t *shard, now time.Time) {
	fences := c.table
	fences.Partitions = slices.Clone(fences.Partitions)
	for i := range fences.Partitions {
		fences.Partitions[i].Expects = false // only the holder knows the offsets
	}
	_, c.codes = t.Commit(&fences, now)
	c.updateFloors(t)

	r := &holds.Request{Kind: holds.Commit, Group: c.req.Group, Shard: c.p}
	// A consumer with offsets.storage=kafka joins no group in Kafka, and its commit has no leader epoch to lose.
	oldConsumer := !c.req.Joined && c.req.Version <= lastOldCommit && b.opts.Gate.MayHaveCopies(c.req.Group)
	r.Lasting = c.req.Caller != api.CallerKafkaClient || c.req.Echo || c.req.Fenced || oldConsumer
	switch caller := c.req.Caller; {
	case c.isMember || c.table.Members:
		r.Sender = holds.Member
	case caller == api.CallerTool, caller == api.CallerMigration, c.req.Inspects, !b.mayHold(c.req.Group):
		r.Sender = holds.Tool
	case caller == api.CallerKafkaClient && !c.req.Echo:
		r.Client = "a client that commits without a join"
	}
	for i, code := range c.codes {
		p := &c.table.Partitions[i]
		p.Refused = code
		if code == offsets.CodeNone {
			r.Offsets = append(r.Offsets, holds.Offset{TopicPartition: registry.TopicPartition{Topic: p.Topic, Number: p.Partition}, TopicID: p.TopicID,
				Offset: p.Offset, Epoch: p.LeaderEpoch, Metadata: p.Metadata, Expects: p.Expects, Expected: p.Expected})
		}
	}
	taken := t.taken
	r.Admit = func(current holds.Current) error { return c.checkOrder(heldOffsets(current), taken) }
	if len(r.Offsets) > 0 {
		c.inKafka = b.holds.Submit(r)
	}
}

// mayHold is false while a hold would make Kafka refuse the commits of consumers in the old ZooKeeper.
func (b upstreamBackend) mayHold(group string) bool {
	_, err := b.opts.Gate.Check(group, authority.Hold)
	return err == nil
}

// heldOffsets implements storedOffsets for a commit whose partitions have their codes in Refused.
type heldOffsets holds.Current

func (current heldOffsets) Replaces(_ *offsets.CommitRequest, p *offsets.CommitPartition) (int64, bool) {
	return current(registry.TopicPartition{Topic: p.Topic, Number: p.Partition}, p.TopicID), p.Refused == offsets.CodeNone
}

func (current heldOffsets) MovesBack(req *offsets.CommitRequest) bool {
	return slices.ContainsFunc(req.Partitions, func(p offsets.CommitPartition) bool {
		from, _ := current.Replaces(req, &p)
		return p.Offset < from
	})
}

// awaitCommit waits for the shard and the holder, and takes in the holder's results.
func (upstreamBackend) awaitCommit(ctx context.Context, c *topicCommit) error {
	if err := awaitShard(ctx, c.call, &c.ran); err != nil || c.inKafka == nil {
		return err
	}
	if err := c.inKafka.Wait(ctx); err != nil {
		return err
	}
	results := c.inKafka.Offsets
	for i, code := range c.codes {
		if code != offsets.CodeNone {
			continue
		}
		if results[0].Err == holds.ErrChanged {
			c.codes[i] = offsets.CodeFenced
		} else {
			c.req.Commits[i].Err = results[0].Err
		}
		results = results[1:]
	}
	return nil
}

// fetch submits a read of Kafka's offsets. For a member it first makes sure of the hold.
func (b upstreamBackend) fetch(p int32, req *api.OffsetFetchRequest) func(context.Context) error {
	topics := b.opts.Cluster.Snapshot().Topics
	var list []holds.Offset
	for i := range req.List {
		f := &req.List[i]
		topic, _ := topics.Get(f.Topic)
		if _, exists := topic.Partition(f.Partition); exists && f.Err == nil {
			list = append(list, holds.Offset{TopicPartition: registry.TopicPartition{Topic: f.Topic, Number: f.Partition}})
		} else if f.Err == nil {
			// Kafka may have an offset of a partition that is not mirrored yet, so "none" could be wrong.
			f.Err = kerr.UnknownTopicOrPartition
		}
	}
	var hold *holds.Request
	acquire := func(started []holds.Offset) {
		if len(started) > 0 {
			hold = b.holds.Submit(&holds.Request{Kind: holds.Acquire, Group: req.Group, Shard: p, Sender: holds.Member, Offsets: started})
		}
	}
	var refusal error
	var ran, decided bool
	call := b.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
		ran = true
		if req.Member != nil {
			refusal = t.groups.CheckFetch(req.Group, req.MemberEpoch, *req.Member)
		}
		if refusal == nil {
			var started []holds.Offset
			started, decided = b.startedByMembers(t, req, list)
			acquire(started)
		}
		return coordinator.Result{Once: true}
	})
	return func(ctx context.Context) error {
		if err := awaitShard(ctx, call, &ran); err != nil {
			return err
		}
		if refusal != nil || len(list) == 0 && !req.All {
			return refusal
		}
		if !decided {
			started, err := b.startedByRegistered(ctx, req, list)
			if err != nil {
				return askAgain(err)
			}
			acquire(started)
		}
		if hold != nil {
			if err := hold.Wait(ctx); err != nil {
				return askAgain(err)
			}
		}
		found, err := b.holds.Read(ctx, req.Group, list, req.RequireStable && !req.All)
		switch {
		case err == nil:
			fill(req, found, topics)
			return nil
		case hold == nil && takesRefusals(req) && errors.Is(err, kerr.GroupAuthorizationFailed):
			return err
		}
		return askAgain(err)
	}
}

// takesRefusals reports whether the sender of a fetch can tell a missing right from a missing offset.
func takesRefusals(req *api.OffsetFetchRequest) bool {
	modern := req.Foreign && !req.OldConsumer
	return req.Peek || modern
}

// askAgain turns a failure of the holder into the one code on which all consumers wait. On most
// others, that of Kafka 0.8.2 starts where auto.offset.reset says.
func askAgain(err error) error {
	if errors.Is(err, kerr.NotCoordinator) {
		return err
	}
	return fmt.Errorf("%v: %w", err, kerr.CoordinatorLoadInProgress)
}

// fill answers a fetch with the offsets that Kafka has.
func fill(req *api.OffsetFetchRequest, found []holds.Offset, topics api.TopicSet) {
	if req.All {
		req.List = make([]api.OffsetFetch, len(found))
		for i, o := range found {
			topic, _ := topics.Get(o.Topic)
			req.List[i] = api.OffsetFetch{Topic: o.Topic, TopicID: cmp.Or(topic.ID, o.TopicID), Partition: o.Number}
		}
		slices.SortFunc(req.List, func(a, b api.OffsetFetch) int {
			return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
		})
	}
	byPartition := make(map[registry.TopicPartition]*holds.Offset, len(found))
	for i := range found {
		byPartition[found[i].TopicPartition] = &found[i]
	}
	for i := range req.List {
		f := &req.List[i]
		switch o := byPartition[registry.TopicPartition{Topic: f.Topic, Number: f.Partition}]; {
		case o == nil || f.Err != nil:
		case o.Err == kerr.UnstableOffsetCommit, o.Err == kerr.TopicAuthorizationFailed && takesRefusals(req):
			f.Err = o.Err
		case o.Err != nil:
			f.Err = askAgain(o.Err)
		default:
			f.Offset, f.Epoch, f.Metadata, f.Time = o.Offset, o.Epoch, o.Metadata, o.Time
		}
	}
}

func (b upstreamBackend) deleteOffsets(t *shard, group string, list []api.OffsetFetch, refused []bool) (coordinator.Result, finishDeletion) {
	r := &holds.Request{Kind: holds.DeleteOffsets, Group: group, Shard: t.partition, Sender: holds.Tool}
	at := map[registry.TopicPartition]int{}
	for i, f := range list {
		partition := registry.TopicPartition{Topic: f.Topic, Number: f.Partition}
		if _, again := at[partition]; !again && !refused[i] && f.Err == nil {
			at[partition], r.Offsets = len(r.Offsets), append(r.Offsets, holds.Offset{TopicPartition: partition})
		}
	}
	b.holds.Submit(r)
	return coordinator.Result{Once: true}, func(ctx context.Context) (bool, error) {
		if err := r.Wait(ctx); err != nil {
			return foundInKafka(err)
		}
		for i, f := range list {
			if n, ok := at[registry.TopicPartition{Topic: f.Topic, Number: f.Partition}]; ok {
				list[i].Err = r.Offsets[n].Err
			}
		}
		return true, nil
	}
}

func (b upstreamBackend) deleteGroup(ctx context.Context, p int32, group string, began time.Time) (bool, error) {
	r := &holds.Request{Kind: holds.DeleteGroup, Group: group, Shard: p, Sender: holds.Tool, AsOf: began}
	return foundInKafka(b.holds.Submit(r).Wait(ctx))
}

// foundInKafka takes the result of a deletion, for which an unknown group is no failure.
func foundInKafka(err error) (bool, error) {
	if errors.Is(err, kerr.GroupIDNotFound) {
		return false, nil
	}
	return err == nil, err
}
