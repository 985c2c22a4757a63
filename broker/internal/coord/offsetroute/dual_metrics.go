package offsetroute

import (
	"strconv"
	"sync"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/metric"
)

// dualMetrics counts the outcomes of commits to both stores.
type dualMetrics struct {
	outcomes [dualOutcomes]prometheus.Counter
	desc     *prometheus.Desc

	mu       sync.Mutex
	last     map[dualPartition]int64      // the last offset that both stores took
	diverged map[dualPartition]divergence // only one store took the last commit
}

const (
	dualBoth = iota
	dualRegistryOnly
	dualTopicOnly
	dualNeither
	dualOutcomes
)

type dualPartition struct {
	group, topic string
	partition    int32
}

type divergence struct {
	offset int64
	ahead  string
}

// maxDiverged bounds the number of partitions tracked.
const maxDiverged = 10_000

func newDualMetrics(r prometheus.Registerer) *dualMetrics {
	outcomes := metric.Counters(r, "offset_dual_commits_total",
		"Offsets that this daemon had to write to both stores, by the stores that took them.", "stored")
	m := &dualMetrics{last: map[dualPartition]int64{}, diverged: map[dualPartition]divergence{}}
	for outcome, name := range [dualOutcomes]string{"both", "registry_only", "topic_only", "neither"} {
		m.outcomes[outcome] = outcomes.WithLabelValues(name)
	}
	m.desc = metric.Desc("offset_divergence",
		"Distance between the last dual commit, if only one store took it, and the last that both took; else 0.", "group", "topic", "partition", "ahead")
	r.MustRegister(m)
	return m
}

// observe counts a commit from the results of its two parts. It ignores a commit to a
// single store, whose other part is nil.
func (m *dualMetrics) observe(group string, topic, put []api.OffsetCommit, topicErr error) {
	if topic == nil || put == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.last)+len(m.diverged) > maxDiverged {
		clear(m.last)
		clear(m.diverged)
	}
	for i := range put {
		p, offset := dualPartition{group, put[i].Topic, put[i].Partition}, put[i].Offset
		inTopic, inRegistry := topic[i].Err == nil && topicErr == nil, put[i].Err == nil
		outcome := dualNeither
		switch {
		case inRegistry && inTopic:
			outcome = dualBoth
			m.last[p] = offset
			delete(m.diverged, p)
		case inRegistry:
			outcome = dualRegistryOnly
			m.diverged[p] = divergence{offset - m.last[p], "registry"}
		case inTopic:
			outcome = dualTopicOnly
			m.diverged[p] = divergence{offset - m.last[p], "topic"}
		}
		if !utf8.ValidString(group) || !utf8.ValidString(p.topic) { // a label must be
			delete(m.last, p)
			delete(m.diverged, p)
		}
		m.outcomes[outcome].Inc()
	}
}

// Describe implements prometheus.Collector.
func (m *dualMetrics) Describe(c chan<- *prometheus.Desc) { c <- m.desc }

// Collect implements prometheus.Collector.
func (m *dualMetrics) Collect(c chan<- prometheus.Metric) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for p := range m.last {
		if _, diverged := m.diverged[p]; !diverged {
			c <- prometheus.MustNewConstMetric(m.desc, prometheus.GaugeValue, 0, p.group, p.topic, strconv.Itoa(int(p.partition)), "none")
		}
	}
	for p, v := range m.diverged {
		c <- prometheus.MustNewConstMetric(m.desc, prometheus.GaugeValue, float64(v.offset), p.group, p.topic, strconv.Itoa(int(p.partition)), v.ahead)
	}
}
