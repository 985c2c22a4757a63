package groupcoord

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/groupmetrics"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/base/contain"
)

const (
	// scrapeWait is half of Prometheus's default timeout, so that a stuck disk costs only the
	// gauges of its groups. The scrape then says that it lacks them.
	scrapeWait = 5 * time.Second
	// scrapeTurn is how long a partition is the only one that is asked.
	scrapeTurn = 20 * time.Millisecond
)

func (m *Manager) exportGroups() {
	m.opts.GroupMetrics.SetKafkaGroups(m.scrapeGroups)
	metric.GaugeFunc(m.opts.Metrics, "group_memory_bytes", "Estimated memory of this daemon's Kafka groups.", m.opts.GroupMemory.Load)
	metric.GaugeFunc(m.opts.Metrics, "group_memory_limit_bytes", "Limit of the memory of Kafka groups. New groups are refused from half of it.",
		func() int64 { return cmp.Or(m.opts.Groups.MaxMemory, group.DefaultMaxMemory) })
}

// scrapeGroups lists the groups of the partitions that are being served, and counts the partitions that
// have not told theirs. It asks one at a time, which leaves processors for requests, but a stuck one does
// not keep the others from their turn.
func (m *Manager) scrapeGroups() (all []groupmetrics.KafkaGroup, unknown int) {
	ctx, cancel := context.WithTimeout(m.ctx, scrapeWait)
	defer cancel()
	topics := m.opts.Cluster.Snapshot().Topics
	size := func(name string) int {
		topic, _ := topics.Get(name)
		return len(topic.Partitions)
	}
	led := m.host.Led()
	lists, calls := make([][]groupmetrics.KafkaGroup, len(led)), make([]*coordinator.Call, len(led))
	for i, p := range led {
		calls[i] = m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
			m.opts.Guard.Do(contain.Metrics, func() { lists[i] = describeForScrape(t, size) })
			return coordinator.Result{Once: true}
		})
		select {
		case <-calls[i].Done():
		case <-time.After(scrapeTurn):
		case <-ctx.Done():
		}
	}
	for i, call := range calls {
		if err := call.Wait(ctx); err == nil {
			all = append(all, lists[i]...)
		} else if !errors.Is(err, coordinator.ErrNotCoordinator) {
			unknown++
		}
	}
	return all, unknown
}

func describeForScrape(t *shard, size func(topic string) int) (list []groupmetrics.KafkaGroup) {
	for g := range t.groups.All() {
		owned, ownerless := t.groups.Coverage(g.Name, size)
		revoking, since := t.groups.Revoking(g.Name)
		list = append(list, groupmetrics.KafkaGroup{Name: g.Name, State: g.State, Members: g.Members, Owned: owned, Ownerless: ownerless,
			Kind: g.Kind, Mixed: g.Mixed, ConsumerMembers: g.ConsumerMembers, Revoking: revoking, RevokingSince: since})
	}
	return list
}
