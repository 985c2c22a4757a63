package soak

import (
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
)

// fixedSeed gives the short run the same verdict for the same commit.
const fixedSeed = 1

// Seed logs and returns the seed for a test's random choices. It is SEED from the environment, if
// that is set. Otherwise it is new in a full run, and fixed in a short one.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed := Choose(fixedSeed, rand.Uint64()>>16)
	if text := os.Getenv("SEED"); text != "" {
		var err error
		if seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			t.Fatalf("read SEED: %v", err)
		}
	}
	t.Logf("seed %d (set SEED to replay)", seed)
	return seed
}

// Seeds returns n consecutive seeds that start at Seed, so that SEED set to any of them replays
// that one first. Unless SEED is set, the seeds that once found a fault follow. n is at least 1,
// and exactly 1 with -short outside a full run. SEEDS in the environment replaces it.
func Seeds(t testing.TB, n int, foundFault ...uint64) []uint64 {
	t.Helper()
	n = max(1, Size(1, n, n))
	if given, err := strconv.Atoi(os.Getenv("SEEDS")); err == nil {
		n = given
	}
	first, seeds := Seed(t), make([]uint64, n)
	for i := range seeds {
		seeds[i] = first + uint64(i)
	}
	if os.Getenv("SEED") != "" {
		return seeds
	}
	return append(seeds, foundFault...)
}
