package groupmetrics

import (
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/group"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/groups"
)

// Reasons that only classic groups have.
const (
	causeExpired     rebalance.CauseKind = "member_expired"
	causeRejoined    rebalance.CauseKind = "member_rejoined"
	causeCoordinator rebalance.CauseKind = "coordinator"
)

func reasons() []rebalance.CauseKind {
	return append(groups.Causes(), causeExpired, causeRejoined, causeCoordinator)
}

var classicReasons = map[group.Cause]rebalance.CauseKind{
	group.CauseJoined: rebalance.CauseJoined, group.CauseLeft: rebalance.CauseLeft,
	group.CauseExpired: causeExpired, group.CauseRejoined: causeRejoined, group.CauseCoordinator: causeCoordinator,
}

var classicStates = map[group.State]string{
	group.Empty: "empty", group.PreparingRebalance: "preparing_rebalance", group.CompletingRebalance: "completing_rebalance", group.Stable: "stable",
}

// Classic is a classic group at the time of a scrape.
type Classic struct {
	Name                      string
	State                     group.State
	Members, Owned, Ownerless int
}

// SetClassic sets the source of the classic groups. Call it before the first scrape.
func (c *Collector) SetClassic(list func() []Classic) { c.classic = list }

// Rebalanced counts a rebalance of a classic group.
func (c *Collector) Rebalanced(r group.Rebalance) {
	reason := classicReasons[r.Cause]
	c.took.WithLabelValues(string(reason)).Observe(r.Ended.Sub(r.Started).Seconds())
	c.mu.Lock()
	defer c.mu.Unlock()
	if g := c.seeClassic(r.Group); g != nil {
		g.rebalances[reason]++
	} else {
		c.untracked.rebalances[reason]++
	}
}

// Refused counts a refused join.
func (c *Collector) Refused(err error) {
	code := kerr.UnknownServerError
	errors.As(err, &code)
	c.refused.WithLabelValues(code.Message).Inc()
}

// seeClassic notes that a group has classic members, and returns its entry if it is named.
// The others take no memory here.
func (c *Collector) seeClassic(name string) *entry {
	g := c.groups[name]
	if g == nil && c.canName(name) {
		g = c.track(name)
	}
	if g == nil || !g.named {
		c.overflow = true
		return nil
	}
	g.classicAt = time.Now()
	return g
}

// collectClassic exports the groups by state, and returns their gauges by label.
func (c *Collector) collectClassic(to chan<- prometheus.Metric, list []Classic) map[string]totals {
	gauges, states := map[string]totals{}, map[group.State]int{}
	for _, g := range list {
		if states[g.State]++; g.State == group.Empty {
			continue
		}
		label := g.Name
		if c.seeClassic(g.Name) == nil {
			label = ""
		}
		sum := totals{members: g.Members, owned: g.Owned, ownerless: g.Ownerless}
		if g.State != group.Stable {
			sum.rebalancing = 1
		}
		sum.add(gauges[label])
		gauges[label] = sum
	}
	for state, label := range classicStates {
		to <- prometheus.MustNewConstMetric(c.states, prometheus.GaugeValue, float64(states[state]), "classic", label)
	}
	return gauges
}
