package groupmetrics

import (
	"cmp"
	"maps"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/groupapi"
)

// maxLagSeries limits the pairs of group and topic. Beyond it, those with a stall and then
// those with the largest lag keep their labels. The rest are added up under empty labels.
const maxLagSeries = 1000

type lagCollector struct {
	latest       func() *groups.Observation
	lag, stalled *prometheus.Desc

	inFlight, redelivered, givenUp *prometheus.Desc

	age, partitionLag *prometheus.Desc
}

// RegisterLag exports the lag, the stalls and the records of share groups in the latest Observation.
func RegisterLag(r prometheus.Registerer, latest func() *groups.Observation) {
	r.MustRegister(&lagCollector{latest,
		metric.Desc("group_lag", "Records between a group's committed offsets and the ends of a topic's logs.", "group", "topic"),
		metric.Desc("group_partitions_stalled", "Stalled partitions: they have an owner and lag, but no commits.", "group", "topic"),
		metric.Desc("group_records_in_flight", "Records that the members of a share group hold.", "group", "topic"),
		metric.Desc("group_records_redelivered_total", "Deliveries to a share group after a record's first.", "group", "topic"),
		metric.Desc("group_records_given_up_total", "Records that a share group has rejected, or that have reached its delivery limit.", "group", "topic"),
		metric.Desc("group_lag_seconds", "Time for which a group's oldest uncommitted record in a topic has waited, at least.", "group", "topic"),
		metric.Desc("group_partition_lag", "Records between a group's committed offset and the end of a partition's log.", "group", "topic", "partition")})
}

func (c *lagCollector) Describe(to chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.lag, c.stalled, c.inFlight, c.redelivered, c.givenUp, c.age, c.partitionLag} {
		to <- d
	}
}

type lagSeries struct {
	group, topic string
	lag          int64
	stalled      int
	records      *groupapi.ShareCounts
	age          time.Duration
}

func (c *lagCollector) Collect(to chan<- prometheus.Metric) {
	latest := c.latest()
	if latest.Outdated() { // an old value would pass for a current one
		return
	}
	c.collectPartitions(latest, to)
	var list []lagSeries
	for _, f := range latest.Groups {
		byTopic := map[string]lagSeries{}
		for _, t := range f.Topics {
			if t.Partial { // a smaller sum would pass for the reset of a counter
				t.Records = nil
			}
			if t.Lag != nil {
				byTopic[t.Topic] = lagSeries{f.Group, t.Topic, *t.Lag, 0, t.Records, 0}
			}
		}
		for _, u := range f.Unread {
			if s, known := byTopic[u.Topic]; known {
				s.age = max(s.age, latest.At.Sub(u.Since))
				byTopic[u.Topic] = s
			}
		}
		for _, stall := range f.Stalls {
			s := byTopic[stall.Topic]
			s.group, s.topic, s.stalled = f.Group, stall.Topic, s.stalled+1
			s.age = max(s.age, latest.At.Sub(stall.Since))
			if stall.NeverCommitted { // the topic's lag lacks it
				s.lag += stall.Lag
			}
			byTopic[stall.Topic] = s
		}
		list = slices.AppendSeq(list, maps.Values(byTopic))
	}
	for _, s := range limitSeries(list) {
		to <- prometheus.MustNewConstMetric(c.lag, prometheus.GaugeValue, float64(s.lag), s.group, s.topic)
		to <- prometheus.MustNewConstMetric(c.stalled, prometheus.GaugeValue, float64(s.stalled), s.group, s.topic)
		to <- prometheus.MustNewConstMetric(c.age, prometheus.GaugeValue, s.age.Seconds(), s.group, s.topic)
		if n := s.records; n != nil {
			to <- prometheus.MustNewConstMetric(c.inFlight, prometheus.GaugeValue, float64(n.InFlight), s.group, s.topic)
			to <- prometheus.MustNewConstMetric(c.redelivered, prometheus.CounterValue, float64(n.Redelivered), s.group, s.topic)
			to <- prometheus.MustNewConstMetric(c.givenUp, prometheus.CounterValue, float64(n.GivenUp), s.group, s.topic)
		}
	}
}

func limitSeries(list []lagSeries) (named []lagSeries) {
	slices.SortFunc(list, func(a, b lagSeries) int {
		return cmp.Or(cmp.Compare(b.stalled, a.stalled), cmp.Compare(b.lag, a.lag), cmp.Compare(a.group, b.group), cmp.Compare(a.topic, b.topic))
	})
	var rest lagSeries
	for _, s := range list {
		if len(named) < maxLagSeries && s.group != "" && utf8.ValidString(s.group) && utf8.ValidString(s.topic) {
			named = append(named, s)
		} else {
			rest.lag, rest.stalled = rest.lag+s.lag, rest.stalled+s.stalled
			rest.age = max(rest.age, s.age)
		}
	}
	if len(named) < len(list) {
		named = append(named, rest)
	}
	return named
}
