package reading

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/waits"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
)

// clockCheck is how often AwaitEnd reads the clock, which may be set while it waits.
const clockCheck = time.Second

// A Period is the part of each log between --since and --until. A time stands for the first record from
// that time on, whatever the timestamps after that record are. So periods that adjoin share no record, and
// leave none out. Records of unknown age are the exception: each period that may have them prints them.
//
// The brokers look the times up. Where they cannot, because the record or the partition does not exist yet,
// the Period finds the record among those that are read. A nil Period has all records.
type Period struct {
	since, until *time.Time // nil means no bound
	notice       func(format string, args ...any)

	mu         sync.Mutex
	partitions map[registry.TopicPartition]*stretch
}

// A stretch is what is known of a Period in one partition.
type stretch struct {
	begun  bool  // the reading has reached the first record from since on
	end    int64 // the offset of the first record from until on, or wholeLog
	logEnd int64 // where the log ended at the look-up, or 0
}

// parsePeriod reads the times, and returns nil without any.
func parsePeriod(c *cli.Command, since, until option) (*Period, error) {
	if since.name == "" && until.name == "" {
		return nil, nil
	}
	now := time.Now()
	first, err := since.time(c, now)
	if err != nil {
		return nil, err
	}
	last, err := until.time(c, now)
	if err != nil {
		return nil, err
	}
	if first != nil && last != nil && first.After(*last) {
		return nil, cmdline.WrongUse("%s is after %s, so no record lies between them", since.name, until.name)
	}
	return &Period{
		since:      first,
		until:      last,
		notice:     func(format string, args ...any) { output.Notice(c, format, args...) },
		partitions: map[registry.TopicPartition]*stretch{},
	}, nil
}

// HasEnd reports whether the reading ends at some time.
func (period *Period) HasEnd() bool { return period != nil && period.until != nil }

// IsOver reports whether that time has come.
func (period *Period) IsOver() bool { return period.HasEnd() && !period.until.After(time.Now()) }

// AwaitEnd waits until the period is over, and returns false if ctx ends first. The period must have an end.
func (period *Period) AwaitEnd(ctx context.Context) bool {
	for !period.IsOver() {
		if !pause.Sleep(ctx, min(time.Until(*period.until), clockCheck)) {
			return false
		}
	}
	return true
}

// stretchOf needs the lock.
func (period *Period) stretchOf(p registry.Partition) *stretch {
	s := period.partitions[onTopic(p)]
	if s == nil {
		s = &stretch{begun: period.since == nil, end: wholeLog}
		period.partitions[onTopic(p)] = s
	}
	return s
}

// EndsBy reports whether the period is known to have no record of p from an offset on.
func (period *Period) EndsBy(p registry.Partition, offset int64) bool {
	if period == nil {
		return false
	}
	period.mu.Lock()
	defer period.mu.Unlock()
	return offset >= period.stretchOf(p).end
}

// Admits reports whether r lies in the period. It must get each partition's records in order. After the last
// record of the period, it moves cons over the rest of the log.
func (period *Period) Admits(cons *consumer.Consumer, r *consumer.Record) bool {
	if period == nil {
		return true
	}
	s := period.observe(r)
	if r.Offset >= s.end {
		period.skipRest(cons, r)
	}
	return s.begun && r.Offset < s.end
}

// skipRest saves cons the records after r that the log had at the look-up.
func (period *Period) skipRest(cons *consumer.Consumer, r *consumer.Record) {
	period.mu.Lock()
	logEnd := period.stretchOf(r.Partition).logEnd
	period.mu.Unlock()
	if r.Offset+1 < logEnd {
		_ = cons.Seek(r.Partition, logEnd) // fails only if the partition is no longer read
	}
}

// observe notes whether the period begins or ends at r.
func (period *Period) observe(r *consumer.Record) stretch {
	period.mu.Lock()
	defer period.mu.Unlock()
	s := period.stretchOf(r.Partition)
	if period.isLate(r) {
		s.end = min(s.end, r.Offset)
	}
	switch {
	case s.begun:
	case hasTimestamp(r):
		s.begun = !r.Timestamp.Before(*period.since)
	case !time.Now().Before(*period.since): // a record that arrives before that time is older
		s.begun = true
		period.notice("the start of %s is offset %d: that record has no timestamp, so it may be older than that time",
			safetext.Partition(r.Partition.Topic, r.Partition.Number), r.Offset)
	}
	return *s
}

// isLate reports whether the timestamp of r is that of the period's end, or later.
func (period *Period) isLate(r *consumer.Record) bool {
	return period.HasEnd() && hasTimestamp(r) && !r.Timestamp.Before(*period.until)
}

