// Package telemetry holds a daemon's Prometheus registry, and instruments the libraries
// that report through hooks: the wire server, the registry's store and view, and deathwatch.
// The daemon's other parts register their own metrics.
package telemetry

import (
	"context"
	"errors"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	dto "github.com/prometheus/client_model/go"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/internal/base/buildinfo"
	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/registry"
)

// Metrics is the registry and the hooks that feed it.
type Metrics struct {
	prometheus.Registerer                // guards what it registers
	Guard                 *contain.Guard // of all parts of the daemon that only observe
	Wire                  *Wire

	registry *prometheus.Registry

	viewTroubles prometheus.Counter
	viewRelists  *prometheus.CounterVec
	startSeconds *prometheus.GaugeVec

	storeCalls [registry.CallKinds][storeResults]prometheus.Counter
	storeTimes [registry.CallKinds]prometheus.Observer

	deathwatchDeaths, deathwatchRefused *prometheus.CounterVec
	deathwatchTimes                     prometheus.Observer
}

// Reasons of muster_view_relists_total.
const relistWatch, relistCompacted = "watch_ended", "compacted"

// New returns a registry with the metrics of this package and of the process.
func New(log *slog.Logger) *Metrics {
	all := prometheus.NewRegistry()
	guard := contain.New(all, log)
	r := guard.Registerer(all)
	storeBuckets := []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5}
	m := &Metrics{
		Registerer:   r,
		Guard:        guard,
		registry:     all,
		Wire:         newWire(r),
		viewTroubles: metric.Counter(r, "view_troubles_total", "Times that the registry was silent for half of a session timeout."),
		viewRelists: metric.CountersBy(r, "view_relists_total",
			"Times that brokers and topics were listed again because a watch could not continue, by reason.", "reason", relistWatch, relistCompacted),
		startSeconds: metric.Gauges(r, "start_seconds", "Time that each step of the daemon's start took.", "step"),
		deathwatchDeaths: metric.CountersBy(r, "vigil_revocations_total",
			"Sessions whose process exited without closing them, on this node or beside one of its agents, by the result of revoking their lease.", "result", deathwatch.DeathResults[:]...),
		deathwatchRefused: metric.CountersBy(r, "vigil_refusals_total",
			"Refused requests to watch a process or session, by reason.", "reason", deathwatch.RefusalReasons[:]...),
		deathwatchTimes: metric.Histogram(r, "vigil_revocation_duration_seconds",
			"Time from the exit of a member's process until its lease is revoked.", storeBuckets).WithLabelValues(),
	}
	calls := metric.Counters(r, "store_calls_total", "Calls to the registry's store, by call and result.", "call", "result")
	times := metric.Histogram(r, "store_call_duration_seconds", "Time of calls to the registry's store; watches are left out.", storeBuckets, "call")
	for kind := range registry.CallKinds {
		for result := range storeResults {
			if result == storeConflict && kind != registry.CallTxn {
				continue
			}
			m.storeCalls[kind][result] = calls.WithLabelValues(kind.String(), result.String())
		}
		if kind != registry.CallWatch {
			m.storeTimes[kind] = times.WithLabelValues(kind.String())
		}
	}
	metric.Gauges(r, "build_info", "Always 1; the labels identify the build.", "version", "revision", "go_version").
		WithLabelValues(buildInfo()).Set(1)
	r.MustRegister(monitor.DroppedLines(logqueue.Of(log).Dropped), collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return m
}

func buildInfo() (version, revision, goVersion string) {
	version, revision = buildinfo.Read()
	return version, revision, runtime.Version()
}

// Gather implements prometheus.Gatherer.
func (m *Metrics) Gather() ([]*dto.MetricFamily, error) { return m.registry.Gather() }

// Gatherer returns the source of /metrics, including those of an embedded etcd.
func (m *Metrics) Gatherer(embedded bool) prometheus.Gatherer {
	if !embedded {
		return m.registry
	}
	return prometheus.Gatherers{m.registry, prometheus.GathererFunc(gatherEtcd)}
}

