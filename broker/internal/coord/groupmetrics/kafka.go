package groupmetrics

import (
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/rebalance"
)

// Reasons that only Kafka groups have.
const (
	causeExpired      rebalance.CauseKind = "member_expired"
	causeDisconnected rebalance.CauseKind = "member_disconnected"
	causeRejoined     rebalance.CauseKind = "member_rejoined"
	causeCoordinator  rebalance.CauseKind = "coordinator"
)

func reasons() []rebalance.CauseKind {
	return append(groups.Causes(), causeExpired, causeDisconnected, causeRejoined, causeCoordinator)
}

var kafkaReasons = map[group.Cause]rebalance.CauseKind{
	group.CauseJoined: rebalance.CauseJoined, group.CauseLeft: rebalance.CauseLeft, group.CauseTopics: rebalance.CauseTopics,
	group.CauseExpired: causeExpired, group.CauseDisconnected: causeDisconnected, group.CauseRejoined: causeRejoined, group.CauseCoordinator: causeCoordinator,
}

type kindAndState struct {
	kind  groupkind.Kind
	state group.State
}

// stateLabels has the label "state" of muster_groups.
var stateLabels = map[kindAndState]string{
	{groupkind.Classic, group.Empty}:               "empty",
	{groupkind.Classic, group.PreparingRebalance}:  "preparing_rebalance",
	{groupkind.Classic, group.CompletingRebalance}: "completing_rebalance",
	{groupkind.Classic, group.Stable}:              "stable",
	{groupkind.Consumer, group.Empty}:              "empty",
	{groupkind.Consumer, group.Assigning}:          "assigning",
	{groupkind.Consumer, group.Reconciling}:        "reconciling",
	{groupkind.Consumer, group.Stable}:             "stable",
	{groupkind.Share, group.Empty}:                 "empty",
	{groupkind.Share, group.Stable}:                "stable",
}

// KafkaGroup is a Kafka group at the time of a scrape.
type KafkaGroup struct {
	Name                      string
	Kind                      groupkind.Kind
	State                     group.State
	Members, Owned, Ownerless int
	ConsumerMembers           int // those of Members that use the consumer protocol
	Mixed                     bool

	Revoking      int       // partitions that members have been told to give back
	RevokingSince time.Time // of the oldest of those
}

// SetKafkaGroups sets the source of the Kafka groups, which also counts the partitions whose groups it
// lacks. Call it before the first scrape.
func (c *Collector) SetKafkaGroups(list func() (_ []KafkaGroup, unknown int)) { c.kafkaGroups = list }

// Rebalanced counts a rebalance of a classic group, or that a consumer-protocol group has reached its target.
func (c *Collector) Rebalanced(r group.Rebalance) {
	c.count(func() {
		reason := kafkaReasons[r.Cause]
		c.took.WithLabelValues(string(reason)).Observe(r.Ended.Sub(r.Started).Seconds())
		c.counters(r.Group).rebalances[reason]++
	})
}

// Targeted counts a new target of a consumer-protocol group.
func (c *Collector) Targeted(r group.Rebalance) {
	c.count(func() { c.counters(r.Group).add(totals{targets: 1, moved: r.Moved}) })
}

// count calls f under the lock and the Guard, because it runs on a coordinator's goroutine.
func (c *Collector) count(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.Guard.Do(contain.Metrics, f)
}

// counters returns the totals in which a Kafka group counts.
func (c *Collector) counters(name string) *totals {
	if g := c.seeKafkaGroup(name); g != nil {
		return &g.totals
	}
	return &c.untracked
}

// Refused counts a refused join.
func (c *Collector) Refused(err error) {
	code := kerr.UnknownServerError
	errors.As(err, &code)
	c.count(func() { c.refused.WithLabelValues(code.Message).Inc() })
}

// seeKafkaGroup notes that a group has Kafka clients, and returns its entry if it is named.
// The others take no memory here.
func (c *Collector) seeKafkaGroup(name string) *entry {
	g := c.groups[name]
	if g == nil && c.canName(name) {
		g = c.track(name)
	}
	if g == nil || !g.named {
		c.overflow = true
		return nil
	}
	g.kafkaAt = time.Now()
	return g
}

// collectKafkaGroups exports the groups by state, and returns their gauges by label.
func (c *Collector) collectKafkaGroups(to chan<- prometheus.Metric, list []KafkaGroup, unknown int) map[string]totals {
	gauges, states := map[string]totals{}, map[kindAndState]int{}
	for _, g := range list {
		// The registry has all members and owners of a mixed group. Either side may learn first
		// that it is mixed, or last that it no longer is.
		if e := c.groups[g.Name]; g.Mixed || e != nil && e.kind() == groupkind.Mixed {
			g = KafkaGroup{Name: g.Name, State: group.Stable, Revoking: g.Revoking, RevokingSince: g.RevokingSince}
		} else {
			states[kindAndState{g.Kind, g.State}]++
		}
		if g.State == group.Empty {
			continue
		}
		label := g.Name
		if c.seeKafkaGroup(g.Name) == nil {
			label = ""
		}
		sum := totals{classic: g.Members - g.ConsumerMembers, consumer: g.ConsumerMembers, owned: g.Owned, ownerless: g.Ownerless, revoking: g.Revoking}
		if g.Kind == groupkind.Share {
			sum.classic, sum.consumer, sum.share = 0, 0, g.Members
		}
		if g.Revoking > 0 {
			sum.revokingFor = max(time.Since(g.RevokingSince), 0)
		}
		if g.State != group.Stable {
			sum.rebalancing = 1
		}
		sum.add(gauges[label])
		gauges[label] = sum
	}
	to <- prometheus.MustNewConstMetric(c.unknown, prometheus.GaugeValue, float64(unknown))
	if unknown > 0 { // the counts would be too low
		return gauges
	}
	for key, label := range stateLabels {
		to <- prometheus.MustNewConstMetric(c.states, prometheus.GaugeValue, float64(states[key]), key.kind.String(), label)
	}
	return gauges
}
