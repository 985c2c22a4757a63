package consumer

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// A daemon marks the groups that have an offset in a log which was lost; see keys.LostLog. The consumer warns
// of a mark at the partition's start, or when it appears. It neither stops nor moves, because the log's disk may only be unmounted.

// learnMarks warns of the marks that are new to the deliveries, as after a daemon's restart with an older log.
func (d *driver) learnMarks(marks []registry.KV) {
	if len(marks) == 0 {
		return
	}
	for _, o := range d.table.all() {
		mark := d.findMark(marks, o.Partition)
		if mark == nil {
			continue
		}
		known := o.mark.Swap(mark)
		if isNew := known == nil || *known != *mark; isNew && o.begun() {
			d.warnOfMark(o, o.next.Load())
		}
	}
}

// findMark returns a partition's mark from a sorted list, or nil.
func (d *driver) findMark(marks []registry.KV, p registry.Partition) *keys.LostLog {
	i, marked := slices.BinarySearchFunc(marks, d.c.group.LostLog(p), func(kv registry.KV, key string) int { return strings.Compare(kv.Key, key) })
	if !marked {
		return nil
	}
	if mark, _ := keys.ParseLostLog(marks[i]); mark.IsOf(d.topicID(p.Topic)) {
		return &mark
	}
	return nil
}

func (d *driver) topicID(topic string) string {
	kv, _ := d.view.Load().Get(membership.ViewTopics, d.c.cfg.Root.Topic(topic))
	_, rec, _, _ := d.c.cfg.Root.ParseTopic(kv) // the membership reports an unreadable record
	return rec.TopicID
}

// warnOfMark warns if a delivery goes on from an offset that skips the records which have replaced lost ones.
func (d *driver) warnOfMark(o *delivery, from int64) {
	mark, p := o.mark.Load(), o.Partition
	if mark == nil || from <= mark.End {
		return
	}
	reset := fmt.Sprintf("muster offsets reset %s --topic %s:%d %s --execute", safetext.ShellWord(d.c.cfg.Group), p.Topic, p.Number, keys.ResetFlag(mark.End))
	d.warnings.Happened("the log has lost records, and the group's offset has not been reset since; the consumer may skip new records",
		"topic", p.Topic, "partition", p.Name(), "offset", from, "reset", reset)
}

// noteMove lets clearLostLogs look at a delivery that the consumer has moved by itself, or that is known to be marked.
func (o *delivery) noteMove(offset int64, byItself bool) {
	if byItself || o.mark.Load() != nil {
		o.movedTo.Store(offset)
	} else {
		o.movedTo.Store(offsets.None)
	}
}

// clearLostLogs clears the group's marks of the partitions in which the consumer has gone back to where
// the loss begins. It waits until the committed offset has followed, because the next owner starts there.
func (c *committer) clearLostLogs(list []*delivery) {
	var moves map[registry.Partition]int64
	for _, o := range list {
		to := o.movedTo.Load()
		if to == offsets.None || !o.Alive() || o.committed.Offset == offsets.None || o.committed.Offset > o.next.Load() {
			continue
		}
		if moves == nil {
			moves = map[registry.Partition]int64{}
		}
		moves[o.Partition] = to
	}
	if moves == nil {
		return
	}
	ctx, cancel := context.WithTimeout(c.d.sessionContext(), callLimit)
	defer cancel()
	err := keys.ClearLostLogsAt(ctx, c.d.store, c.d.c.cfg.Root, c.d.c.cfg.Group, moves)
	if err != nil && c.d.sessionContext().Err() == nil {
		c.d.log.Warn("the consumer has moved, but its group may still be reported for a lost log", "error", err)
	}
	if err != nil && !isDenial(err) {
		return
	}
	for _, o := range list {
		if to, moved := moves[o.Partition]; moved {
			o.movedTo.CompareAndSwap(to, offsets.None)
		}
	}
}
