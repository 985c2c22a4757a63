package copier

import (
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
)

// This file finds the records that the log drops while a group runs. The copier sees only commits, and a consumer's commits lag behind
// its position. So a committed offset before the log's start shows a loss only if it stays the same for longer than a consumer waits to commit.

// stallAfter is a little more than the longest default interval between two commits, which is that of Kafka 0.8's consumer.
const stallAfter = time.Minute + 5*time.Second

// committed returns the offset that the group has last committed in a partition, or the constant none.
// Consumers at Muster may commit to the registry, to Kafka, or to both.
func (f facts) committed(r row) int64 {
	lastAtKafka := f.takenOver() || f.before.AtKafka
	if lastAtKafka && !f.members && !f.Held {
		return r.there()
	}
	return max(r.here, r.there())
}

// outsideSince returns since when this daemon has seen a running group keep the same committed offset
// before the start of a partition's log. It returns the zero time if the group rests, or if the offset is within the log.
func (f facts) outsideSince(r row) time.Time {
	offset := f.committed(r)
	runs := f.members || f.Held || f.takenOver()
	if !runs || offset == none || !r.log.dropped(offset) || r.outsideLog(offset).Cause == cutover.OneOffset {
		return time.Time{}
	}
	if last, _ := f.lastSeen(r); !last.outsideSince.IsZero() && last.committed == offset {
		return last.outsideSince
	}
	return f.now
}

// staysOutsideLog reports whether a running group has stalled before the start of a partition's log, and none of its moves reports that loss.
func (f facts) staysOutsideLog(r row, moves []cutover.Handover) bool {
	since, offset := f.outsideSince(r), f.committed(r)
	if since.IsZero() || r.lossIsIn(offset, moves...) {
		return false
	}
	// The stored warning outlasts the election of another copier, which does not know since when the offset is outside the log.
	warned := r.lossIsIn(offset, cutover.Handover{Findings: f.before.Doubts})
	return warned || f.now.Sub(since) >= stallAfter
}

// lossIsIn reports whether one of the moves says that the partition's log has dropped the records from the given offset on.
func (r row) lossIsIn(offset int64, moves ...cutover.Handover) bool {
	isThisLoss := func(span cutover.Range) bool {
		dropped := span.Cause == cutover.OutsideLog || span.Cause == cutover.OneOffset
		return dropped && span.Topic == r.Topic && span.Partition == r.Number && span.From == offset
	}
	return slices.ContainsFunc(moves, func(h cutover.Handover) bool { return slices.ContainsFunc(h.Ranges, isThisLoss) })
}

// jump returns the partitions in which a running group has just left a committed offset outside the log.
// After a stall, the group has skipped records. Otherwise the group may have fetched them in time, and the cause is Overtaken.
func (f facts) jump() cutover.Handover {
	if !f.before.RestingSince.IsZero() {
		return cutover.Handover{}
	}
	found := f.before.Doubts.Of(cutover.OutsideLog).Map(func(span cutover.Range) cutover.Range {
		switch r, exists := f.rowOf(span); {
		case !exists:
		case span.PastEnd:
			return f.judgePastEnd(r, span.From, false)
		case f.committed(r) > span.From:
			return r.span(span.From, r.log.start, cutover.OutsideLog)
		}
		return intact
	})
	if len(found.Ranges) == 0 {
		found = f.brieflyOvertaken()
	}
	side := cutover.Muster
	if f.before.AtKafka {
		side = cutover.Kafka
	}
	h := f.handover(side, side, found)
	h.Running = true
	return h
}

// brieflyOvertaken returns the partitions in which the group has committed again since the copier saw its offset before the log's start.
// That may happen to a healthy group at every commit. So it returns nothing if the group's latest move is of this kind already.
func (f facts) brieflyOvertaken() (found cutover.Findings) {
	moves := f.before.Moves
	if len(moves) > 0 && moves[len(moves)-1].Causes[cutover.Overtaken] > 0 {
		return found
	}
	for _, r := range f.rows {
		last, _ := f.lastSeen(r)
		if !last.outsideSince.IsZero() && f.committed(r) > last.committed && !r.lossIsIn(last.committed, moves...) {
			found.Add(r.span(last.committed, r.log.start, cutover.Overtaken))
		}
	}
	return found
}
