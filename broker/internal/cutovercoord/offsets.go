package cutovercoord

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/extra"
	"github.com/muster-io/muster/registry"
)

// An oldOffset is an offset node that a take copies.
type oldOffset struct {
	partition  registry.Partition
	offset     int64
	stat       zk.Stat
	serialized bool
}

func (t *turn) readOffsetNodes() ([]oldzk.PartitionNode, error) {
	return oldzk.ReadPartitionNodes(t.old, t.path+"/offsets")
}

// readCommits is readOffsetNodes for a group that is here, in which the write-backs have no zxid.
func (t *turn) readCommits() ([]oldzk.PartitionNode, error) {
	nodes, err := t.readOffsetNodes()
	if err != nil || t.copied == 0 { // nothing has been written back
		return nodes, err
	}
	return nodes, oldzk.HideWriteBacks(t.old, t.name, nodes, min(t.record.Zxid, cmp.Or(t.record.SeenZxid, t.record.Zxid)))
}

func lastZxid(nodes []oldzk.PartitionNode) (zxid int64) {
	for _, n := range nodes {
		zxid = max(zxid, n.Stat.Mzxid)
	}
	return zxid
}

// restOf returns the time since the last write to any of the offsets, or 0 if there is none.
func restOf(list []oldOffset, now time.Time) time.Duration {
	if len(list) == 0 {
		return 0
	}
	return max(now.Sub(lastCommitOf(list)), 0)
}

// lastCommitOf returns the time of the last write to any of the offsets, or the zero time if there is none.
func lastCommitOf(list []oldOffset) time.Time {
	if len(list) == 0 {
		return time.Time{}
	}
	return time.UnixMilli(slices.MaxFunc(list, func(a, b oldOffset) int { return cmp.Compare(a.stat.Mtime, b.stat.Mtime) }).stat.Mtime)
}

// lacksPartitions reports whether one of the topics in list has a partition without an offset.
func (t *turn) lacksPartitions(list []oldOffset) bool {
	counts := map[string]int{}
	for _, o := range list {
		counts[o.partition.Topic]++
	}
	return slices.ContainsFunc(list, func(o oldOffset) bool { return counts[o.partition.Topic] < len(t.topics.Logs[o.partition.Topic]) })
}

// fillPartitions gives the group offsets for its quiet and added partitions, before a consumer can start in them at the end of the log.
func (t *turn) fillPartitions(lastCommit time.Time) error {
	take := cutover.Take{LastCommit: lastCommit, Fence: t.fence()}
	take.Created = func(p registry.TopicPartition) time.Time {
		// If the read fails, the partition counts as old, and the obstacle no-offset reports it.
		n, _ := oldzk.Read(t.old, fmt.Sprintf("/brokers/topics/%s/partitions/%d", p.Topic, p.Number))
		if !n.Exists() {
			return time.Time{}
		}
		return time.UnixMilli(n.Stat.Ctime)
	}
	return t.opts.Fill(t.ctx, t.name, take)
}

// usableOffsets returns the nodes that a consumer would have used. A take has nobody to ask, so it
// keeps an offset outside the log, as that consumer would have found it. It skips -1 and deleted topics.
//
// It keeps the offsets of a topic that Kafka hides from the daemons, for when they see it. If the
// members subscribe to such a topic, only an operator may move the group.
func (t *turn) usableOffsets(nodes []oldzk.PartitionNode) (list []oldOffset, err error) {
	s := subscriptionOf(t.here.IDs, t.topics)
	inZooKeeper := map[string]int32{}
	for _, n := range nodes {
		number, isPartition := n.Number()
		if !isPartition || len(bytes.TrimSpace(n.Value)) == 0 || registry.ValidateTopicName(n.Topic) != nil {
			continue // consumers of 0.8 read no such node, and those of 0.7 had other offsets
		}
		p := registry.Partition{Topic: n.Topic, Number: number}
		var served bool
		if p.Home, served = t.topics.Logs[n.Topic][p.Number]; !served {
			if _, read := inZooKeeper[n.Topic]; !read {
				if inZooKeeper[n.Topic], _, err = oldzk.ReadTopic(t.old, n.Topic); err != nil {
					return nil, err
				}
			}
			if p.Number >= inZooKeeper[n.Topic] {
				continue
			}
			if s.includes(n.Topic) && t.request != cutover.ActionTake {
				return nil, fmt.Errorf("ZooKeeper has partition %d of topic %s, but the daemons do not see it: check their rights in Kafka and --kafka-topics, "+
					"or move the group without it by muster cutover take %s", p.Number, n.Topic, safetext.ShellWord(t.name))
			}
		}
		if t.topics.NoLog(n.Topic) {
			continue // the key is a checkpoint of another topic with that name
		}
		if offset, err := registry.ParseOffset(registry.KV{Value: n.Value}); err == nil {
			list = append(list, oldOffset{p, offset, n.Stat, n.Serialized})
		} else if !oldzk.IsUnset(n.Value) {
			return nil, fmt.Errorf("the ZooKeeper node %s holds %.40q, which is not an offset: %s", safetext.Name(n.Path), n.Value, extra.Advice)
		}
	}
	return list, nil
}

// readOffsetKeys returns the group's offset keys, by key.
func (t *turn) readOffsetKeys() (map[string]registry.KV, error) {
	kvs, _, err := registry.List(t.ctx, t.opts.Store, t.keys.Offsets(), 0)
	if err != nil {
		return nil, fmt.Errorf("read the group's offsets: %w", err)
	}
	byKey := make(map[string]registry.KV, len(kvs))
	for _, kv := range kvs {
		byKey[kv.Key] = kv
	}
	return byKey, nil
}

