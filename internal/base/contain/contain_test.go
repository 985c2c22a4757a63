package contain_test

import (
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/testkit/bubble"
)

func explode() { panic(contain.Drill) }

// values returns the samples by name, followed by their labels.
func values(r *prometheus.Registry) map[string]float64 {
	families, _ := r.Gather() // as in a scrape, what can be read counts
	found := map[string]float64{}
	for _, f := range families {
		for _, m := range f.Metric {
			name := f.GetName()
			for _, l := range m.Label {
				name += " " + l.GetValue()
			}
			found[name] = m.GetCounter().GetValue() + m.GetGauge().GetValue()
		}
	}
	return found
}

func TestPartStartsAgainWithBackoff(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var log strings.Builder
		var pauses []int
		r, ended := prometheus.NewRegistry(), time.Now()
		contain.New(r, slog.New(slog.NewTextHandler(&log, nil))).Run(t.Context(), contain.Observer, func() {
			if pauses = append(pauses, int(time.Since(ended).Seconds())); len(pauses) == 10 {
				return
			}
			if len(pauses) == 9 {
				time.Sleep(time.Hour)
			}
			ended = time.Now()
			var work contain.Group
			work.Go(explode)
			work.Wait()
		})
		if want := []int{0, 1, 2, 4, 8, 16, 32, 60, 60, 1}; !slices.Equal(pauses, want) {
			t.Errorf("pauses %v, want %v", pauses, want)
		}
		if n := values(r)["muster_panics_total observer"]; n != 9 || strings.Count(log.String(), "contain_test.explode") != 9 {
			t.Errorf("%v panics counted; want 9, each with the stack of its goroutine:\n%s", n, &log)
		}
		// The tests with real processes find a survived panic by this message; see package rig.
		const message = `msg="a monitoring component panicked and restarts"`
		if n := strings.Count(log.String(), message); n != 9 {
			t.Errorf("%d lines have %s, want 9:\n%s", n, message, &log)
		}
	})
}

type explosive struct{ prometheus.Collector }

func (explosive) Collect(chan<- prometheus.Metric) { explode() }

func TestScrapeSurvivesACollector(t *testing.T) {
	r := prometheus.NewRegistry()
	contain.New(r, slog.New(slog.DiscardHandler)).Registerer(r).MustRegister(
		explosive{prometheus.NewGauge(prometheus.GaugeOpts{Name: "worse"})},
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "bad"}, func() float64 { panic(contain.Drill) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "good"}, func() float64 { return 7 }))
	values(r)
	if got := values(r); got["good"] != 7 || got["muster_panics_total metrics"] < 2 {
		t.Error(got)
	}
}

func TestPanicEndsATestBinary(t *testing.T) {
	const variable = "TEST_PANIC"
	if os.Getenv(variable) != "" {
		contain.New(prometheus.NewRegistry(), slog.New(slog.DiscardHandler)).Do(contain.Observer, func() { panic("a fault") })
		return
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), variable+"=1")
	if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "panic in part observer: a fault") {
		t.Errorf("%v: %s", err, out)
	}
}
