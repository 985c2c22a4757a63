package logs

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/registry"
)

// cleanSettings are the compaction settings of a topic.
type cleanSettings struct {
	dirtyRatio     float64       // min.cleanable.dirty.ratio
	minLag, maxLag time.Duration // min.compaction.lag.ms, max.compaction.lag.ms
	grace          time.Duration // delete.retention.ms
	segmentAge     time.Duration // segment.ms
}

const (
	// cleanInterval is how often the cleaner checks the logs.
	cleanInterval = time.Second
	// minRollBytes is the smallest active segment that is rolled for compaction.
	minRollBytes = 3 << 20
	// minTombstoneDelay batches expiring tombstones into one compaction.
	minTombstoneDelay = time.Minute
	// The delay after a failed compaction doubles within these bounds.
	minCleanRetry, maxCleanRetry = 10 * time.Second, 10 * time.Minute
)

// wantsRoll reports whether to roll the active segment: it is too old, or rolling it
// would make enough of the log dirty for a compaction.
func (s cleanSettings) wantsRoll(d storage.Dirt, now time.Time) bool {
	if d.ActiveBytes == 0 {
		return false
	}
	if age := sinceMilli(now, d.ActiveSince); age >= s.segmentAge || age >= s.maxLag {
		return true
	}
	least := int64(minRollBytes)
	if s.minLag > 0 || d.Held {
		// Small segments would pile up until the lag has passed or the transaction has ended.
		least = max(least, (d.CleanBytes+d.DirtyBytes)/4)
	}
	dirty := d.DirtyBytes + d.ActiveBytes
	return d.ActiveBytes >= least && float64(dirty) >= s.dirtyRatio*float64(d.CleanBytes+dirty)
}

// wantsCompaction reports whether to compact the sealed segments.
func (s cleanSettings) wantsCompaction(d storage.Dirt, now time.Time) bool {
	if d.DirtyBytes > 0 && (dirtyRatio(d) >= s.dirtyRatio || sinceMilli(now, d.DirtySince) >= s.maxLag) {
		return true
	}
	return d.TombstonesDue > 0 && sinceMilli(now, d.TombstonesDue) >= max(minTombstoneDelay, s.grace/2)
}

func dirtyRatio(d storage.Dirt) float64 {
	if d.DirtyBytes == 0 {
		return 0
	}
	return float64(d.DirtyBytes) / float64(d.CleanBytes+d.DirtyBytes)
}

// sinceMilli returns the time since a Unix time in milliseconds, without overflow.
func sinceMilli(now time.Time, ms int64) time.Duration {
	const most = math.MaxInt64 / int64(time.Millisecond)
	return time.Duration(min(max(now.UnixMilli()-max(ms, 0), 0), most)) * time.Millisecond
}

// compacting is the work of the cleaner, for package retrylog.
const compacting = "compacting"

// cleaner compacts the logs of topics with cleanup.policy=compact, one at a time, the
// dirtiest first.
type cleaner struct {
	logs  *Manager
	state map[*partition.Local]cleanerState
}

// cleanerState is the outcome of a log's last compaction.
type cleanerState struct {
	pause       time.Duration // backoff after a failure
	until       time.Time
	lastError   error
	undecodable int64
}

// dirtyLog is a log that needs compaction.
type dirtyLog struct {
	id       registry.TopicPartition
	log      *partition.Local
	settings cleanSettings
	ratio    float64
}

func (c *cleaner) compactLoop(ctx context.Context) {
	tick := time.NewTicker(cleanInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		for _, j := range c.dirtyLogs(time.Now()) {
			if ctx.Err() != nil {
				return
			}
			c.compact(ctx, j)
		}
	}
}

// dirtyLogs rolls segments where needed and returns the logs to compact, dirtiest first.
func (c *cleaner) dirtyLogs(now time.Time) []dirtyLog {
	var list []dirtyLog
	known := map[*partition.Local]bool{}
	for _, l := range c.logs.allEntries() {
		if l.Log == nil || !l.Settings.compacted || l.Log.Failure() != nil {
			continue
		}
		known[l.Log] = true
		if state := c.state[l.Log]; now.Before(state.until) {
			// An attempt may read the whole log, so the pauses outlast retrylog.Gap. The failure stands meanwhile.
			c.logs.noteUpkeep(compacting, l.TopicPartition, state.lastError)
			continue
		}
		j := dirtyLog{id: l.TopicPartition, log: l.Log, settings: l.Settings.cleaning}
		dirt, err := j.log.Dirt()
		if err == nil && j.settings.wantsRoll(dirt, now) {
			if err = j.log.Roll(); err == nil {
				dirt, err = j.log.Dirt()
			}
		}
		if err != nil {
			c.backOff(j, err)
			continue
		}
		if j.settings.wantsCompaction(dirt, now) {
			j.ratio = dirtyRatio(dirt)
			list = append(list, j)
		} else {
			c.logs.opts.Failures.Forget(retrylog.Partition(compacting, l.Topic, l.Number))
		}
	}
	maps.DeleteFunc(c.state, func(p *partition.Local, _ cleanerState) bool { return !known[p] })
	slices.SortFunc(list, func(a, b dirtyLog) int { return cmp.Compare(b.ratio, a.ratio) })
	return list
}

func (c *cleaner) compact(ctx context.Context, j dirtyLog) {
	began := time.Now()
	done, err := j.log.Compact(ctx, storage.CompactOptions{
		Now: began.UnixMilli(), MinLag: j.settings.minLag, TombstoneGrace: j.settings.grace, KeepLast: true,
	})
	if err != nil {
		c.backOff(j, err)
		return
	}
	c.logs.noteUpkeep(compacting, j.id, nil)
	undecodable := c.state[j.log].undecodable
	c.state[j.log] = cleanerState{undecodable: max(undecodable, done.Undecodable)}
	if done.Passes == 0 {
		return // all that is dirty is younger than min.compaction.lag.ms, or waits for a transaction
	}
	took := time.Since(began)
	c.logs.metrics.compactionTimes.Observe(took.Seconds())
	c.logs.metrics.compactionBefore.Add(float64(done.BytesBefore))
	c.logs.metrics.compactionAfter.Add(float64(done.BytesAfter))
	level := slog.LevelDebug
	if done.Keyless > 0 || done.Undecodable > undecodable {
		level = slog.LevelWarn
	}
	c.logs.opts.Logger.Log(ctx, level, "log compacted", "topic", j.id.Topic, "partition", j.id.Number, "bytes_before", done.BytesBefore,
		"bytes_after", done.BytesAfter, "clean_offset", done.Clean, "without_key", done.Keyless, "undecodable", done.Undecodable, "took", took)
}

// backOff delays the next compaction of a log.
func (c *cleaner) backOff(j dirtyLog, err error) {
	if errors.Is(err, context.Canceled) || errors.Is(err, storage.ErrClosed) || j.log.Failure() != nil {
		return // closing, or already reported
	}
	c.logs.metrics.compactionFailures.Inc()
	if j.log.MustReopen() != nil {
		c.logs.reportDiskError(j.id)
	}
	f := c.state[j.log]
	f.lastError = err
	c.logs.noteUpkeep(compacting, j.id, err)
	f.pause = pause.Backoff{Min: minCleanRetry, Max: maxCleanRetry}.After(f.pause)
	f.until = time.Now().Add(f.pause)
	c.state[j.log] = f
}
