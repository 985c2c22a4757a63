package groupcoord

import (
	"cmp"
	"context"
	"time"

	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/groupmetrics"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/monitor/contain"
)

// scrapeWait is half of Prometheus's default timeout, so that a stuck disk costs only the
// gauges of groups.
const scrapeWait = 5 * time.Second

func (m *Manager) exportGroups() {
	m.opts.GroupMetrics.SetKafkaGroups(m.scrapeGroups)
	metric.GaugeFunc(m.opts.Metrics, "group_memory_bytes", "Estimated memory of this daemon's Kafka groups.", m.opts.GroupMemory.Load)
	metric.GaugeFunc(m.opts.Metrics, "group_memory_limit_bytes", "Limit of the memory of Kafka groups. New groups are refused from half of it.",
		func() int64 { return cmp.Or(m.opts.Groups.MaxMemory, group.DefaultMaxMemory) })
}

// scrapeGroups lists the groups of the partitions that are being served. It asks one
// at a time, which leaves processors for requests.
func (m *Manager) scrapeGroups() (all []groupmetrics.KafkaGroup) {
	ctx, cancel := context.WithTimeout(m.ctx, scrapeWait)
	defer cancel()
	topics := m.opts.Cluster.Snapshot().Topics
	size := func(name string) int {
		topic, _ := topics.Get(name)
		return len(topic.Partitions)
	}
	for _, p := range m.host.Led() {
		var list []groupmetrics.KafkaGroup
		err := m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
			m.opts.Guard.Do(contain.Metrics, func() {
				for g := range t.groups.All() {
					owned, ownerless := t.groups.Coverage(g.Name, size)
					revoking, since := t.groups.Revoking(g.Name)
					list = append(list, groupmetrics.KafkaGroup{Name: g.Name, State: g.State, Members: g.Members, Owned: owned, Ownerless: ownerless,
						Kind: g.Kind, Mixed: g.Mixed, ConsumerMembers: g.ConsumerMembers, Revoking: revoking, RevokingSince: since})
				}
			})
			return coordinator.Result{Once: true}
		}).Wait(ctx)
		if err == nil {
			all = append(all, list...)
		}
	}
	return all
}
