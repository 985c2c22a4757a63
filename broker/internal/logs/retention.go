package logs

import (
	"context"
	"errors"
	"time"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// retention holds the retention settings of a topic.
type retention struct {
	age        time.Duration // retention.ms; -1 for ever
	bytes      int64         // retention.bytes of a partition; -1 for any number
	segmentAge time.Duration // segment.ms
}

// wantsRoll reports whether the active segment is older than segment.ms.
func (r retention) wantsRoll(active storage.SegmentInfo, now time.Time) bool {
	return active.Bytes > 0 && sinceMilli(now, active.Begun) >= r.segmentAge
}

// expired returns how many of the oldest segments to delete, possibly including the
// active one: the leading segments that are too old, or those without which the log
// still has retention.bytes.
//
// A segment that is only a gap, as after a lost log, goes with the next one. Otherwise a group whose
// offset is in the gap would be out of range, although no record has expired.
func (r retention) expired(segments []storage.SegmentInfo, now time.Time) int {
	n := r.beyondLimits(segments, now)
	if n == 1 && segments[0].Bytes == recordbatch.HeaderSize {
		return 0
	}
	return n
}

func (r retention) beyondLimits(segments []storage.SegmentInfo, now time.Time) int {
	n := 0
	for r.age >= 0 && n < len(segments) && segments[n].Bytes > 0 && sinceMilli(now, segments[n].Newest) > r.age {
		n++
	}
	if r.bytes < 0 {
		return n
	}
	spare := -r.bytes
	for _, s := range segments {
		spare += s.Bytes
	}
	for i, s := range segments {
		spare -= s.Bytes
		if spare < 0 || s.Bytes == 0 {
			return max(n, i)
		}
	}
	return len(segments)
}

// retainer deletes expired segments.
type retainer struct {
	logs     *Manager
	failures map[*partition.Local]retainerFailure
	infos    []storage.SegmentInfo // scratch space
}

// retainerFailure is the last error of a log, and the end of its backoff.
type retainerFailure struct {
	message string
	until   time.Time
}

// urgentCheck is the interval of retention checks while the disk is full, and for the logs whose check has failed.
const urgentCheck = time.Second

func (r *retainer) deleteLoop(ctx context.Context) {
	tick := time.NewTicker(r.logs.opts.RetentionCheck)
	defer tick.Stop()
	urgent := time.NewTicker(urgentCheck)
	defer urgent.Stop()
	for {
		onlyFailed := false
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-urgent.C:
			onlyFailed = !r.logs.opts.Disk.Full()
			if onlyFailed && len(r.failures) == 0 {
				continue
			}
		}
		now := time.Now()
		failures := r.failures
		r.failures = map[*partition.Local]retainerFailure{} // forget closed logs
		for _, l := range r.logs.allEntries() {
			if ctx.Err() != nil {
				return
			}
			if l.Log == nil || l.Log.Failure() != nil {
				continue
			}
			before, bad := failures[l.Log]
			if bad && now.Before(before.until) {
				r.failures[l.Log] = before
				continue
			}
			if onlyFailed && !bad {
				continue
			}
			err := r.deleteExpired(l, now)
			if errors.Is(err, storage.ErrClosed) {
				continue
			}
			r.logs.noteUpkeep("deleting old records of", l.TopicPartition, err)
			if err != nil {
				r.backOff(l, before, err)
			}
		}
	}
}

// deleteExpired deletes the expired segments of one log.
func (r *retainer) deleteExpired(l *Entry, now time.Time) (err error) {
	log, settings := l.Log, l.Settings
	if r.infos, err = log.Segments(r.infos[:0]); err != nil {
		return err
	}
	active := r.infos[len(r.infos)-1]
	gone := settings.retention.expired(r.infos, now)
	for gone < len(r.infos) && r.infos[gone].Bytes > 0 && r.infos[gone].Next <= log.Start() {
		gone++ // emptied by DeleteRecords
	}
	if gone == len(r.infos) || !settings.compacted && settings.retention.wantsRoll(active, now) {
		switch err := log.Roll(); {
		case errors.Is(err, storage.ErrDiskFull):
			gone = min(gone, len(r.infos)-1) // deleting the others frees space
		case err != nil:
			return err
		}
	}
	if gone == 0 {
		return nil
	}
	if _, err := log.DeleteRecords(r.infos[gone-1].Next); err != nil {
		return err
	}
	done, err := log.RemoveSegments()
	if done.Segments > 0 {
		r.logs.metrics.deletedBytes.Add(float64(done.Bytes))
		r.logs.opts.Logger.Debug("old segments deleted", "topic", l.Topic, "partition", l.Number,
			"segments", done.Segments, "bytes", done.Bytes, "start_offset", log.Start())
	}
	return err
}

// backOff delays the next attempt on a log. It logs each distinct error once.
func (r *retainer) backOff(l *Entry, before retainerFailure, err error) {
	message := err.Error()
	if message != before.message {
		r.logs.opts.Logger.Error("old records cannot be deleted, trying again", "topic", l.Topic, "partition", l.Number, "error", err)
	}
	r.failures[l.Log] = retainerFailure{message: message, until: time.Now().Add(minCleanRetry)}
}
