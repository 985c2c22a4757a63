package member

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/rebalance/membership"
)

// StandingLimit is how soon a member's loop must come round for it to be healthy.
const StandingLimit = 10 * time.Second

// Standing is what --http shows.
type Standing interface {
	ID() string
	Standing(ctx context.Context) (membership.Standing, error)
}

// Probes says when a member is healthy and ready.
type Probes struct {
	Limit time.Duration // within which the member's loop must answer
	// NeedsWork makes a member unready if it has partitions, and the work on all of them keeps failing.
	NeedsWork bool
}

// readiness returns the checks of /readyz besides that of the loop.
func (p Probes) readiness(s membership.Standing) []monitor.Check {
	registration := monitor.Check{Name: "registration", OK: s.Registered || s.Waiting, Reason: "the member is not registered under a live session"}
	switch {
	case s.Registered:
		registration.Reason = fmt.Sprintf("registered, session has %.1f s left, %s owned", s.Left.Seconds(), safetext.Count(s.Owned, "partition"))
	case s.Waiting:
		registration.Reason = "waits to take the place of the process that has its id"
	}
	if !p.NeedsWork {
		return []monitor.Check{registration}
	}
	work := monitor.Check{Name: "work", OK: s.Owned == 0 || s.Failing < s.Owned,
		Reason: fmt.Sprintf("keeps failing on %d of %s", s.Failing, safetext.Count(s.Owned, "partition"))}
	return []monitor.Check{registration, work}
}

// EndpointOf returns the metrics and probes of m.
func EndpointOf(m Standing, probes Probes, metrics ...prometheus.Collector) Endpoint {
	limit := probes.Limit
	ask := func(ctx context.Context) (membership.Standing, monitor.Check) {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		s, err := m.Standing(ctx)
		if err != nil {
			return s, monitor.Check{Name: "loop", Reason: fmt.Sprintf("has not responded for %.0f s", limit.Seconds())}
		}
		return s, monitor.Check{Name: "loop", OK: true, Reason: "responds"}
	}
	return Endpoint{Title: "muster member " + m.ID(), Metrics: metrics,
		Healthy: func(ctx context.Context) []monitor.Check {
			_, loop := ask(ctx)
			return []monitor.Check{loop}
		},
		Ready: func(ctx context.Context) []monitor.Check {
			s, loop := ask(ctx)
			return append([]monitor.Check{loop}, probes.readiness(s)...)
		}}
}

// A Start stands in for a member that does not exist yet, because its command waits for etcd.
type Start struct{ waits atomic.Pointer[error] }

// NoteWait takes the reason why etcd cannot be used, or nil once it can.
func (s *Start) NoteWait(cause error) { s.waits.Store(&cause) }

// Endpoint is always healthy, since a restart would not bring etcd back, and never ready.
func (s *Start) Endpoint() Endpoint {
	return Endpoint{Title: "muster member (starting)",
		Healthy: func(context.Context) []monitor.Check {
			return []monitor.Check{{Name: "loop", OK: true, Reason: "has not begun yet"}}
		},
		Ready: func(context.Context) []monitor.Check { return []monitor.Check{s.check()} }}
}

func (s *Start) check() monitor.Check {
	switch cause := s.waits.Load(); {
	case cause == nil:
		return monitor.Check{Name: "etcd", Reason: "the member waits for etcd, which has not answered yet"}
	case *cause != nil:
		return monitor.Check{Name: "etcd", Reason: "the member waits for etcd: " + (*cause).Error()}
	}
	return monitor.Check{Name: "registration", Reason: "the member is starting"}
}

// An Endpoint is what a member or an agent serves at --http.
type Endpoint struct {
	Title          string
	Healthy, Ready func(context.Context) []monitor.Check
	Metrics        []prometheus.Collector
}

// Pages serves the metrics and probes.
func (e Endpoint) Pages(log *slog.Logger) http.Handler {
	r := prometheus.NewRegistry()
	guard := contain.New(r, log)
	guard.Registerer(r).MustRegister(append(e.Metrics, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))...)
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", monitor.Metrics(r, log))
	mux.Handle("GET /healthz", monitor.Probe("healthy", e.Healthy))
	mux.Handle("GET /readyz", monitor.Probe("ready", e.Ready))
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, e.Title+": /metrics /healthz /readyz\n")
	})
	return guard.Handler(mux)
}
