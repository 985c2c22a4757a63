package offsetroute

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// This file implements zookeeper.Offsets. It never uses a cached mode, because a migration
// refreshes only the cache of the coordinator, and a ZooKeeper client may use any daemon.

// coordinatorRetry is the delay before a coordinator is asked again.
const coordinatorRetry = 50 * time.Millisecond

// partitionKeys is what the registry holds for one partition of a group, at one revision.
type partitionKeys struct {
	mode
	offset  int64 // offsets.None if the key is missing or invalid
	written int64 // the last revision of the offset key
	token   int64 // the create revision of the owner key, or 0
	behind  bool  // see position.Facts.KeyBehind; only insteadOfExpired reads it
}

func (r *Router) readPartitionKeys(ctx context.Context, group string, p registry.Partition) (partitionKeys, error) {
	res, err := r.opts.Store.Txn(ctx, registry.Txn{Then: r.partitionOps(group, p)})
	if err != nil {
		return partitionKeys{}, fmt.Errorf("read the keys of group %s: %w", group, err)
	}
	return r.parsePartitionKeys(group, res), nil
}

func (r *Router) partitionOps(group string, p registry.Partition) []registry.Op {
	paths := r.opts.Root.Group(group)
	return append(r.modes.readOps(group), registry.Get(paths.Offset(p)), registry.Get(paths.Owner(p)))
}

// parsePartitionKeys takes the result of partitionOps.
func (r *Router) parsePartitionKeys(group string, res registry.TxnResult) partitionKeys {
	k := partitionKeys{mode: r.modes.update(group, res.Revision, res.Items), offset: offsets.None}
	for _, kv := range res.Items[len(res.Items)-2].KVs {
		if offset, err := registry.ParseOffset(kv); err == nil {
			k.offset, k.written = offset, kv.ModRevision
		}
	}
	for _, kv := range res.Items[len(res.Items)-1].KVs {
		k.token = kv.CreateRevision
	}
	return k
}

// afterLoading repeats f while the coordinator is loading.
func afterLoading(ctx context.Context, f func() error) error {
	for {
		if err := f(); !errors.Is(err, offsetstore.ErrLoading) || !pause.Sleep(ctx, coordinatorRetry) {
			return err
		}
	}
}

// fetchOne reads an offset in the topic, wherever the group is coordinated. fence may be zero.
func (r *Router) fetchOne(ctx context.Context, group string, p registry.Partition, fence offsets.Fence, why purpose) (api.OffsetFetch, error) {
	topic, _ := r.opts.Cluster.Snapshot().Topics.Get(p.Topic)
	list := []api.OffsetFetch{{Topic: p.Topic, TopicID: topic.ID, Partition: p.Number, Home: p.Home, Offset: offsets.None, Epoch: -1, Fence: fence}}
	err := afterLoading(ctx, func() error { return r.peer.fetch(ctx, group, list, why) })
	return list[0], cmp.Or(err, list[0].Err)
}

// commitOne completes c and stores it in the topic. It returns false if c's fence or
// expectation is refused.
func (r *Router) commitOne(ctx context.Context, group string, p registry.Partition, c api.OffsetCommit) (bool, error) {
	topic, _ := r.opts.Cluster.Snapshot().Topics.Get(p.Topic)
	c.Topic, c.TopicID, c.Partition, c.Home, c.Epoch, c.Timestamp = p.Topic, topic.ID, p.Number, p.Home, -1, -1
	var list []api.OffsetCommit
	err := afterLoading(ctx, func() error {
		list = []api.OffsetCommit{c}
		return r.peer.commit(group, list)(ctx)
	})
	if err == nil && errors.Is(list[0].Err, kerr.IllegalGeneration) {
		return false, nil
	}
	err = cmp.Or(err, list[0].Err)
	return err == nil, err
}

