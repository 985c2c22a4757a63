package copier

import (
	"context"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/registry"
)

// This file finds the offsets that are past the end of their log, as after the log has lost its tail. The log gives the lost
// offsets to new records, and the group skips these. So the danger stays when the log grows over the group's offset again.

// resumesAt returns the offset at which the group's next consumer would start in a partition, or the constant none.
func (f facts) resumesAt(r row) int64 {
	copyFollowsKey := r.counterpart() == ownCopy && r.here != none && f.writable()
	switch {
	case copyFollowsKey:
		return r.here
	case f.phase == registry.StorageTopic, f.keyLeftBehind(r):
		return r.there()
	}
	return f.committed(r)
}

func (r row) pastEnd(offset int64) cutover.Range {
	span := r.span(offset, none, cutover.OutsideLog)
	span.PastEnd = true
	return span
}

// warnedPastEnd returns the offset that the copier's previous comparison has listed as past the end of a partition's log, or the constant none.
func (f facts) warnedPastEnd(r row) int64 {
	if span := f.earlierDoubt(r.pastEnd(none)); span.PastEnd {
		return span.From
	}
	return none
}

// isPastEnd reports whether an offset of the group is past the end of a partition's log, or has been so since the group committed it.
func (f facts) isPastEnd(r row, offset int64) bool {
	return offset != none && (r.log.endsBefore(offset) || offset == f.warnedPastEnd(r))
}

// staysPastEnd reports whether the group's offset in a partition is past the end of the log. For
// a running group, it reports false if one of the moves already says so, because the danger has then come true.
func (f facts) staysPastEnd(r row, moves []cutover.Handover) bool {
	offset := f.resumesAt(r)
	runs := f.members || f.Held || f.takenOver()
	cameTrue := runs && r.lossIsIn(offset, moves...)
	return f.isPastEnd(r, offset) && !cameTrue
}

// judgePastEnd returns the records that a group has skipped by going on in a partition in which its offset was past the end of
// the log. started means that the group has got members. Nothing is skipped after a reset to the log's start.
func (f facts) judgePastEnd(r row, offset int64, started bool) cutover.Range {
	now := f.resumesAt(r)
	rereadsAll := now != none && now <= r.log.start
	wentOn := started || (now != none && now != offset)
	if offset == none || rereadsAll || !wentOn {
		return intact
	}
	return r.pastEnd(offset)
}

// confirmEnds reads Kafka's metadata and the ends of the logs again where an offset newly seems to be past the end. A broker that has just
// lost a partition's leadership may have answered with an old end. A new leader refuses to answer until its end is up to date.
func (t *term) confirmEnds(ctx context.Context, list []*facts) {
	var topics []string
	var concerned []*facts
	for _, f := range list {
		known := len(topics)
		for _, r := range f.rows {
			if offset := f.resumesAt(r); r.log.endsBefore(offset) && offset != f.warnedPastEnd(r) {
				topics = append(topics, r.Topic)
			}
		}
		if len(topics) > known && f.Err == nil {
			concerned = append(concerned, f)
		}
	}
	if len(concerned) == 0 {
		return
	}
	topics = slices.Compact(slices.Sorted(slices.Values(topics)))
	limited, cancel := context.WithTimeout(ctx, logsLimit)
	defer cancel()
	err := t.opts.Kafka.Refresh(limited, topics...)
	logs := t.logs.read(ctx, topics, time.Now())
	for _, f := range concerned {
		f.Err = err
		for i, r := range f.rows {
			if int(r.Number) < len(logs[r.Topic]) {
				f.rows[i].log = logs[r.Topic][r.Number]
			}
		}
	}
}
