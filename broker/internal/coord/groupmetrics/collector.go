// Package groupmetrics exports the state and the rebalances of groups to Prometheus.
package groupmetrics

import (
	"sync"
	"time"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/rebalance"
)

// maxNamed limits the values of the label "group". Further groups are added up under the
// empty name, which no group can have.
const maxNamed = 100

// Collector is a prometheus.Collector of the registry's groups and this daemon's Kafka
// groups. A name has one set of series, whichever kind of members it has.
type Collector struct {
	// Guard, if not nil, contains the panics of the methods that coordinators call. Set it first.
	Guard *contain.Guard

	// Observed, if not nil, tells which groups wait for their move from ZooKeeper. Set it first.
	Observed func() *groups.Observation

	kafkaGroups func() (_ []KafkaGroup, unknown int)

	mu        sync.Mutex
	groups    map[string]*entry
	named     int    // groups that are exported under their own names
	overflow  bool   // a group has been exported under the empty name
	untracked totals // counters of unnamed groups that are Kafka groups or gone

	took    *prometheus.HistogramVec
	refused *prometheus.CounterVec

	members, owned, ownerless, rebalancing *prometheus.Desc
	gaps, rebalances, claims, states       *prometheus.Desc
	revoking, revokingFor, targets, moved  *prometheus.Desc
	paused, reserved, drained              *prometheus.Desc
	byKind, unknown                        *prometheus.Desc
}

// entry has a group's counters, and its gauges in the registry.
type entry struct {
	named   bool         // fixed while the group is known, so that no counter jumps
	state   groups.State // empty unless the follower knows the group
	kafkaAt time.Time    // when it last had members as a Kafka group
	at      time.Time    // of the totals
	totals

	// Of the time without an owner, counted was exported, and excused was a wait for ZooKeeper.
	counted, excused time.Duration
}

// current returns the group's state and totals now. A waiting group lacks no owner, because its
// consumers in ZooKeeper have the partitions.
func (e *entry) current(waiting bool) (groups.State, totals) {
	state, n := e.state, e.totals
	n.gaps += time.Duration(e.ownerless) * time.Since(e.at) // open gaps keep growing
	if waiting && state == groups.StateOwnerless && e.owned == 0 {
		state = groups.StateWaiting
		n.ownerless, n.rebalancing = 0, 0
		e.excused = n.gaps - e.counted
	}
	e.counted = max(e.counted, n.gaps-e.excused)
	n.gaps = e.counted
	return state, n
}

// kind returns the kind of the group in the registry.
func (e *entry) kind() groupkind.Kind {
	if e.classic+e.consumer > 0 {
		return groupkind.Mixed
	}
	return groupkind.Registry
}

// totals are the values of one group, or the sum of several.
type totals struct {
	zooKeeper, muster, classic, consumer, share int // members
	owned, ownerless, rebalancing, claims       int
	paused, reserved, drained                   int // partitions, members and members

	gaps       time.Duration
	rebalances map[rebalance.CauseKind]int

	// These count only in a consumer-protocol group (KIP-848).
	revoking, targets, moved int
	revokingFor              time.Duration // the longest, not the sum
}

func newTotals() totals { return totals{rebalances: map[rebalance.CauseKind]int{}} }

func (t *totals) add(o totals) {
	t.zooKeeper += o.zooKeeper
	t.muster += o.muster
	t.classic += o.classic
	t.consumer += o.consumer
	t.share += o.share
	t.owned += o.owned
	t.ownerless += o.ownerless
	t.rebalancing += o.rebalancing
	t.claims += o.claims
	t.paused += o.paused
	t.reserved += o.reserved
	t.drained += o.drained
	t.gaps += o.gaps
	t.revoking += o.revoking
	t.targets += o.targets
	t.moved += o.moved
	t.revokingFor = max(t.revokingFor, o.revokingFor)
	for cause, n := range o.rebalances {
		t.rebalances[cause] += n
	}
}

