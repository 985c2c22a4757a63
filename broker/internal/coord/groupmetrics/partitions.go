package groupmetrics

import (
	"cmp"
	"slices"
	"strconv"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/rebalance/groups"
)

// maxSightings bounds what is remembered of a partition with lag.
const maxSightings = 32

// A sighting says that a log had the records below end at a time, in Unix milliseconds.
type sighting struct{ end, at int64 }

// A backlog has the sightings of the records that a group has not committed, oldest first. It gives a
// lower bound of their age without reading them; records of Kafka 0.8 have no time anyway.
type backlog []sighting

// advance returns the backlog after another sighting, at which the group had a lag above 0.
func (b backlog) advance(now sighting, lag int64) backlog {
	b = slices.DeleteFunc(b, func(s sighting) bool { return s.end <= now.end-lag || s.end > now.end })
	if len(b) > 0 && b[len(b)-1].end == now.end {
		return b
	}
	if len(b) == maxSightings { // drop the one that leaves the smallest gap
		best := 1
		for i := 2; i < len(b)-1; i++ {
			if b[i+1].at-b[i-1].at < b[best+1].at-b[best-1].at {
				best = i
			}
		}
		b = slices.Delete(b, best, best+1)
	}
	return append(b, now)
}

type groupTopic struct{ group, topic string }

type groupPartition struct {
	groupTopic
	number int32
}

// backlogs follows all partitions from scrape to scrape.
type backlogs struct {
	mu sync.Mutex
	of map[groupPartition]backlog
}

// advance returns for how long the oldest uncommitted record of each topic has been seen.
func (all *backlogs) advance(o *groups.Observation) map[groupTopic]time.Duration {
	all.mu.Lock()
	defer all.mu.Unlock()
	next, ages, now := map[groupPartition]backlog{}, map[groupTopic]time.Duration{}, o.At.UnixMilli()
	eachPartition(o, func(p groupPartition, r *groups.Row) {
		switch b := all.of[p]; {
		case r.Lag == nil || r.LogEnd == nil:
			if b != nil { // its broker may return
				next[p] = b
			}
		case *r.Lag > 0:
			b = b.advance(sighting{*r.LogEnd, now}, *r.Lag)
			next[p] = b
			ages[p.groupTopic] = max(ages[p.groupTopic], time.Duration(now-b[0].at)*time.Millisecond)
		}
	})
	all.of = next
	return ages
}

func eachPartition(o *groups.Observation, visit func(groupPartition, *groups.Row)) {
	for _, f := range o.Groups {
		if f.Description == nil {
			continue
		}
		for i := range f.Description.Partitions {
			r := &f.Description.Partitions[i]
			visit(groupPartition{groupTopic{f.Group, r.Topic}, r.Partition}, r)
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
