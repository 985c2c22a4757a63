package run

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

const (
	// reportPause is the least time between two writes of the record, and reportLimit bounds one.
	reportPause = time.Second
	reportLimit = 10 * time.Second
	// These keep the record small.
	maxReportedPartitions = 10
	maxFailureText        = 256
)

// failingReport is what the member's registry.FailingRecord should be. An empty value means none.
type failingReport struct {
	lease registry.LeaseID
	value string
}

// reporter tells the daemons and Prometheus which children keep failing.
type reporter struct {
	failures prometheus.Counter
	failing  prometheus.Gauge
	wanted   chan failingReport // holds the latest
	last     failingReport      // that was put into wanted
}

func newReporter(group string) *reporter {
	opts := func(name, help string) prometheus.Opts {
		return prometheus.Opts{Namespace: "muster", Subsystem: "run", Name: name, Help: help, ConstLabels: prometheus.Labels{"group": safetext.Escape(group)}}
	}
	return &reporter{wanted: make(chan failingReport, 1),
		failures: prometheus.NewCounter(prometheus.CounterOpts(opts("child_failures_total", "Children that failed or could not be started."))),
		failing:  prometheus.NewGauge(prometheus.GaugeOpts(opts("children_failing", "Partitions whose children keep failing.")))}
}

// Metrics returns the metrics of the children, for the application to register.
func (r *Runner) Metrics() []prometheus.Collector {
	return []prometheus.Collector{r.reporter.failures, r.reporter.failing}
}

// reportFailing passes on which children keep failing now.
func (r *Runner) reportFailing() {
	var failing []*unit
	now := boottime()
	for u := range r.units {
		if u.child.failing(now) {
			failing = append(failing, u)
		}
	}
	r.reporter.failing.Set(float64(len(failing)))
	report := failingReport{r.lease, failingRecord(failing)}
	if report == r.reporter.last {
		return
	}
	r.reporter.last = report
	select {
	case <-r.reporter.wanted:
	default:
	}
	r.reporter.wanted <- report
}

func failingRecord(failing []*unit) string {
	if len(failing) == 0 {
		return ""
	}
	slices.SortFunc(failing, func(a, b *unit) int { return registry.ComparePartitions(a.o.Partition, b.o.Partition) })
	named := failing[:min(len(failing), maxReportedPartitions)]
	rec := registry.FailingRecord{Version: 1, More: len(failing) - len(named), Failure: safetext.Abridge(failing[0].child.lastFailure, maxFailureText)}
	for _, u := range named {
		rec.Partitions = append(rec.Partitions, fmt.Sprint(u.o.Partition.Topic, "/", u.o.Partition.Number))
	}
	value, _ := registry.Encode(rec) // it has only text and numbers
	return string(value)
}

// write keeps the record at key as wanted, until ctx ends. The record goes with its lease.
func (p *reporter) write(ctx context.Context, st registry.Store, key string, log *slog.Logger) {
	var wanted, written failingReport
	var turn <-chan time.Time // nil while a write may begin
	for {
		select {
		case wanted = <-p.wanted:
		case <-turn:
			turn = nil
		case <-ctx.Done():
			return
		}
		if written.lease != wanted.lease {
			written = failingReport{lease: wanted.lease}
		}
		if turn != nil || wanted == written || wanted.lease <= 0 {
			continue
		}
		written = wanted
		if err := writeReport(ctx, st, key, wanted); err != nil {
			log.Debug("cannot report the failing children, trying again", "error", err)
			written.value = "unknown"
		}
		turn = time.After(reportPause)
	}
}

func writeReport(ctx context.Context, st registry.Store, key string, r failingReport) error {
	ctx, cancel := context.WithTimeout(ctx, reportLimit)
	defer cancel()
	op := registry.Delete(key)
	if r.value != "" {
		op = registry.Put(key, []byte(r.value), r.lease)
	}
	_, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{op}})
	return err
}