// New returns a Collector that is registered with r.
func New(r prometheus.Registerer) *Collector {
	c := &Collector{groups: map[string]*entry{}, untracked: newTotals(), kafkaGroups: func() ([]KafkaGroup, int) { return nil, 0 },
		refused: metric.CountersBy(r, "group_joins_refused_total", "Joins that the coordinator refused, by error.", "error",
			kerr.InconsistentGroupProtocol.Message, kerr.InvalidSessionTimeout.Message, kerr.GroupMaxSizeReached.Message,
			kerr.CoordinatorNotAvailable.Message, kerr.InvalidGroupID.Message, kerr.InvalidRequest.Message,
			kerr.GroupIDNotFound.Message, kerr.UnreleasedInstanceID.Message, kerr.UnsupportedAssignor.Message, kerr.InvalidRegularExpression.Message,
			kerr.UnknownMemberID.Message, kerr.FencedInstanceID.Message, kerr.UnknownServerError.Message),
		took: metric.Histogram(r, "group_rebalance_duration_seconds",
			"Duration of rebalances, by reason.", metric.RequestBuckets, "reason"),
		states:      metric.Desc("groups", "Groups, by kind and state.", "kind", "state"),
		unknown:     metric.Desc("group_coordinators_unknown", "Partitions of the offsets topic that have not told this scrape their groups."),
		members:     metric.Desc("group_members", "Members of a group.", "group"),
		byKind:      metric.Desc("group_members_by_kind", "Members of a group, by kind.", "group", "kind"),
		owned:       metric.Desc("group_partitions_owned", "Partitions of a group that have an owner.", "group"),
		ownerless:   metric.Desc("group_partitions_ownerless", "Partitions that a group subscribes to and that have no owner.", "group"),
		paused:      metric.Desc("group_partitions_paused", "Partitions that a group subscribes to and that an operator has paused.", "group"),
		reserved:    metric.Desc("group_members_reserved", "Members of a group that have stopped and reserved their places.", "group"),
		drained:     metric.Desc("group_members_drained", "Members of a group that an operator has drained.", "group"),
		rebalancing: metric.Desc("group_rebalancing", "1 while a group rebalances.", "group"),
		gaps:        metric.Desc("group_ownerless_partition_seconds_total", "Time without an owner, summed over a group's partitions.", "group"),
		rebalances:  metric.Desc("group_rebalances_total", "Completed rebalances of a group, by reason.", "group", "reason"),
		claims:      metric.Desc("group_claims_total", "Owner keys that a group's members have created.", "group"),
		revoking:    metric.Desc("group_partitions_revoking", "Partitions that members of a consumer-protocol group have been told to revoke.", "group"),
		revokingFor: metric.Desc("group_revocation_age_seconds", "Age of the oldest pending revocation in a consumer-protocol group.", "group"),
		targets:     metric.Desc("group_targets_total", "Target assignments computed for a consumer-protocol group.", "group"),
		moved:       metric.Desc("group_partitions_moved_total", "Partitions that a new target of a consumer-protocol group gave to another member.", "group"),
	}
	for _, cause := range reasons() {
		c.took.WithLabelValues(string(cause))
	}
	r.MustRegister(c)
	return c
}

// Observe records an Update of a registry group or a mixed group.
func (c *Collector) Observe(u follower.Update) {
	c.mu.Lock()
	defer c.mu.Unlock()
	name := u.Picture.Group
	g := c.groups[name]
	if g == nil {
		g = c.track(name)
	}
	g.at, g.state, g.ownerless, g.gaps = u.At, u.State, u.Ownerless, u.OwnerlessTime
	kinds := map[string]int{}
	g.paused, g.reserved, g.drained = len(u.Picture.Snapshot.Paused), 0, 0
	for id, m := range u.Picture.Members {
		kinds[u.Picture.MemberKind(id)]++
		if m.Reserved != "" {
			g.reserved++
		}
		if m.Drained != nil && !m.Stopping {
			g.drained++
		}
	}
	g.zooKeeper, g.muster, g.classic, g.consumer = kinds[groups.MemberZooKeeper], kinds[groups.MemberMuster], kinds[groups.MemberClassic], kinds[groups.MemberConsumer]
	g.owned, g.rebalancing = len(u.Picture.Owners), 0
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
		g.state, g.owned = "", 0
		if g.kafkaAt.IsZero() { // otherwise the next scrape decides
			c.forget(name)
		}
	}
}

func (c *Collector) canName(name string) bool { return c.named < maxNamed && utf8.ValidString(name) }

func (c *Collector) track(name string) *entry {
	g := &entry{named: c.canName(name), totals: newTotals()}
	c.groups[name] = g
	if g.named {
		c.named++
	} else {
		c.overflow = true
	}
	return g
}

