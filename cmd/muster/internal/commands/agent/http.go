package agent

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/cmd/muster/internal/member"
	"github.com/muster-io/muster/internal/agent"
	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/internal/base/monitor"
)

// health answers the probes and systemd.
type health struct{ a *agent.Agent }

// Healthy does not depend on the cluster, since a restart would not bring that back.
func (h health) Healthy() (bool, []monitor.Check) {
	_ = h.a.Problem() // it returns unless the agent is stuck
	return true, []monitor.Check{{Name: "loop", OK: true, Reason: "responds"}}
}

func (h health) Ready() (bool, []monitor.Check) {
	checks := []monitor.Check{{Name: "daemon", OK: true, Reason: "takes reports"}}
	if err := h.a.Problem(); err != nil {
		checks[0] = monitor.Check{Name: "daemon", Reason: err.Error()}
	}
	if err := h.a.SocketError(); err != nil {
		checks = append(checks, monitor.Check{Name: "socket", Reason: err.Error()})
	}
	return monitor.Summary(checks) == "", checks
}

func (h health) endpoint(m metrics) member.Endpoint {
	ready := prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "muster_agent_ready", Help: "1 while the agent has its socket and a daemon takes its reports, else 0."}, func() float64 {
		if ready, _ := h.Ready(); !ready {
			return 0
		}
		return 1
	})
	sessions := prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "muster_agent_sessions", Help: "Sessions of the processes that the agent watches."},
		func() float64 { return float64(h.a.Sessions()) })
	return member.Endpoint{Title: "muster agent", Metrics: []prometheus.Collector{ready, sessions, m.reports, m.refusals},
		Healthy: func(context.Context) []monitor.Check { _, checks := h.Healthy(); return checks },
		Ready:   func(context.Context) []monitor.Check { _, checks := h.Ready(); return checks }}
}

type metrics struct{ reports, refusals *prometheus.CounterVec }

const settled, failed = "settled", "failed"

func newMetrics() metrics {
	m := metrics{
		reports: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "muster_agent_reports_total",
			Help: "Sessions whose process exited without closing them, by whether a daemon has taken the report."}, []string{"result"}),
		refusals: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "muster_agent_refusals_total",
			Help: "Refused requests to watch a process or session, by reason."}, []string{"reason"}),
	}
	m.reports.WithLabelValues(settled)
	m.reports.WithLabelValues(failed)
	for _, reason := range deathwatch.RefusalReasons {
		m.refusals.WithLabelValues(string(reason))
	}
	return m
}

func (m metrics) countRefusal(r deathwatch.RefusalReason) {
	m.refusals.WithLabelValues(string(r)).Inc()
}

func (m metrics) countReport(ok bool) {
	if ok {
		m.reports.WithLabelValues(settled).Inc()
	} else {
		m.reports.WithLabelValues(failed).Inc()
	}
}
