package soak

import (
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
)

// Seed logs and returns the seed for a test's random choices: SEED from the
// environment, which replays an earlier run, or else a new one.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed := rand.Uint64() >> 16
	if text := os.Getenv("SEED"); text != "" {
		var err error
		if seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			t.Fatalf("read SEED: %v", err)
		}
	}
	t.Logf("seed %d (set SEED to replay)", seed)
	return seed
}

// Seeds returns n consecutive seeds that start at Seed, so that SEED set to any
// of them replays that one first.
func Seeds(t testing.TB, n int) []uint64 {
	t.Helper()
	first, seeds := Seed(t), make([]uint64, n)
	for i := range seeds {
		seeds[i] = first + uint64(i)
	}
	return seeds
}