// ClaimOffset follows a ZooKeeper client's claim, whose owner key was created at revision token.
func (r *Router) ClaimOffset(ctx context.Context, group string, p registry.Partition, token int64) error {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	k, err := r.readPartitionKeys(ctx, group, p)
	if err != nil || !k.stores(position.ByZooKeeper).Topic {
		return err
	}
	// The fence shuts out the late commits of Muster's consumers, which go to the topic directly.
	inTopic, err := r.fetchOne(ctx, group, p, offsets.Fence{Token: token}, toConsume)
	if errors.Is(err, kerr.IllegalGeneration) {
		return nil // the claim is over, or has commits already
	}
	if err != nil || inTopic.Offset < 0 || k.written != 0 || k.rule() == position.RegistryOnly {
		return err
	}
	// A client that can read the node expects that it can set it.
	paths := r.opts.Root.Group(group)
	_, err = r.opts.Store.Txn(ctx, registry.Txn{
		If:   []registry.Cond{registry.CreatedAt(paths.Owner(p), token), registry.Absent(paths.Offset(p))},
		Then: keyWrites(paths, p, inTopic),
	})
	return err
}

// CarryOffset copies a commit to the topic, if the group uses the topic. The registry has
// stored it at revision. Unless rewinds is set, it never lowers the topic's offset. get reads
// keys at that revision or a later one.
func (r *Router) CarryOffset(ctx context.Context, group string, p registry.Partition, offset, revision int64, rewinds bool,
	get func([]registry.Op) registry.TxnResult) (err error) {
	k := r.parsePartitionKeys(group, get(r.partitionOps(group, p)))
	if !k.stores(position.ByZooKeeper).Topic {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	if rewinds && k.token != 0 && k.token <= revision {
		// The revision orders the owner's commits, whichever daemons carry them. After a refusal,
		// the topic has a later commit or a later owner.
		_, err = r.commitOne(ctx, group, p, api.OffsetCommit{Offset: offset, Fence: offsets.Fence{Token: k.token, Sequence: revision}})
	} else {
		err = r.carryKey(ctx, group, p, revision, rewinds)
	}
	commit := []api.OffsetCommit{{Topic: p.Topic, Partition: p.Number, Offset: offset}}
	r.dual.observe(group, commit, commit, err)
	return err
}

// CommitWithRider is CarryOffset for an owner's commit that the registry does not have yet. It does
// nothing unless this daemon writes the group's commits to etcd. Otherwise it first calls ride, so
// that the caller can offer its half to that transaction.
func (r *Router) CommitWithRider(ctx context.Context, group string, p registry.Partition, offset, token, sequence int64,
	get func([]registry.Op) registry.TxnResult, ride func()) error {
	if !r.opts.Topic.WritesEtcd(group) || !r.parsePartitionKeys(group, get(r.partitionOps(group, p))).stores(position.ByZooKeeper).Topic {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	ride()
	_, err := r.commitOne(ctx, group, p, api.OffsetCommit{Offset: offset, Fence: offsets.Fence{Token: token, Sequence: sequence}})
	commit := []api.OffsetCommit{{Topic: p.Topic, Partition: p.Number, Offset: offset}}
	r.dual.observe(group, commit, commit, err)
	return err
}

// carryKey is CarryOffset for a client that does not own the partition, and so has no fence.
func (r *Router) carryKey(ctx context.Context, group string, p registry.Partition, revision int64, rewinds bool) error {
	for {
		inTopic, err := r.fetchOne(ctx, group, p, offsets.Fence{}, toCompare)
		if err != nil {
			return err
		}
		// Read the keys second: whoever changes the topic after them fails the comparison below.
		k, err := r.readPartitionKeys(ctx, group, p)
		if err != nil {
			return err
		}
		newOwner, deleted := k.token > revision, k.offset == offsets.None
		if newOwner || deleted || k.offset <= inTopic.Offset && !(rewinds && k.written == revision) {
			return nil
		}
		stored, err := r.commitOne(ctx, group, p, api.OffsetCommit{Offset: k.offset, Expects: inTopic.Offset >= offsets.None, Expected: inTopic.Offset})
		if stored || err != nil {
			return err
		}
		if !pause.Sleep(ctx, coordinatorRetry) { // a fetch does not show the other commit until it is on disk
			return context.Cause(ctx)
		}
	}
}

// CurrentOffset returns the offset at which a ZooKeeper client continues, or offsets.None.
func (r *Router) CurrentOffset(ctx context.Context, group string, p registry.Partition, member bool) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	k, err := r.readPartitionKeys(ctx, group, p)
	if err != nil || k.rule() == position.RegistryOnly {
		return k.offset, err
	}
	why := toCompare
	if member { // the consumer of 0.8 reads before it claims, so a hold that began with the claim would be late
		why = toConsume
	}
	inTopic, err := r.fetchOne(ctx, group, p, offsets.Fence{}, why)
	offset, _ := k.rule().Apply(k.offset, inTopic.Offset)
	if err == nil && offset < 0 && k.offset >= 0 {
		return r.insteadOfExpired(ctx, group, p, k)
	}
	return offset, err
}

// insteadOfExpired is CurrentOffset for a partition that has a key, but no offset in the topic, which counts.
// If the key may be ahead of a rewind, it returns the start of the log. Without a node, an old consumer would start at the end.
func (r *Router) insteadOfExpired(ctx context.Context, group string, p registry.Partition, k partitionKeys) (int64, error) {
	res, err := r.opts.Store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Get(r.opts.Root.Group(group).SupersededOf(p)), registry.Get(r.opts.Root.Topic(p.Topic))}})
	if err != nil {
		return offsets.None, fmt.Errorf("read the keys of group %s: %w", group, err)
	}
	k.behind, _ = position.AfterExpiry(res.Items[0].KVs, k.offset)
	records := res.Items[1].KVs
	if offset, _ := k.rule().Apply(k.offset, offsets.None); offset >= 0 || len(records) == 0 {
		return k.offset, nil
	}
	// The topic has never had the offset of a checkpoint, or of a key that is older than the partition.
	if _, rec, _, _ := r.opts.Root.ParseTopic(records[0]); rec.NoLog || k.written < records[0].CreateRevision {
		return k.offset, nil
	}
	partition := p.TopicPartition()
	starts, err := r.logStarts(ctx, []registry.TopicPartition{partition})
	start, found := starts[partition]
	if !found {
		return offsets.None, cmp.Or(err, errNoLogStart)
	}
	return start, nil
}