// WithoutNames leaves out the series whose labels name a group, a topic or a client.
func WithoutNames(g prometheus.Gatherer) prometheus.Gatherer {
	isName := func(l *dto.LabelPair) bool {
		return slices.Contains([]string{"group", "topic", "client_id"}, l.GetName())
	}
	return prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		all, err := g.Gather()
		return slices.DeleteFunc(all, func(f *dto.MetricFamily) bool {
			return slices.ContainsFunc(f.Metric, func(m *dto.Metric) bool { return slices.ContainsFunc(m.Label, isName) })
		}), err
	})
}

// gatherEtcd picks etcd's stable metrics from Prometheus' default registry.
func gatherEtcd() ([]*dto.MetricFamily, error) {
	all, err := prometheus.DefaultGatherer.Gather()
	var own []*dto.MetricFamily
	for _, f := range all {
		if name := f.GetName(); strings.HasPrefix(name, "etcd_") && !strings.HasPrefix(name, "etcd_debugging_") {
			own = append(own, f)
		}
	}
	return own, err
}

// storeResult is how a call to the store ended.
type storeResult int

const (
	storeOK        storeResult = iota
	storeConflict              // a transaction whose condition did not hold
	storeCompacted             // the revision asked for is gone
	storeNoLease               // the lease is gone
	storeTimeout               // no answer in time
	storeCanceled              // the daemon did not want the answer any more
	storeError                 // anything else

	storeResults
)

func (r storeResult) String() string {
	return [storeResults]string{"ok", "conflict", "compacted", "lease_not_found", "timeout", "canceled", "error"}[r]
}

func resultOf(c registry.Call) storeResult {
	switch {
	case c.Err == nil && c.Refused:
		return storeConflict
	case c.Err == nil:
		return storeOK
	case errors.Is(c.Err, registry.ErrCompacted):
		return storeCompacted
	case errors.Is(c.Err, registry.ErrLeaseNotFound):
		return storeNoLease
	case errors.Is(c.Err, context.DeadlineExceeded):
		return storeTimeout
	case errors.Is(c.Err, context.Canceled):
		return storeCanceled
	}
	return storeError
}

// StoreCall is a hook for registry.Measured.
func (m *Metrics) StoreCall(c registry.Call) {
	m.storeCalls[c.Kind][resultOf(c)].Inc()
	if times := m.storeTimes[c.Kind]; times != nil {
		times.Observe(c.Duration.Seconds())
	}
}

// ViewEvent is a listener for a registry.View.
func (m *Metrics) ViewEvent(e registry.ViewEvent) {
	switch e.Kind {
	case registry.ViewTrouble:
		m.viewTroubles.Inc()
	case registry.ViewRelisted:
		reason := relistWatch
		if errors.Is(e.Err, registry.ErrCompacted) {
			reason = relistCompacted
		}
		m.viewRelists.WithLabelValues(reason).Inc()
	}
}

// DeathwatchHooks returns the hooks for the deathwatch server.
func (m *Metrics) DeathwatchHooks() deathwatch.Hooks {
	return deathwatch.Hooks{
		OnDeath: func(i deathwatch.DeathInfo) {
			m.deathwatchDeaths.WithLabelValues(string(i.Result)).Inc()
			if i.Result == deathwatch.DeathRevoked {
				m.deathwatchTimes.Observe(i.Took.Seconds())
			}
		},
		OnRefused: func(r deathwatch.RefusalReason) { m.deathwatchRefused.WithLabelValues(string(r)).Inc() },
	}
}

// StartStep records the duration of a step of the daemon's start.
func (m *Metrics) StartStep(name string, took time.Duration) {
	m.startSeconds.WithLabelValues(name).Set(took.Round(time.Microsecond).Seconds())
}
