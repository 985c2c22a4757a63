// Package metric registers Prometheus metrics in the daemon's namespace.
// docs/metrics.md lists every metric, and a test compares it with the code.
package metric

import (
	"github.com/prometheus/client_golang/prometheus"
)

const namespace = "muster"

// RequestBuckets are histogram buckets in seconds, up to a client's timeout.
var RequestBuckets = []float64{.00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30}

// Counters registers a counter with labels.
func Counters(r prometheus.Registerer, name, help string, labels ...string) *prometheus.CounterVec {
	c := prometheus.NewCounterVec(prometheus.CounterOpts{Namespace: namespace, Name: name, Help: help}, labels)
	r.MustRegister(c)
	return c
}

// CountersBy registers a counter with one label, and starts each value's series at zero.
func CountersBy[S ~string](r prometheus.Registerer, name, help, label string, values ...S) *prometheus.CounterVec {
	c := Counters(r, name, help, label)
	for _, v := range values {
		c.WithLabelValues(string(v))
	}
	return c
}

// Counter registers a counter without labels.
func Counter(r prometheus.Registerer, name, help string) prometheus.Counter {
	return Counters(r, name, help).WithLabelValues()
}

// Gauges registers a gauge with labels.
func Gauges(r prometheus.Registerer, name, help string, labels ...string) *prometheus.GaugeVec {
	g := prometheus.NewGaugeVec(prometheus.GaugeOpts{Namespace: namespace, Name: name, Help: help}, labels)
	r.MustRegister(g)
	return g
}

// GaugeFunc registers a gauge that is computed at each scrape.
func GaugeFunc[N int | int64 | float64](r prometheus.Registerer, name, help string, value func() N) {
	r.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Namespace: namespace, Name: name, Help: help},
		func() float64 { return float64(value()) }))
}

// BoolFunc registers a gauge that is 1 while value returns true, and 0 otherwise.
func BoolFunc(r prometheus.Registerer, name, help string, value func() bool) {
	GaugeFunc(r, name, help, func() int {
		if value() {
			return 1
		}
		return 0
	})
}

// Histogram registers a histogram.
func Histogram(r prometheus.Registerer, name, help string, buckets []float64, labels ...string) *prometheus.HistogramVec {
	h := prometheus.NewHistogramVec(prometheus.HistogramOpts{Namespace: namespace, Name: name, Help: help, Buckets: buckets}, labels)
	r.MustRegister(h)
	return h
}

// Desc describes a metric of a custom collector.
func Desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(namespace+"_"+name, help, labels, nil)
}
