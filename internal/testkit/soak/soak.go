// Package soak lets a test choose between the short run of "go test" and the
// full run of "make soak", which sets SOAK=1 in the environment.
package soak

import (
	"os"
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

// Choose returns full in a full run, and short otherwise.
func Choose[T any](short, full T) T {
	if Enabled() {
		return full
	}
	return short
}