func hasTimestamp(r *consumer.Record) bool { return r.Timestamp.UnixMilli() >= 0 }

// lookUp asks the brokers where the period lies in the logs, and lowers their ends to the period's. With
// since, it returns where each partition starts.
func (period *Period) lookUp(ctx context.Context, cl *connect.Client, w *waits.Watch, logs map[registry.Partition]logBounds) (map[registry.Partition]int64, error) {
	partitions := slices.Collect(maps.Keys(logs))
	firsts, err := awaitTime(ctx, cl, w, partitions, period.since)
	if err != nil {
		return nil, err
	}
	lasts, err := awaitTime(ctx, cl, w, partitions, period.until)
	if err != nil {
		return nil, err
	}
	period.mu.Lock()
	defer period.mu.Unlock()
	starts := map[registry.Partition]int64{}
	for p, log := range logs {
		s := period.stretchOf(p)
		s.logEnd = log.end
		if first, asked := firsts[onTopic(p)]; asked && first.Offset >= 0 {
			starts[p], s.begun = first.Offset, true
		} else if asked {
			starts[p] = log.end
		}
		// A doubtful offset lies before records of unknown age. Those are read, up to a record that is late.
		if last, asked := lasts[onTopic(p)]; asked && last.Offset >= 0 && last.Doubt == "" {
			s.end = last.Offset
			logs[p] = logBounds{log.first, max(log.first, min(log.end, s.end))}
		}
	}
	period.noticeDoubts(firsts, "the start of %s is not exact: %s")
	period.noticeDoubts(lasts, "the end of %s is not exact, so records of unknown age are printed too: %s")
	return starts, nil
}

// noticeDoubts names the partitions of each doubt.
func (period *Period) noticeDoubts(found map[registry.TopicPartition]groupapi.TimedStart, format string) {
	names := map[string][]string{}
	for _, p := range slices.SortedFunc(maps.Keys(found), groupapi.ComparePartitions) {
		if doubt := found[p].Doubt; doubt != "" {
			names[doubt] = append(names[doubt], safetext.Partition(p.Topic, p.Number))
		}
	}
	for _, doubt := range slices.Sorted(maps.Keys(names)) {
		period.notice(format, safetext.List(names[doubt], ShownUnread), doubt)
	}
}

// awaitTime asks until the brokers have told where a time lies in each partition. It returns nil for no time.
func awaitTime(ctx context.Context, cl *connect.Client, w *waits.Watch, partitions []registry.Partition, at *time.Time) (found map[registry.TopicPartition]groupapi.TimedStart, err error) {
	if at == nil {
		return nil, nil
	}
	err = askUntilTold(ctx, cl, w, partitions, "look up a time in the logs", func(brokers *groupapi.Client, asked []registry.TopicPartition) (err error) {
		found, err = brokers.TimedStarts(ctx, asked, *at)
		return err
	})
	return found, err
}

// filteredBounds is awaitBounds for the topics that --include and --exclude choose now. It leaves out those
// that may not be read, because the consumer decides whether they end the command.
func filteredBounds(ctx context.Context, cl *connect.Client, w *waits.Watch, cfg consumer.Config, stable bool) (map[registry.Partition]logBounds, error) {
	kvs, _, err := registry.List(ctx, cl.Store, cl.Root.Topics(), 0)
	if err != nil {
		return nil, fmt.Errorf("read topics: %w", err)
	}
	included := filterOf(registry.PatternWhiteList, cfg.Include, cfg)
	notExcluded := filterOf(registry.PatternBlackList, cfg.Exclude, cfg)
	var partitions []registry.Partition
	for _, kv := range kvs {
		name, rec, ok, err := cl.Root.ParseTopic(kv)
		hasLogs := ok && err == nil && !rec.NoLog && rec.Gone == "" // the consumer reports a bad record
		if hasLogs && included(name) && notExcluded(name) {
			partitions = append(partitions, rec.List(name)...)
		}
	}
	for {
		logs, err := awaitBounds(ctx, cl, w, partitions, stable)
		d, denied := errors.AsType[*denial](err)
		if !denied {
			return logs, err
		}
		partitions = slices.DeleteFunc(partitions, func(p registry.Partition) bool { return p.Topic == d.topic })
	}
}

// filterOf returns whether one expression lets a topic pass. In doubt it does, which only costs a look-up.
func filterOf(pattern, text string, cfg consumer.Config) func(topic string) bool {
	filter, err := rebalance.ParseFilter(pattern, text, !cfg.IncludeInternal)
	if text == "" || err != nil {
		return func(string) bool { return true }
	}
	return func(topic string) bool {
		allowed, err := filter.Allows(topic)
		return allowed || err != nil
	}
}
