// Package wait polls for conditions that no event announces. It also works in virtual time.
package wait

import (
	"testing"
	"time"
)

// Patience bounds a wait that should end soon, on a machine that may stall. It is shorter than
// registry.MaxTTL, so that a lease which merely expires does not satisfy a test.
const Patience = 45 * time.Second

// The pause between polls grows to usualPause, or up to maxPause if a poll is costly.
const usualPause, maxPause = 20 * time.Millisecond, 500 * time.Millisecond

// For calls missing until it returns "". After Patience, the test fails with the last result.
func For(t testing.TB, missing func() string) {
	t.Helper()
	Within(t, Patience, missing)
}

// Until is [For] for a condition that has no state to report.
func Until(t testing.TB, what string, done func() bool) {
	t.Helper()
	For(t, func() string {
		if done() {
			return ""
		}
		return "still waiting: " + what
	})
}

// Within is [For] with another limit.
func Within(t testing.TB, limit time.Duration, missing func() string) {
	t.Helper()
	for began := time.Now(); ; {
		// The clock is read first, so that a stall is always followed by another poll.
		waited := time.Since(began)
		what := missing()
		if what == "" {
			return
		}
		if waited >= limit {
			t.Fatalf("after %s: %s", limit, what)
		}
		cost := time.Since(began) - waited
		time.Sleep(min(time.Millisecond+waited/4, max(usualPause, 10*cost), maxPause))
	}
}
