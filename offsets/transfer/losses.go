package transfer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// This file keeps the marks of lost logs right when a tool writes an offset that it has not taken from the log.

// A written is an offset that an import or an undo has given a group.
type written struct {
	partition registry.Partition
	topic     registry.TopicRecord
	offset    int64
	// mayPrecede reports whether the offset may be from before a loss, although no group had exactly this one then.
	mayPrecede func(keys.Loss) bool
}

func (w written) log() keys.LogID { return keys.LogID{Topic: w.topic.ID(), Number: w.partition.Number} }

// mark returns the mark that the offset needs, if any.
func (w written) mark(losses keys.Losses) (mark keys.LostLog, needed bool) {
	for _, loss := range losses.Losses {
		skips := w.offset > loss.End && (loss.Had(w.offset) || w.mayPrecede(loss))
		if skips && (!needed || loss.End < mark.End) {
			mark = keys.LostLog{Version: 1, TopicID: w.topic.TopicID, Offset: w.offset, End: loss.End, Time: strconv.FormatInt(loss.Time, 10)}
			needed = true
		}
	}
	return mark, needed
}

// readLosses finds none for an etcd user that may not read them, and so cannot be told.
func (s Stores) readLosses(ctx context.Context) (map[keys.LogID]keys.Losses, error) {
	losses, err := keys.ReadLosses(ctx, s.Registry, s.Root)
	if errors.Is(err, registry.ErrPermission) {
		return nil, nil
	}
	return losses, err
}

// reviseMarks marks the group again for each offset from before a loss, and clears the marks of the partitions
// in which it is back before the loss. Call it after the write, because a coordinator takes a tool's commit for a
// reset, and clears the mark.
func (s Stores) reviseMarks(ctx context.Context, group string, list []written, losses map[keys.LogID]keys.Losses) error {
	if !slices.ContainsFunc(list, func(w written) bool { return len(losses[w.log()].Losses) > 0 }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawLimit) // the offsets are written
	defer cancel()
	var puts []registry.Op
	back := map[registry.Partition]int64{}
	for _, w := range list {
		mark, needed := w.mark(losses[w.log()])
		if !needed {
			back[w.partition] = w.offset
			continue
		}
		value, err := registry.Encode(mark)
		if err != nil {
			return err
		}
		puts = append(puts, registry.Put(s.Root.Group(group).LostLog(w.partition), value, 0))
	}
	if err := s.putAll(ctx, puts); err != nil {
		return fmt.Errorf("group %s has got offsets from before the loss of a log, and cannot be marked; reset it: %w", group, err)
	}
	return keys.ClearLostLogsAt(ctx, s.Registry, s.Root, group, back)
}

// noteKept tells the daemons that a group's offsets, by log, exceed the ends of those logs on purpose. Call it before the write.
func (s Stores) noteKept(ctx context.Context, group string, offsets map[keys.LogID]int64) error {
	var puts []registry.Op
	for log, offset := range offsets {
		puts = append(puts, registry.Put(keys.KeptKey(s.Root, group, log), registry.FormatOffset(offset), 0))
	}
	// A worker's role denies this key. The worst outcome is a needless mark.
	if err := s.putAll(ctx, puts); err != nil && !errors.Is(err, registry.ErrPermission) {
		return fmt.Errorf("note the offsets of group %s that are beyond their logs: %w", group, err)
	}
	return nil
}

func (s Stores) putAll(ctx context.Context, puts []registry.Op) error {
	for part := range slices.Chunk(puts, attemptBatch) {
		if _, err := s.Registry.Txn(ctx, registry.Txn{Then: part}); err != nil {
			return err
		}
	}
	return nil
}

// hasOwnLogs reports whether the daemons store a topic's records.
func hasOwnLogs(rec registry.TopicRecord) bool {
	return rec.ID() != uuid.Nil && !rec.Kafka && !rec.NoLog
}

// noteKept notes the offsets of a plan that are beyond their logs.
func (e *execution) noteKept(ctx context.Context) error {
	kept := map[keys.LogID]int64{}
	for _, r := range e.plan.Todo() {
		beyond := r.ask != nil && r.LogEnd != nil && *r.ask > *r.LogEnd
		if rec := e.plan.topics[r.Topic]; beyond && hasOwnLogs(rec) {
			kept[keys.LogID{Topic: rec.ID(), Number: r.Partition}] = *r.ask
		}
	}
	return e.Stores.noteKept(ctx, e.plan.Group, kept)
}

// reviseMarks follows an undo, whose offsets are as old as the reset that it undoes.
func (e *execution) reviseMarks(ctx context.Context) error {
	var list []written
	for _, r := range e.plan.Todo() {
		if r.done() && r.ask != nil {
			list = append(list, written{r.place, e.plan.topics[r.Topic], *r.ask, func(loss keys.Loss) bool { return e.plan.undoneAt < loss.Time }})
		}
	}
	return e.Stores.reviseMarks(ctx, e.plan.Group, list, e.plan.losses)
}

// write writes some of a group's entries. A file does not tell its age. So any offset counts as older than
// a loss that moves the group forward to where some group had been before that loss.
func (j *job) write(ctx context.Context, group string, entries []entry) error {
	var list []written
	kept := map[keys.LogID]int64{}
	for _, e := range entries {
		rec := j.topics[e.home.Topic]
		if !hasOwnLogs(rec) {
			continue
		}
		forward := e.offset > e.before.offset
		w := written{e.home, rec, e.offset, func(loss keys.Loss) bool { return forward && loss.Reached(e.offset) }}
		list = append(list, w)
		if e.kept {
			kept[w.log()] = e.offset
		}
	}
	if err := j.stores.noteKept(ctx, group, kept); err != nil {
		return err
	}
	if err := j.target.write(ctx, group, entries); err != nil {
		return err
	}
	return j.stores.reviseMarks(ctx, group, list, j.losses)
}
