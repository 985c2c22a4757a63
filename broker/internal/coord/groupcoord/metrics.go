package groupcoord

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/metric"
)

// offsetMetrics counts what happens to offsets.
type offsetMetrics struct {
	topic   *offsetstore.Counters
	removed prometheus.Counter

	loads    prometheus.Observer
	bad      prometheus.Counter
	appends  prometheus.Counter
	appended prometheus.Counter
}

func newOffsetMetrics(r prometheus.Registerer, commits *offsetstore.Counters) *offsetMetrics {
	return &offsetMetrics{
		topic:   commits,
		removed: metric.Counter(r, "offsets_removed_total", "Records that remove offsets which have expired, or whose group or topic was deleted."),
		loads: metric.Histogram(r, "coordinator_load_duration_seconds",
			"Time that it took to read the log of a coordinator's partition.", loadBuckets).WithLabelValues(),
		bad:      metric.Counter(r, "coordinator_bad_records_total", "Records in the logs of coordinators that were unreadable and skipped."),
		appends:  metric.Counter(r, "coordinator_appends_total", "Batches that coordinators have appended."),
		appended: metric.Counter(r, "coordinator_appended_records_total", "Records that coordinators have appended."),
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
	kind := m.topic.Unfenced
	if fenced {
		kind = m.topic.Fenced
	}
	kind.Add(float64(stored))
	m.topic.Refused.Add(float64(refused))
}
