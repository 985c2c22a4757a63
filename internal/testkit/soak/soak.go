// Package soak lets a test choose between the short run of "go test" and the
// full run of "make soak", which sets SOAK=1 in the environment.
//
// "make soak" also sets SOAK_HOURS, which scales the searches. Without it, they have their full size.
package soak

import (
	"os"
	"strconv"
	"testing"
)

// Enabled reports whether this is a full run.
func Enabled() bool { return os.Getenv("SOAK") == "1" }

// Only skips the test unless this is a full run. The reason says what makes
// the test slow.
func Only(t testing.TB, reason string) {
	t.Helper()
	if !Enabled() {
		t.Skipf("runs in make soak (SOAK=1): %s", reason)
	}
}

// fullHours is the value of SOAK_HOURS at which searches have their full size.
const fullHours = 4

// Rounds is [Choose] for the size of a search, which grows with SOAK_HOURS.
func Rounds[N int | uint64](short, full N) N {
	if !Enabled() {
		return short
	}
	if hours, err := strconv.Atoi(os.Getenv("SOAK_HOURS")); err == nil && hours > 0 {
		return max(short, full*N(hours)/fullHours)
	}
	return full
}

// Choose returns full in a full run, and short otherwise.
func Choose[T any](short, full T) T {
	if Enabled() {
		return full
	}
	return short
}
