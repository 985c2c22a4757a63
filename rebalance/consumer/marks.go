package consumer

import (
	"context"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// A daemon marks the groups that have an offset beyond the end of a log that has lost records; see keys.LostLog.
// The consumer goes back to where the loss begins, at the partition's start or when the mark appears.

// A rewind is a move from one offset back to another, after a loss.
type rewind struct{ was, to int64 }

// explains reports whether the mark is of the loss that has caused the rewind, which may be nil.
func (r *rewind) explains(mark *keys.LostLog) bool {
	return r != nil && r.to <= mark.End && mark.End < mark.Offset && mark.Offset <= r.was
}

// learnMarks follows the marks that are new to the deliveries, as after a daemon's restart with an older log.
func (d *driver) learnMarks(marks []registry.KV) {
	d.marks.Store(&marks)
	if len(marks) == 0 {
		return
	}
	for _, o := range d.table.all() {
		d.followMark(o)
	}
}

// followMark rewinds a delivery that has begun, if its mark is new to it.
func (d *driver) followMark(o *delivery) {
	marks := d.marks.Load()
	if marks == nil || !o.begun() {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	mark, revision := d.findMark(*marks, o.Partition)
	if mark == nil || revision <= o.marksSeen.Load() {
		return
	}
	o.marksSeen.Store(revision)
	o.mark.Store(mark)
	if followed := o.unmarked.Swap(nil).explains(mark); followed {
		o.noteMove(mark.End, true)
		return
	}
	d.noteLoss(o, o.position, min(mark.End, o.next.Load()))
	o.goBack(mark.End, noEpoch)
}

// findMark returns a partition's mark from a sorted list, or nil, and the revision of its write.
func (d *driver) findMark(marks []registry.KV, p registry.Partition) (*keys.LostLog, int64) {
	i, marked := slices.BinarySearchFunc(marks, d.c.group.LostLog(p), func(kv registry.KV, key string) int { return strings.Compare(kv.Key, key) })
	if !marked {
		return nil, 0
	}
	if mark, _ := keys.ParseLostLog(marks[i]); mark.IsOf(d.topic(p.Topic).TopicID) {
		return &mark, marks[i].ModRevision
	}
	return nil, 0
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
		if onlyLooks := c.d.c.cfg.ManualCommit && c.d.c.cfg.NoStartCommit && o.ordered == offsets.None; onlyLooks {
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
