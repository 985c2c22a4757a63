// Package soak lets a test choose between the short run of "go test" and the
// full run of "make soak", which sets SOAK=1 in the environment.
//
// "make soak" also sets SOAK_HOURS, which scales the searches. Without it, they have their full size.
package soak

import (
	"flag"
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

// Every is [Only] for case i of a long table, but the short run keeps every nth case. A test that
// is named with -run has all its cases.
func Every(t testing.TB, n, i int) {
	t.Helper()
	if i%n != 0 && flag.Lookup("test.run").Value.String() == "" {
		Only(t, "the short run has one case in "+strconv.Itoa(n))
	}
}

// fullHours is the value of SOAK_HOURS at which searches have their full size.
const fullHours = 4

// Rounds is [Choose] for the size of a search, which grows with SOAK_HOURS. With -short, a
// search has one round, and in a full run those of a short run.
func Rounds[N int | uint64](short, full N) N {
	if !Enabled() {
		return Size(1, short, full)
	}
	if flag.Parsed() && testing.Short() {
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

// Size is [Choose] with a third size, for -short outside a full run. The gate uses that with the
// race detector, which needs each path once and slows it down tenfold.
func Size[T any](least, short, full T) T {
	if flag.Parsed() && testing.Short() {
		short = least
	}
	return Choose(short, full)
}
