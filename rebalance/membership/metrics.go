package membership

import (
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// Metrics counts the events of a process's members, by group. It is a Prometheus collector,
// which the application must register. docs/metrics.md describes each metric.
type Metrics struct {
	owned      *prometheus.GaugeVec
	rebalances *prometheus.CounterVec
	took       *prometheus.HistogramVec
	claims     *prometheus.CounterVec
	losses     *prometheus.CounterVec
	records    *prometheus.CounterVec
	commits    *prometheus.CounterVec

	lag     *prometheus.GaugeVec // Collect fills it from readers
	readers readers
}

// readers are the running members that read records.
type readers struct {
	sync.Mutex
	of map[*meter]ReadingWork
}

// Outcomes of a claimed partition.
const (
	claimWon     = "claimed"
	claimHeld    = "held"    // another member still owns it
	claimStale   = "stale"   // the group had changed meanwhile
	claimUnknown = "unknown" // the answer was lost
)

// NewMetrics returns a Metrics that has counted nothing.
func NewMetrics() *Metrics {
	opts := func(name, help string) prometheus.Opts {
		return prometheus.Opts{Namespace: "muster", Subsystem: "member", Name: name, Help: help}
	}
	return &Metrics{
		owned: prometheus.NewGaugeVec(prometheus.GaugeOpts(opts("partitions_owned", "Partitions that members of this process own.")), []string{"group"}),
		rebalances: prometheus.NewCounterVec(prometheus.CounterOpts(opts("rebalances_total",
			"Rebalances that gave a member other partitions, by reason.")), []string{"group", "reason"}),
		took: prometheus.NewHistogramVec(prometheus.HistogramOpts{Namespace: "muster", Subsystem: "member", Name: "rebalance_duration_seconds",
			Help:    "Time from a new assignment until a member owns exactly its share, by reason.",
			Buckets: []float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30}}, []string{"reason"}),
		claims: prometheus.NewCounterVec(prometheus.CounterOpts(opts("claims_total",
			"Partitions that members tried to claim, by outcome.")), []string{"group", "outcome"}),
		losses: prometheus.NewCounterVec(prometheus.CounterOpts(opts("partitions_lost_total",
			"Partitions that members lost without a release.")), []string{"group"}),
		records: prometheus.NewCounterVec(prometheus.CounterOpts(opts("records_total",
			"Records that consumers have finished.")), []string{"group", "topic"}),
		commits: prometheus.NewCounterVec(prometheus.CounterOpts(opts("commits_total",
			"Offsets that consumers tried to commit, by outcome.")), []string{"group", "outcome"}),
		lag: prometheus.NewGaugeVec(prometheus.GaugeOpts(opts("lag_records",
			"Offsets from a consumer's first unfinished record to the end of the log.")), []string{"group", "topic", "partition"}),
		readers: readers{of: map[*meter]ReadingWork{}},
	}
}

func (m *Metrics) all() []prometheus.Collector {
	return []prometheus.Collector{m.owned, m.rebalances, m.took, m.claims, m.losses, m.records, m.commits, m.lag}
}

// Describe implements prometheus.Collector.
func (m *Metrics) Describe(to chan<- *prometheus.Desc) {
	for _, c := range m.all() {
		c.Describe(to)
	}
}

// Collect implements prometheus.Collector.
func (m *Metrics) Collect(to chan<- prometheus.Metric) {
	m.readers.Lock()
	defer m.readers.Unlock()
	m.lag.Reset()
	for t, r := range m.readers.of {
		for p, lag := range r.Lags {
			m.lag.WithLabelValues(t.group, p.Topic, strconv.Itoa(int(p.Number))).Set(float64(lag))
		}
	}
	for _, c := range m.all() {
		c.Collect(to)
	}
}

// meter updates the Metrics for one membership, and does nothing if they are nil. Only the
// loop calls its methods, except for claimed.
type meter struct {
	metrics *Metrics
	group   string
	shown   int // partitions in metrics.owned

	share   int
	pending bool // a rebalance began at since, and is not finished
	since   time.Duration
	kind    rebalance.CauseKind
	moved   bool // more than one step was needed
}

// opened connects a Work that reads records to the metrics.
func (t *meter) opened(w Work) {
	r, reads := w.(ReadingWork)
	if t.metrics == nil || !reads {
		return
	}
	group := prometheus.Labels{"group": t.group}
	r.Count(t.metrics.records.MustCurryWith(group), t.metrics.commits.MustCurryWith(group))
	t.metrics.readers.Lock()
	defer t.metrics.readers.Unlock()
	t.metrics.readers.of[t] = r
}

func (t *meter) rebalanced(now time.Duration, r rebalance.Rebalanced) {
	t.share = r.Share
	if !t.pending {
		t.pending, t.since, t.kind, t.moved = true, now, r.Kind, false
	}
}

// stepped is called after each step of the member.
func (t *meter) stepped(now time.Duration, owned map[registry.Partition]*Ownership) {
	if t.metrics == nil {
		return
	}
	if n := len(owned); n != t.shown {
		t.metrics.owned.WithLabelValues(t.group).Add(float64(n - t.shown))
		t.shown = n
	}
	if !t.pending {
		return
	}
	if len(owned) != t.share || draining(owned) {
		t.moved = true
		return
	}
	t.pending = false
	if t.moved { // else nothing had to move
		t.metrics.rebalances.WithLabelValues(t.group, string(t.kind)).Inc()
		t.metrics.took.WithLabelValues(string(t.kind)).Observe((now - t.since).Seconds())
	}
}

func draining(owned map[registry.Partition]*Ownership) bool {
	for _, o := range owned {
		select {
		case <-o.Revoked():
			return true
		default:
		}
	}
	return false
}

func (t *meter) claimed(asked int, results []registry.ClaimResult, a rebalance.ClaimAnswered) {
	if t.metrics == nil {
		return
	}
	count := func(outcome string, n int) {
		if n > 0 {
			t.metrics.claims.WithLabelValues(t.group, outcome).Add(float64(n))
		}
	}
	held, denied := 0, 0
	for _, r := range results {
		if r.Holder != nil {
			held++
		} else if isDenied(r) {
			denied++
		}
	}
	count(claimHeld, held)
	count(claimWon, len(results)-held-denied)
	count(claimUnknown, denied) // as any other failure
	switch {
	case a.Stale:
		count(claimStale, asked-len(results))
	case a.Unknown:
		count(claimUnknown, asked-len(results))
	}
}

func (t *meter) lost() {
	if t.metrics != nil {
		t.metrics.losses.WithLabelValues(t.group).Inc()
	}
}

// closed subtracts the member's partitions from the gauges.
func (t *meter) closed() {
	if t.metrics == nil {
		return
	}
	t.metrics.readers.Lock()
	defer t.metrics.readers.Unlock()
	delete(t.metrics.readers.of, t)
	if t.shown != 0 {
		t.metrics.owned.WithLabelValues(t.group).Sub(float64(t.shown))
		t.shown = 0
	}
}
