package monitor

import "github.com/prometheus/client_golang/prometheus"

// DroppedLines returns the metric of the lines that a process could not write to its log.
func DroppedLines(count func() uint64) prometheus.Collector {
	opts := prometheus.CounterOpts{Name: "muster_log_lines_dropped_total", Help: "Log lines that were dropped, because the log was blocked or closed."}
	return prometheus.NewCounterFunc(opts, func() float64 { return float64(count()) })
}
