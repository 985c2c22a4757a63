package groupmetrics

import (
	"fmt"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/inspect/groups"
)

// maxTroubleSeries limits the troubles with the name of their group. The worst groups keep
// theirs, and the rest are added up under the empty name.
const maxTroubleSeries = 1000

type statusCollector struct {
	latest                                        func() *groups.Observation
	troubles, cluster, group, daemons, unobserved *prometheus.Desc
}

// RegisterStatus exports the groups.Status of the latest Observation.
func RegisterStatus(r prometheus.Registerer, latest func() *groups.Observation) {
	r.MustRegister(&statusCollector{latest,
		metric.Desc("troubles", "Problems of the cluster and its groups, by kind.", "kind"),
		metric.Desc("cluster_trouble", "1 for each problem of etcd, Kafka or a daemon.", "kind", "broker"),
		metric.Desc("group_trouble", "1 for each problem of a group.", "kind", "group"),
		metric.Desc("daemons", "Daemons that the cluster should have, by state.", "state"),
		metric.Desc("groups_unobserved", "1 while this daemon cannot observe some or all groups, else 0.")})
}

func (c *statusCollector) Describe(to chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.troubles, c.cluster, c.group, c.daemons, c.unobserved} {
		to <- d
	}
}

func (c *statusCollector) Collect(to chan<- prometheus.Metric) {
	gauge := func(d *prometheus.Desc, n int, labels ...string) {
		to <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(n), labels...)
	}
	latest := c.latest()
	status := latest.Status()
	all, unnamed, states := map[groups.TroubleKind]int{}, map[groups.TroubleKind]int{}, map[string]int{}
	for i, t := range status.Troubles {
		all[t.Kind]++
		switch {
		case t.Broker != nil:
			gauge(c.cluster, 1, string(t.Kind), fmt.Sprint(*t.Broker))
		case t.Group == nil:
			gauge(c.cluster, 1, string(t.Kind), "")
		case i < maxTroubleSeries && *t.Group != "" && utf8.ValidString(*t.Group):
			gauge(c.group, 1, string(t.Kind), *t.Group)
		default:
			unnamed[t.Kind]++
		}
	}
	for kind, n := range unnamed {
		gauge(c.group, n, string(kind), "")
	}
	for _, kind := range append(groups.ClusterTroubleKinds(), groups.GroupTroubleKinds()...) {
		gauge(c.troubles, all[kind], string(kind))
	}
	for _, d := range status.Daemons {
		states[d.State]++
	}
	for _, state := range []string{groups.DaemonUp, groups.DaemonSilent, groups.DaemonDown} {
		gauge(c.daemons, states[state], state)
	}
	if latest.Outdated() || latest.Omitted > 0 || all[groups.TroubleNoQuorum]+all[groups.TroubleBehind] > 0 {
		gauge(c.unobserved, 1)
	} else {
		gauge(c.unobserved, 0)
	}
}