// rule returns the rule for a read of the node.
func (k partitionKeys) rule() position.Rule {
	f := k.facts()
	f.KeyBehind = k.behind
	f.KeyAfterSwitch, f.KeyByOwner = k.written > k.record, k.token != 0 && k.written > max(k.token, k.record)
	return position.For(position.ZooKeeper, f)
}

// ignoreLostPartitions acknowledges the refused parts of a ZooKeeper member's commit to the
// topic, as the ZooKeeper port does. pykafka commits partitions that it has just released,
// and stops for good if only some partitions have an error.
func (r *Router) ignoreLostPartitions(ctx context.Context, req *api.OffsetCommitRequest) {
	lost := func(c api.OffsetCommit) bool { return errors.Is(c.Err, kerr.IllegalGeneration) }
	if !slices.ContainsFunc(req.Commits, lost) || !r.isZooKeeperMember(ctx, req.Group, req.Member) {
		return
	}
	for i, c := range req.Commits {
		if lost(c) {
			req.Commits[i].Err = offsetstore.ErrIgnored
		}
	}
}

// isZooKeeperMember returns false if the registry does not answer.
func (r *Router) isZooKeeperMember(ctx context.Context, group, id string) bool {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	member, _, err := registry.GetKey(ctx, r.opts.Store, r.opts.Root.Group(group).ID(id))
	if err != nil || member == nil {
		return false
	}
	session, _, err := registry.GetKey(ctx, r.opts.Store, keys.ZooKeeperSession(r.opts.Root, member.Lease))
	return err == nil && session != nil
}
