// Package contain keeps a part that only observes from ending its process. A Guard logs and
// counts the part's panic, and the part starts again.
//
// A guarded part releases its locks with defer, and starts its goroutines in a Group, which
// brings their panics to the Guard. Parts that decide or store anything are not guarded:
// after a panic their state cannot be trusted.
package contain

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/muster-io/muster/internal/base/pause"
)

// A Part is a value of the label "part".
type Part string

// The parts that only observe.
const (
	Observer Part = "observer"
	Roster   Part = "roster"
	HTTP     Part = "http"
	Metrics  Part = "metrics"
	History  Part = "history"
)

// Drill is the value with which tests of a Guard panic. In a test binary any other panic ends
// the process, so that no Guard hides a fault from a test.
const Drill = "a drill"

// message is what the tests of conformance and deploy look for in the logs of their processes.
const message = "a monitoring component panicked and restarts"

const (
	// The pause before a restart doubles from minBackoff to maxBackoff, until a run has lasted that long.
	minBackoff = time.Second
	maxBackoff = time.Minute
	// logBurst is how many stacks are logged at once. After that it is one a second, because
	// a client can repeat a request that panics.
	logBurst = 10
)

// A Guard contains the panics of one process. A nil Guard contains nothing.
type Guard struct {
	log    *slog.Logger
	logged *rate.Limiter
	panics *prometheus.CounterVec
}

// New returns a Guard whose counter is registered with r.
func New(r prometheus.Registerer, log *slog.Logger) *Guard {
	g := &Guard{log: log, logged: rate.NewLimiter(1, logBurst), panics: prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "muster_panics_total", Help: "Panics of monitoring components, after which the component restarted."}, []string{"part"})}
	for _, part := range []Part{Observer, Roster, HTTP, Metrics, History} {
		g.panics.WithLabelValues(string(part))
	}
	r.MustRegister(g.panics)
	return g
}

// Do calls f, and reports whether it returned without a panic.
func (g *Guard) Do(part Part, f func()) bool {
	if g == nil {
		f()
		return true
	}
	p := Catch(f)
	if p == nil {
		return true
	}
	if inTestBinary() && p.value != Drill {
		fmt.Fprintf(os.Stderr, "panic in part %s: %v\n", part, p)
		os.Exit(2) // net/http would recover another panic
	}
	if g.logged.Allow() {
		g.log.Error(message, "part", part, "panic", fmt.Sprint(p.value), "stack", string(p.stack))
	}
	g.panics.WithLabelValues(string(part)).Inc()
	return false
}

// inTestBinary is like testing.Testing, which would link that package into users' programs.
func inTestBinary() bool { return flag.Lookup("test.run") != nil }

// Run calls run again after each panic, until it returns or ctx ends. Each call must build
// its state anew.
func (g *Guard) Run(ctx context.Context, part Part, run func()) {
	backoff := pause.Backoff{Min: minBackoff, Max: maxBackoff}
	for {
		began := time.Now()
		if g.Do(part, run) {
			return
		}
		if time.Since(began) >= maxBackoff {
			backoff.Reset()
		}
		if !backoff.Wait(ctx) {
			return
		}
	}
}
