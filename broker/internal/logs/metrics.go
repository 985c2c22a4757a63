package logs

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/broker/internal/storage"
)

// metrics counts what happens to logs, and reads their state at each scrape.
type metrics struct {
	appendedBytes, appendedRecords, appendsUndone, cutBytes, deletedBytes prometheus.Counter
	compactionFailures, compactionBefore, compactionAfter                 prometheus.Counter
	syncTimes, compactionTimes                                            prometheus.Observer

	entries                               func() []*Entry
	open, failed, start, end, size, dirty *prometheus.Desc
}

func newMetrics(r prometheus.Registerer, entries func() []*Entry) *metrics {
	syncBuckets := []float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5}
	m := &metrics{
		appendedBytes:      metric.Counter(r, "log_appended_bytes_total", "Bytes of record batches appended to the partitions of this daemon."),
		appendedRecords:    metric.Counter(r, "log_appended_records_total", "Records appended to the partitions of this daemon."),
		appendsUndone:      metric.Counter(r, "log_appends_undone_total", "Appends undone because the disk was full."),
		cutBytes:           metric.Counter(r, "log_cut_bytes_total", "Bytes, never acknowledged, that recovery cut from the ends of logs."),
		deletedBytes:       metric.Counter(r, "log_deleted_bytes_total", "Bytes of segments removed by retention or after DeleteRecords."),
		compactionFailures: metric.Counter(r, "log_compaction_failures_total", "Compactions of logs that failed."),
		compactionBefore:   metric.Counter(r, "log_compaction_before_bytes_total", "Bytes of compacted segments before their compaction."),
		compactionAfter:    metric.Counter(r, "log_compaction_after_bytes_total", "Bytes of compacted segments after their compaction."),
		syncTimes:          metric.Histogram(r, "log_fsync_duration_seconds", "Time of each sync of a log to disk.", syncBuckets).WithLabelValues(),
		compactionTimes:    metric.Histogram(r, "log_compaction_duration_seconds", "Time of each compaction of a log.", metric.RequestBuckets).WithLabelValues(),

		entries: entries,
		open:    metric.Desc("partitions_open", "Partitions whose log is open here and takes appends."),
		failed:  metric.Desc("partitions_failed", "Partitions whose log could not be opened here, or that are read-only because their disk is full or has failed."),
		start:   metric.Desc("log_start_offset", "First offset that can be read.", "topic", "partition"),
		end:     metric.Desc("log_end_offset", "Offset after the last record.", "topic", "partition"),
		size:    metric.Desc("log_size_bytes", "Bytes of the log on disk, without indexes.", "topic", "partition"),
		dirty:   metric.Desc("log_dirty_bytes", "Bytes appended to a compacted topic's log since its last compaction.", "topic", "partition"),
	}
	r.MustRegister(m)
	return m
}

// instrument adds the counting callbacks to a log's listener.
func (m *metrics) instrument(l storage.Listener) storage.Listener {
	l.Appended = func(s storage.Stored) {
		m.appendedBytes.Add(float64(s.Bytes))
		m.appendedRecords.Add(float64(s.To - s.From))
	}
	l.Synced = func(s storage.Synced) { m.syncTimes.Observe(s.Took.Seconds()) }
	l.AppendUndone = func(storage.AppendUndone) { m.appendsUndone.Inc() }
	l.Recovered = func(r storage.Recovery) { m.cutBytes.Add(float64(r.BytesCut)) }
	return l
}

// Describe implements prometheus.Collector.
func (m *metrics) Describe(to chan<- *prometheus.Desc) { prometheus.DescribeByCollect(m, to) }

// Collect implements prometheus.Collector.
func (m *metrics) Collect(to chan<- prometheus.Metric) {
	gauge := func(desc *prometheus.Desc, v int64, labels ...string) {
		to <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(v), labels...)
	}
	var open, failed int64
	for _, e := range m.entries() {
		switch {
		case e.Pending():
			continue
		case e.Err != nil:
			failed++
			continue
		case e.Log.Trouble() != nil:
			failed++
		default:
			open++
		}
		number := strconv.Itoa(int(e.Number))
		gauge(m.start, e.Log.Start(), e.Topic, number)
		gauge(m.end, e.Log.End(), e.Topic, number)
		gauge(m.size, e.Log.Size(), e.Topic, number)
		if e.Settings.compacted {
			if dirt, err := e.Log.Dirt(); err == nil {
				gauge(m.dirty, dirt.DirtyBytes+dirt.ActiveBytes, e.Topic, number)
			}
		}
	}
	gauge(m.open, open)
	gauge(m.failed, failed)
}
