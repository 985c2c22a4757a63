package groupmetrics

import (
	"cmp"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/inspect/groups"
)

type groupPartition struct {
	group, topic string
	number       int32
}

func eachPartition(o *groups.Observation, visit func(groupPartition, *groups.Row)) {
	for _, f := range o.Groups {
		if f.Description == nil {
			continue
		}
		for i := range f.Description.Partitions {
			r := &f.Description.Partitions[i]
			visit(groupPartition{f.Group, r.Topic, r.Partition}, r)
		}
	}
}

// collectPartitions exports the maxLagSeries largest lags. Ties go by name, so that series last.
func (c *lagCollector) collectPartitions(o *groups.Observation, to chan<- prometheus.Metric) {
	type series struct {
		groupPartition
		lag int64
	}
	var list []series
	eachPartition(o, func(p groupPartition, r *groups.Row) {
		if r.Lag != nil && utf8.ValidString(p.group) && utf8.ValidString(p.topic) {
			list = append(list, series{p, max(*r.Lag, 0)})
		}
	})
	slices.SortFunc(list, func(a, b series) int {
		return cmp.Or(cmp.Compare(b.lag, a.lag), cmp.Compare(a.group, b.group), cmp.Compare(a.topic, b.topic), cmp.Compare(a.number, b.number))
	})
	seen := map[groupPartition]bool{} // a key with the wrong home broker makes a second row
	for _, s := range list[:min(len(list), maxLagSeries)] {
		if !seen[s.groupPartition] {
			seen[s.groupPartition] = true
			to <- prometheus.MustNewConstMetric(c.partitionLag, prometheus.GaugeValue, float64(s.lag), s.group, s.topic, strconv.Itoa(int(s.number)))
		}
	}
}
