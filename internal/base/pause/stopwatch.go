package pause

import "time"

const stopwatchTick = 10 * time.Millisecond

// Timed calls f, and divides the time that it took into that in which the process ran, and that in
// which it stood still: it was suspended, or the machine was.
func Timed(f func()) (ran, stood time.Duration) {
	done, sum := make(chan struct{}), make(chan time.Duration)
	began := time.Now()
	go func() {
		ticker := time.NewTicker(stopwatchTick)
		defer ticker.Stop()
		var gaps time.Duration
		for last, running := began, true; running; {
			select {
			case <-ticker.C:
			case <-done:
				running = false
			}
			now := time.Now()
			gaps += max(0, now.Sub(last)-2*stopwatchTick)
			last = now
		}
		sum <- gaps
	}()
	defer func() { // also if f ends its goroutine
		close(done)
		stood = <-sum
		ran = time.Since(began) - stood
	}()
	f()
	return
}
