package groupcoord

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/broker/internal/metric"
)

// offsetMetrics counts what happens to offsets.
type offsetMetrics struct {
	topic    [3]prometheus.Counter // by kind of commit
	registry prometheus.Counter
	removed  prometheus.Counter

	loads    prometheus.Observer
	bad      prometheus.Counter
	appends  prometheus.Counter
	appended prometheus.Counter

	dual *dualMetrics
}

const (
	commitUnfenced = iota
	commitFenced
	commitRefused
)

func newOffsetMetrics(r prometheus.Registerer) *offsetMetrics {
	commits := metric.Counters(r, "offset_commits_total",
		"Offsets committed, by the store and by whether they came from a known owner.", "store", "kind")
	return &offsetMetrics{
		topic: [3]prometheus.Counter{commitUnfenced: commits.WithLabelValues("topic", "unfenced"),
			commitFenced: commits.WithLabelValues("topic", "fenced"), commitRefused: commits.WithLabelValues("topic", "refused")},
		registry: commits.WithLabelValues("registry", "unfenced"),
		dual:     newDualMetrics(r),
		removed:  metric.Counter(r, "offsets_removed_total", "Records that remove offsets which have expired, or whose group or topic was deleted."),
		loads: metric.Histogram(r, "coordinator_load_duration_seconds",
			"Time that it took to read the log of a coordinator's partition.", loadBuckets).WithLabelValues(),
		bad:      metric.Counter(r, "coordinator_bad_records_total", "Records in the logs of coordinators that could not be read and were passed over."),
		appends:  metric.Counter(r, "coordinator_appends_total", "Batches that coordinators have appended."),
		appended: metric.Counter(r, "coordinator_appended_records_total", "Records in those."),
	}
}

var loadBuckets = []float64{.001, .005, .01, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60}

func (m *offsetMetrics) listener() coordinator.Listener {
	return coordinator.Listener{
		Loaded:    func(l coordinator.Loaded) { m.loads.Observe(l.Took.Seconds()) },
		BadRecord: func(coordinator.BadRecord) { m.bad.Inc() },
		Appended:  func(a coordinator.Appended) { m.appends.Inc(); m.appended.Add(float64(a.Records)) },
	}
}

// commits counts the partitions of a commit to the topic.
func (m *offsetMetrics) commits(fenced bool, stored, refused int) {
	kind := commitUnfenced
	if fenced {
		kind = commitFenced
	}
	m.topic[kind].Add(float64(stored))
	m.topic[commitRefused].Add(float64(refused))
}
