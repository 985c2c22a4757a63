package contain

import (
	"errors"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// Handler returns h with each request guarded. A panic closes the request's connection, so that
// no client takes half a response for a whole one.
func (g *Guard) Handler(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !g.Do(HTTP, func() { h.ServeHTTP(w, r) }) {
			panic(http.ErrAbortHandler)
		}
	})
}

// Registerer returns r with each collector guarded. A registry collects on goroutines of its
// own, which no Handler covers. After a panic the scrape lacks the rest of that collector.
func (g *Guard) Registerer(r prometheus.Registerer) prometheus.Registerer { return registerer{r, g} }

type registerer struct {
	prometheus.Registerer // Unregister finds a collector by its descriptions
	guard                 *Guard
}

func (r registerer) Register(c prometheus.Collector) error {
	return r.Registerer.Register(collector{c, r.guard})
}

func (r registerer) MustRegister(list ...prometheus.Collector) {
	for _, c := range list {
		r.Registerer.MustRegister(collector{c, r.guard})
	}
}

type collector struct {
	prometheus.Collector
	guard *Guard
}

func (c collector) Collect(to chan<- prometheus.Metric) {
	collected := make(chan prometheus.Metric, cap(to))
	go func() {
		defer close(collected)
		c.guard.Do(Metrics, func() { c.Collector.Collect(collected) })
	}()
	for m := range collected {
		to <- metric{m, c.guard}
	}
}

// metric guards Write, in which a GaugeFunc computes its value.
type metric struct {
	prometheus.Metric
	guard *Guard
}

func (m metric) Write(out *dto.Metric) (err error) {
	if !m.guard.Do(Metrics, func() { err = m.Metric.Write(out) }) {
		return errors.New("it panicked")
	}
	return err
}