// A choice decides between a group's offsets at Muster and those in the old ZooKeeper.
type choice struct {
	returned   bool  // ZooKeeper has got Muster's offsets, so its own are the later ones
	migratedMs int64 // when the group began to use the topic, in which it may have been reset since; or 0
	takenAt    int64 // the revision since which both sides may have written, or 0
	decided    int64 // the zxid up to which an earlier choice stands
}

// A storedOffset is an offset at Muster.
type storedOffset struct {
	offset, revision int64
	writtenMs        int64 // 0 if that is unknown
}

// replaces reports whether o takes the place of an offset at Muster. If both sides have written in an
// unknown order, it raises nothing: the lower offset may be a reset.
func (c choice) replaces(have storedOffset, o oldOffset) bool {
	switch {
	case o.stat.Mzxid <= c.decided:
		return false
	case o.offset <= have.offset:
		return o.offset < have.offset && c.returned && c.migratedMs == 0
	case c.takenAt != 0 && have.revision > c.takenAt:
		return have.writtenMs != 0 && have.writtenMs < o.stat.Mtime
	}
	return o.stat.Mtime > c.migratedMs
}

// storeOffsets writes offsets to the registry. It returns how many it has changed, and the others that differ,
// each as a range from the old ZooKeeper's offset.
func (t *turn) storeOffsets(list []oldOffset, c choice, conds ...registry.Cond) (copied int, kept []cutover.Range, _ error) {
	stored, err := t.readOffsetKeys()
	if err != nil {
		return 0, nil, err
	}
	u, err := keys.ReadUnregistered(t.ctx, t.opts.Store, t.opts.Root, t.name, time.Now())
	if err == nil {
		err = t.storePositions(u, list, choice{returned: c.returned, decided: c.decided}, conds)
	}
	if err != nil {
		return 0, nil, err
	}
	serialized := make(map[registry.TopicPartition]bool, len(list))
	for _, o := range list {
		serialized[o.partition.TopicPartition()] = o.serialized
	}
	premature := func(key string) bool { return t.record.Joined != 0 && stored[key].CreateRevision > t.record.Joined }
	list = slices.DeleteFunc(list, func(o oldOffset) bool {
		key := t.keys.Offset(o.partition)
		have, err := registry.ParseOffset(stored[key])
		if err != nil {
			return o.stat.Mzxid <= c.decided
		}
		stays := !premature(key) && !c.replaces(storedOffset{have, stored[key].ModRevision, u.Nodes[o.partition].WrittenMs}, o)
		if stays && have != o.offset {
			kept = append(kept, cutover.Range{Topic: o.partition.Topic, Partition: o.partition.Number, From: o.offset, To: have, Cause: cutover.Larger})
		}
		return stays
	})
	for part := range slices.Chunk(list, registry.MaxNested/2) {
		txn := registry.Txn{If: slices.Clone(conds)}
		for _, o := range part {
			key := t.keys.Offset(o.partition)
			if !premature(key) {
				txn.If = append(txn.If, registry.ModifiedAt(key, stored[key].ModRevision))
			}
			if t.record.State == cutover.Taking {
				// An owner has not waited. This fences its commits, and makes it read the offset again.
				txn.Then = append(txn.Then, registry.Delete(t.keys.Owner(o.partition)))
			}
			txn.Then = append(txn.Then, registry.Put(key, registry.FormatOffset(o.offset), 0))
		}
		if _, err := t.commit(txn); err != nil {
			return 0, nil, err
		}
	}
	ops, err := extra.KeepEncodings(t.ctx, t.opts.Store, t.opts.Root, t.name, serialized)
	return len(list), kept, cmp.Or(err, t.commitAll(nil, ops))
}

func keptText(kept []cutover.Range) string {
	texts := make([]string, len(kept))
	for i, r := range kept {
		texts[i] = fmt.Sprintf("%s at %d (ZooKeeper has %d)", safetext.Partition(r.Topic, r.Partition), r.To, r.From)
	}
	return safetext.List(texts, 5)
}

// storePositions does the same for the positions that the ZooKeeper port shows in place of some offsets.
// They are left from an earlier time at Muster.
func (t *turn) storePositions(u keys.Unregistered, list []oldOffset, c choice, conds []registry.Cond) error {
	for _, o := range list {
		n := u.Nodes[o.partition]
		if n.Position == nil || !c.replaces(storedOffset{offset: *n.Position}, o) {
			continue
		}
		unchanged := append(slices.Clone(conds), registry.ModifiedAt(n.Stat.Key, n.Stat.ModRevision))
		if _, err := t.commit(registry.Txn{If: unchanged, Then: []registry.Op{n.WithPosition(&o.offset)}}); err != nil {
			return err
		}
	}
	return nil
}

// storeMissingOffsets copies the offsets that a stray has committed for partitions which were not
// blocked yet. Without them, a member here would follow its reset policy in those.
func (t *turn) storeMissingOffsets() error {
	if t.KafkaGroup || t.Migrating { // the topic may have offsets that the registry lacks
		return nil
	}
	nodes, err := t.readCommits()
	nodes = slices.DeleteFunc(nodes, func(n oldzk.PartitionNode) bool { return n.Stat.Mzxid <= t.record.Zxid })
	if err != nil || len(nodes) == 0 {
		return err
	}
	list, err := t.usableOffsets(nodes)
	var ops []registry.Op
	for _, o := range list {
		ops = append(ops, cutover.IfUnchanged(registry.Put(t.keys.Offset(o.partition), registry.FormatOffset(o.offset), 0), 0))
	}
	return cmp.Or(err, t.commitAll(t.inRegistry(), ops))
}
