package cutovercoord

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/extra"
	"github.com/muster-io/muster/registry"
)

// A difference is an offset of the registry that the old ZooKeeper does not have.
type difference struct {
	partition  registry.Partition
	offset     int64
	node       oldzk.PartitionNode // without a Path if it is missing
	serialized bool                // as its reader expects it
}

// compareOffsets returns the differences, how many offsets there are, and a writer for their nodes.
// choose picks between an offset and the position that a reader without a registration has beside it.
func (t *turn) compareOffsets(choose func(offset, position int64) int64) (list []difference, total int, w *nodeWriter, _ error) {
	unregistered, err := keys.ReadUnregistered(t.ctx, t.opts.Store, t.opts.Root, t.name, time.Now())
	if err != nil {
		return nil, 0, nil, err
	}
	stored, err := t.readOffsetKeys()
	if err != nil {
		return nil, 0, nil, err
	}
	stats, err := extra.OffsetStats(t.ctx, t.opts.Store, t.opts.Root, t.name)
	if err != nil {
		return nil, 0, nil, err
	}
	if w, err = t.newWriter("offsets", t.readCommits); err != nil {
		return nil, 0, nil, err
	}
	for key, kv := range stored {
		p, errKey := t.keys.ParsePartition(key)
		offset, err := registry.ParseOffset(kv)
		if err != nil {
			offset = -1
		}
		if position := unregistered.Position(p); position != nil {
			offset = choose(offset, *position)
		}
		if errKey != nil || offset < 0 || !t.topics.InKafka(p.Topic) {
			continue
		}
		total++
		d := difference{partition: p, offset: offset, node: w.nodes[w.pathOf(p)]}
		d.serialized = d.node.Serialized
		if len(d.node.Value) == 0 {
			d.serialized = keys.IsSerialized(stats[key]) || w.nodes[w.pathOf(registry.Partition{Topic: p.Topic})].Serialized
		}
		if d.there() != offset {
			list = append(list, d)
		}
	}
	return list, total, w, nil
}

// there returns the offset in the old ZooKeeper, or -1.
func (d difference) there() int64 {
	offset, err := registry.ParseOffset(registry.KV{Value: d.node.Value})
	if err != nil {
		return -1
	}
	return offset
}

func (d difference) value() []byte {
	return oldzk.Serialize(registry.FormatOffset(d.offset), d.serialized)
}

func (w *nodeWriter) pathOf(p registry.Partition) string {
	return w.dir + "/" + p.Topic + "/" + strconv.Itoa(int(p.Number))
}

// put creates a node, or sets it on condition that it is unchanged.
func (w *nodeWriter) put(p registry.Partition, value []byte) {
	if !w.create(p.Topic, strconv.Itoa(int(p.Number)), value) {
		w.ops = append(w.ops, oldzk.Op{Kind: oldzk.Check, Path: w.pathOf(p), Version: w.nodes[w.pathOf(p)].Stat.Version}, oldzk.Op{Kind: oldzk.Set, Path: w.pathOf(p), Value: value})
	}
}

// returnOffsets writes the registry's offsets to the old ZooKeeper. It keeps a larger one that a
// reader there has committed since the take. As at the ZooKeeper port, a position replaces the offset
// unless consumers are registered.
func (t *turn) returnOffsets(move *cutover.Handover) error {
	list, total, w, err := t.compareOffsets(func(offset, position int64) int64 {
		if t.OldConsumers > 0 {
			return offset
		}
		return position
	})
	if err != nil {
		return err
	}
	move.Partitions = total
	if err := t.addStaleNodes(move, w); err != nil {
		return err
	}
	for _, d := range list {
		if d.there() > d.offset && d.node.Stat.Mzxid > t.record.Zxid {
			move.Add(cutover.Range{Topic: d.partition.Topic, Partition: d.partition.Number, From: d.offset, To: d.there(), Cause: cutover.Larger})
		} else {
			w.put(d.partition, d.value())
		}
	}
	return t.writeOld(w.ops)
}

// addStaleNodes finds the offsets in the old ZooKeeper whose keys Muster has deleted, as it does with a deleted topic.
// They stay, because a consumer without an offset may skip all records, and not only those before the stale offset.
func (t *turn) addStaleNodes(move *cutover.Handover, w *nodeWriter) error {
	stored, err := t.readOffsetKeys()
	if err != nil {
		return err
	}
	for _, path := range slices.Sorted(maps.Keys(w.nodes)) {
		n := w.nodes[path]
		number, isPartition := n.Number()
		home, exists := t.topics.Logs[n.Topic][number]
		_, hasKey := stored[t.keys.Offset(registry.Partition{Topic: n.Topic, Home: home, Number: number})]
		lateCommit := n.Stat.Mzxid > t.record.Zxid
		if offset := (difference{node: n}).there(); isPartition && exists && !hasKey && !lateCommit && offset > 0 {
			move.Add(cutover.Range{Topic: n.Topic, Partition: number, To: offset, Cause: cutover.StaleNode})
		}
	}
	return nil
}

// writeBack keeps the offsets in the old ZooKeeper current, for its lag monitors and for a cluster that
// has lost its data. It leaves the nodes alone that others have written since the take. See oldzk.HideWriteBacks.
func (t *turn) writeBack() error {
	if t.copied == t.group.wroteBack || !t.blocker || t.record.Adopted {
		return nil
	}
	list, _, offsets, err := t.compareOffsets(func(offset, position int64) int64 { return min(offset, position) })
	decided := t.record.Zxid
	if t.record.Unseen {
		decided = t.record.SeenZxid
	}
	list = slices.DeleteFunc(list, func(d difference) bool { return d.node.Stat.Mzxid > decided })
	if err == nil && len(list) > 0 {
		err = t.writeWithOwners(list, offsets)
	}
	if err != nil {
		return fmt.Errorf("write the offsets back to ZooKeeper: %w", err)
	}
	t.group.wroteBack = t.copied
	return nil
}

func (t *turn) writeWithOwners(list []difference, offsets *nodeWriter) error {
	owners, err := t.newWriter("owners", t.readOwnerNodes)
	if err != nil {
		return err
	}
	const mostOps = 6 // for one partition, whose writes must share a multi
	for part := range slices.Chunk(list, maxMulti/mostOps) {
		offsets.ops, owners.ops = nil, nil
		for _, d := range part {
			if owners.nodes[owners.pathOf(d.partition)].Stat.EphemeralOwner == 0 {
				offsets.put(d.partition, d.value())
				owners.put(d.partition, []byte(cutover.BlockerThread(t.name)))
			}
		}
		if err := t.writeOld(append(offsets.ops, owners.ops...)); err != nil {
			return err
		}
	}
	return nil
}

// deleteWriteBacks deletes the offsets of a group that is forgotten, if Muster has written them all.
func (t *turn) deleteWriteBacks() error {
	nodes, err := t.readCommits()
	if err != nil || len(nodes) == 0 || lastZxid(nodes) > 0 {
		return err
	}
	var ops []oldzk.Op
	for _, n := range nodes {
		ops = append(ops, oldzk.Op{Kind: oldzk.Delete, Path: n.Path})
	}
	return t.writeOld(ops)
}
