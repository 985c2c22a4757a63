// Package groupmetrics exports the state and the rebalances of consumer groups to Prometheus.
package groupmetrics

import (
	"sync"
	"time"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/groupwatch"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/groups"
)

const (
	// maxNamed limits the values of the label "group". Further groups are added up under
	// the empty name, which no group can have.
	maxNamed = 100
)

// Collector is a prometheus.Collector of all groups. It follows them all the time, because
// rebalances and claims cannot be read from the registry at the time of a scrape.
type Collector struct {
	mu        sync.Mutex
	groups    map[string]*group
	named     int    // groups that are exported under their own names
	overflow  bool   // a group has been exported under the empty name
	forgotten totals // of unnamed groups that are gone, so that their sum never falls

	took *prometheus.HistogramVec

	members, owned, ownerless, rebalancing *prometheus.Desc
	gaps, rebalances, claims               *prometheus.Desc
}

type group struct {
	named bool      // fixed while the group is known, so that no counter jumps
	at    time.Time // of the totals
	totals
}

// totals are the values of one group, or the sum of several.
type totals struct {
	members, owned, ownerless, rebalancing, claims int

	gaps       time.Duration
	rebalances map[rebalance.CauseKind]int
}

func newTotals() totals { return totals{rebalances: map[rebalance.CauseKind]int{}} }

func (t *totals) add(o totals) {
	t.members += o.members
	t.owned += o.owned
	t.ownerless += o.ownerless
	t.rebalancing += o.rebalancing
	t.claims += o.claims
	t.gaps += o.gaps
	for cause, n := range o.rebalances {
		t.rebalances[cause] += n
	}
}

// New returns a Collector that is registered with r.
func New(r prometheus.Registerer) *Collector {
	c := &Collector{groups: map[string]*group{}, forgotten: newTotals(),
		took: metric.Histogram(r, "group_rebalance_duration_seconds",
			"Time from the first change until every partition had the owner that the strategy says, by reason.", metric.RequestBuckets, "reason"),
		members:     metric.Desc("group_members", "Registered members of a consumer group.", "group"),
		owned:       metric.Desc("group_partitions_owned", "Partitions of a consumer group that have an owner key.", "group"),
		ownerless:   metric.Desc("group_partitions_ownerless", "Partitions that a consumer group subscribes to and nobody owns.", "group"),
		rebalancing: metric.Desc("group_rebalancing", "1 while a partition of the group has another owner than the strategy says, or none.", "group"),
		gaps:        metric.Desc("group_ownerless_partition_seconds_total", "Time that partitions of a consumer group had no owner, all added up.", "group"),
		rebalances:  metric.Desc("group_rebalances_total", "Rebalances of a consumer group that came to an end, by reason.", "group", "reason"),
		claims:      metric.Desc("group_claims_total", "Owner keys of a consumer group that were created.", "group"),
	}
	for _, cause := range groups.Causes() {
		c.took.WithLabelValues(string(cause))
	}
	r.MustRegister(c)
	return c
}

// Observe records an Update of a registry group.
func (c *Collector) Observe(u groupwatch.Update) {
	c.mu.Lock()
	defer c.mu.Unlock()
	name := u.Picture.Group
	g := c.groups[name]
	if g == nil {
		g = &group{named: c.named < maxNamed && utf8.ValidString(name), totals: newTotals()}
		c.groups[name] = g
		if g.named {
			c.named++
		} else {
			c.overflow = true
		}
	}
	g.at, g.ownerless, g.gaps = u.At, u.Ownerless, u.OwnerlessTime
	g.members, g.owned, g.rebalancing = len(u.Picture.Members), len(u.Picture.Owners), 0
	if u.State == groups.StateMoving || u.State == groups.StateOwnerless {
		g.rebalancing = 1
	}
	g.claims += u.Claims
	for _, change := range u.Changes {
		if change.Cause != "" && change.Kind != groups.ChangeRebalancing {
			g.rebalances[change.Cause]++
			c.took.WithLabelValues(string(change.Cause)).Observe(change.Took.Seconds())
		}
	}
	if u.Forgotten {
		delete(c.groups, name)
		if g.named {
			c.named--
		} else {
			c.forgotten.add(totals{claims: g.claims, gaps: g.gaps, rebalances: g.rebalances})
		}
	}
}

// Describe implements prometheus.Collector.
func (c *Collector) Describe(to chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.members, c.owned, c.ownerless, c.rebalancing, c.gaps, c.rebalances, c.claims} {
		to <- d
	}
}

// Collect implements prometheus.Collector.
func (c *Collector) Collect(to chan<- prometheus.Metric) {
	c.mu.Lock()
	defer c.mu.Unlock()
	unnamed := newTotals()
	unnamed.add(c.forgotten)
	for name, g := range c.groups {
		n := g.totals
		n.gaps += time.Duration(g.ownerless) * time.Since(g.at) // open gaps keep growing
		if g.named {
			c.export(to, name, n)
		} else {
			unnamed.add(n)
		}
	}
	if c.overflow {
		c.export(to, "", unnamed)
	}
}

func (c *Collector) export(to chan<- prometheus.Metric, group string, n totals) {
	send := func(d *prometheus.Desc, kind prometheus.ValueType, v float64, labels ...string) {
		to <- prometheus.MustNewConstMetric(d, kind, v, append([]string{group}, labels...)...)
	}
	send(c.members, prometheus.GaugeValue, float64(n.members))
	send(c.owned, prometheus.GaugeValue, float64(n.owned))
	send(c.ownerless, prometheus.GaugeValue, float64(n.ownerless))
	send(c.rebalancing, prometheus.GaugeValue, float64(n.rebalancing))
	send(c.gaps, prometheus.CounterValue, n.gaps.Seconds())
	send(c.claims, prometheus.CounterValue, float64(n.claims))
	for _, cause := range groups.Causes() {
		send(c.rebalances, prometheus.CounterValue, float64(n.rebalances[cause]), string(cause))
	}
}
