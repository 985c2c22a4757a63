package conformance

import (
	"slices"
	"syscall"
	"testing"
	"time"
)

// BenchmarkPage measures how soon the page shows what happens in the README's tour. The times
// include the polling of the browser, which adds up to 25 ms.
//
//	go test -run '^$' -bench 'Page$' -benchtime 10x
func BenchmarkPage(b *testing.B) {
	p := newPageRun(b)
	p.fill("orders", 6, 100_000)
	p.startTour()
	w := p.browser
	times := stopwatch{}
	for b.Loop() {
		w.open("about:blank")
		times.measure("first-view", func() { w.open(p.url); p.showsTour() })

		p.openGroup("shop")
		w.shows("#members tr", `^node-3 `)
		times.measure("death", func() { p.members["node-3"].Kill(); p.showsDeath() })
		p.join("node-3")

		times.measure("frozen", func() { p.daemon.freeze(); p.showsBanner() })
		p.daemon.thaw()
		p.showsLive()
		times.measure("stopped", func() { p.daemon.signal(syscall.SIGTERM); p.showsBanner() })
		p.daemon.exits(0, patience)
		p.serve()
		times.measure("resumed", p.showsLive)

		// New processes, so that the new daemon watches them from their start.
		for _, member := range p.members {
			member.stopInOrder()
		}
		p.startTour()
	}
	times.report(b)
}

// stopwatch collects the times of named steps.
type stopwatch map[string][]time.Duration

func (s stopwatch) measure(name string, f func()) {
	began := time.Now()
	f()
	s[name] = append(s[name], time.Since(began))
}

// report replaces the time of a whole round with the median and the maximum of each step.
func (s stopwatch) report(b *testing.B) {
	b.ReportMetric(0, "ns/op")
	for name, times := range s {
		slices.Sort(times)
		b.ReportMetric(float64(times[len(times)/2].Milliseconds()), name+"-ms")
		b.ReportMetric(float64(times[len(times)-1].Milliseconds()), name+"-max-ms")
	}
}
