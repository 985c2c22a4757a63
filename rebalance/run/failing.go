package run

import (
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/rebalance/internal/retry"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// reporter tells the membership and Prometheus about failures.
type reporter struct {
	failures prometheus.Counter
	failing  prometheus.Gauge
	board    *retry.Board
	failed   atomic.Bool // an error ends the run
}

func newReporter(group string) *reporter {
	opts := func(name, help string) prometheus.Opts {
		return prometheus.Opts{Namespace: "muster", Subsystem: "run", Name: name, Help: help, ConstLabels: prometheus.Labels{"group": safetext.Escape(group)}}
	}
	return &reporter{board: retry.NewBoard(),
		failures: prometheus.NewCounter(prometheus.CounterOpts(opts("child_failures_total", "Children that failed or could not be started."))),
		failing:  prometheus.NewGauge(prometheus.GaugeOpts(opts("children_failing", "Partitions whose children keep failing.")))}
}

func (p *reporter) Failing() *retry.Board    { return p.board }
func (p *reporter) Failed() bool             { return p.failed.Load() }
func (p *reporter) Failure() []history.Cause { return nil }

// work is the Runner as its membership sees it. The reporter's methods are not the Runner's own,
// because they are not for programs.
type work struct {
	*Runner
	*reporter
}

var (
	_ membership.ProducingWork  = work{}
	_ membership.FallibleWork   = work{}
	_ membership.RetryingWork   = work{}
	_ membership.ParentWork     = work{}
	_ membership.OutlastingWork = work{}
	_ membership.NarrowWork     = work{}
)

// Tree implements membership.ParentWork.
func (w work) Tree() *deathwatch.Tree { return w.tree }

// StopLimit implements membership.ParentWork.
func (w work) StopLimit() time.Duration { return w.cfg.Grace + LeaveMargin }

// FollowWork implements membership.OutlastingWork.
func (w work) FollowWork(p registry.Partition) membership.Wait { return w.followChildren(p) }

// Metrics returns the metrics of the children, for the application to register.
func (r *Runner) Metrics() []prometheus.Collector {
	return []prometheus.Collector{r.reporter.failures, r.reporter.failing}
}

// reportFailing passes on which children keep failing now.
func (r *Runner) reportFailing() {
	failing := map[registry.Partition]string{}
	now := boottime()
	for u := range r.units {
		if u.child.failing(now) {
			failing[u.o.Partition] = u.child.streak.Failure()
		}
	}
	r.reporter.failing.Set(float64(len(failing)))
	r.reporter.board.Replace(failing)
}