func (c *Collector) forget(name string) {
	if g := c.groups[name]; g.named {
		c.named--
	} else {
		c.untracked.add(totals{claims: g.claims, gaps: max(g.counted, g.gaps-g.excused), rebalances: g.rebalances})
	}
	delete(c.groups, name)
}

// Describe implements prometheus.Collector.
func (c *Collector) Describe(to chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.members, c.owned, c.ownerless, c.rebalancing, c.gaps, c.rebalances, c.claims, c.states,
		c.revoking, c.revokingFor, c.targets, c.moved, c.byKind, c.unknown, c.paused, c.reserved, c.drained} {
		to <- d
	}
}

// Collect implements prometheus.Collector.
func (c *Collector) Collect(to chan<- prometheus.Metric) {
	list, unknown := c.kafkaGroups() // without the lock, which the coordinator takes in Rebalanced
	waiting := c.waitingGroups()
	c.mu.Lock()
	defer c.mu.Unlock()
	kafka, states := c.collectKafkaGroups(to, list, unknown), map[groupkind.Kind]map[groups.State]int{groupkind.Registry: {}, groupkind.Mixed: {}}
	unnamed := newTotals()
	unnamed.add(c.untracked)
	unnamed.add(kafka[""])
	for name, g := range c.groups {
		if _, told := kafka[name]; g.state == "" && !told && unknown > 0 && g.named { // it may have members
			continue
		}
		if g.state == "" && time.Since(g.kafkaAt) > follower.ForgetAfter {
			c.forget(name)
			continue
		}
		state, n := g.current(waiting[name])
		states[g.kind()][state]++
		if g.named {
			n.add(kafka[name])
			c.export(to, name, n)
		} else {
			unnamed.add(n)
		}
	}
	for _, state := range []groups.State{groups.StateStable, groups.StateMoving, groups.StateOwnerless, groups.StateRefused, groups.StateWaiting, groups.StateReserved} {
		for kind, counts := range states {
			to <- prometheus.MustNewConstMetric(c.states, prometheus.GaugeValue, float64(counts[state]), kind.String(), string(state))
		}
	}
	if c.overflow {
		c.export(to, "", unnamed)
	}
}

func (c *Collector) waitingGroups() map[string]bool {
	if c.Observed == nil {
		return nil
	}
	waiting := map[string]bool{}
	for _, f := range c.Observed().Groups {
		if f.State == groups.StateWaiting {
			waiting[f.Group] = true
		}
	}
	return waiting
}

func (c *Collector) export(to chan<- prometheus.Metric, group string, n totals) {
	send := func(d *prometheus.Desc, kind prometheus.ValueType, v float64, labels ...string) {
		to <- prometheus.MustNewConstMetric(d, kind, v, append([]string{group}, labels...)...)
	}
	send(c.members, prometheus.GaugeValue, float64(n.zooKeeper+n.muster+n.classic+n.consumer+n.share))
	send(c.byKind, prometheus.GaugeValue, float64(n.zooKeeper), groups.MemberZooKeeper)
	send(c.byKind, prometheus.GaugeValue, float64(n.muster), groups.MemberMuster)
	send(c.byKind, prometheus.GaugeValue, float64(n.classic), groups.MemberClassic)
	send(c.byKind, prometheus.GaugeValue, float64(n.consumer), groups.MemberConsumer)
	send(c.byKind, prometheus.GaugeValue, float64(n.share), groups.KindShare)
	send(c.owned, prometheus.GaugeValue, float64(n.owned))
	send(c.ownerless, prometheus.GaugeValue, float64(n.ownerless))
	send(c.paused, prometheus.GaugeValue, float64(n.paused))
	send(c.reserved, prometheus.GaugeValue, float64(n.reserved))
	send(c.drained, prometheus.GaugeValue, float64(n.drained))
	send(c.rebalancing, prometheus.GaugeValue, float64(n.rebalancing))
	send(c.gaps, prometheus.CounterValue, n.gaps.Seconds())
	send(c.claims, prometheus.CounterValue, float64(n.claims))
	for _, cause := range reasons() {
		send(c.rebalances, prometheus.CounterValue, float64(n.rebalances[cause]), string(cause))
	}
	send(c.revoking, prometheus.GaugeValue, float64(n.revoking))
	send(c.revokingFor, prometheus.GaugeValue, n.revokingFor.Seconds())
	send(c.targets, prometheus.CounterValue, float64(n.targets))
	send(c.moved, prometheus.CounterValue, float64(n.moved))
}
