// Package soak lets a test choose between the short run of "go test" and the
// full run of "make soak", which sets SOAK=1 in the environment.
//
// "make soak" also sets SOAK_HOURS, its length, and SOAK_UNTIL, the Unix time after which no
// long test begins. Without them, tests have their full size and no deadline.
package soak

import (
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"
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
	if Late() {
		t.Skip("the soak run is out of time")
	}
}

// Late reports whether the suite has used up its time in "make soak".
func Late() bool {
	until, err := strconv.ParseInt(os.Getenv("SOAK_UNTIL"), 10, 64)
	return err == nil && time.Now().Unix() > until
}

// fullHours is the length of a soak run in which searches have their full size.
const fullHours = 4

// Rounds is [Choose] for the size of a search, which grows with the length of the soak run.
func Rounds[N int | uint64](short, full N) N {
	if !Enabled() || Late() {
		return short
	}
	if hours, err := strconv.Atoi(os.Getenv("SOAK_HOURS")); err == nil && hours > 0 {
		return max(short, full*N(hours)/fullHours)
	}
	return full
}

// Sample returns as many cases as [Rounds] allows of all, chosen by the seed.
func Sample[T any](t testing.TB, all []T) []T {
	t.Helper()
	cases := slices.Clone(all)
	rand.New(rand.NewPCG(Seed(t), 0)).Shuffle(len(cases), func(i, j int) { cases[i], cases[j] = cases[j], cases[i] })
	return cases[:min(Rounds(0, len(cases)), len(cases))]
}

// Choose returns full in a full run, and short otherwise.
func Choose[T any](short, full T) T {
	if Enabled() {
		return full
	}
	return short
}
