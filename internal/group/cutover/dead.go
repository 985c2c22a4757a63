package cutover

import (
	"context"
	"slices"

	"github.com/muster-io/muster/registry"
)

// This file keeps groups that nobody runs from being reported as losses.

// Names reports whether r is about the partition of other, or may count that partition among the further ones of its topic.
func (r Range) Names(other Range) bool {
	mayBeSame := r.Partition == other.Partition || r.More > 0
	return r.Topic == other.Topic && mayBeSame
}

// Covers is like Names, but r must also begin at the offset of other if it tells that partition's offset.
func (r Range) Covers(other Range) bool {
	mayBeSame := r.From == other.From || r.More > 0
	return r.Names(other) && mayBeSame
}

// nextCause returns the cause for which the first of the moves that names r's partition does so, or "".
func (r Range) nextCause(moves []Handover) Cause {
	for _, h := range moves {
		if i := slices.IndexFunc(h.Ranges, func(other Range) bool { return other.Names(r) }); i >= 0 {
			return h.Ranges[i].Cause
		}
	}
	return ""
}

// withoutUnusedOffsets returns the findings of a take without consumers, except for its offsets outside the log. No
// consumer has used those offsets, and the copier judges the next start. later has the group's moves after the take.
// An offset stays in the findings if it has changed and no such move tells how, because the take is then the only trace of the loss.
func (c Copies) withoutUnusedOffsets(take Findings, later []Handover) Findings {
	found := take.Without(func(r Range) bool {
		topic, known := c.Topics[r.Topic]
		deleted := !known || topic.NoOffsets || topic.Deleted
		warned := slices.ContainsFunc(c.Doubts.Ranges, func(doubt Range) bool {
			offsetGone := doubt.Names(r) && doubt.Cause == NoOffset
			return doubt.Covers(r) || offsetGone
		})
		// The copier records no move if a reset ends the danger of an offset past the end, since the group then skips nothing.
		explained := deleted || warned || r.PastEnd
		watched := c.Inspected && explained
		if next := r.nextCause(later); next != "" {
			watched = next != Unseen && next != NoMember
		}
		return r.Cause == OutsideLog && watched
	})
	if listed := len(take.Of(OutsideLog).Ranges) > 0; listed && len(found.Of(OutsideLog).Ranges) == 0 {
		delete(found.Causes, OutsideLog) // the partitions that are only counted go with the listed ones
	}
	return found
}

// DeleteMoves returns the operations that delete a group's moves together with the group. Nothing else tells a deleted
// group from one whose offsets were deleted. It returns none if records may be skipped in one of the moves,
// or if the caller may not read them. The group's alarms then stay.
func DeleteMoves(ctx context.Context, st registry.Store, root registry.Root, group string) ([]registry.Op, error) {
	e, err := ReadDetails(ctx, st, root, group)
	hasLoss := slices.ContainsFunc(e.Handovers(group), func(h Handover) bool {
		withZooKeeper := h.From == ZooKeeper || h.To == ZooKeeper // the copier keeps the other moves
		return h.Suspect() && withZooKeeper
	})
	if err != nil || e.Records[group].State != Here || len(e.Moves[group]) == 0 || hasLoss {
		return nil, err
	}
	return []registry.Op{registry.Delete(In(root).Moves(group))}, nil
}
