package soak

import (
	"slices"
	"testing"
)

func TestOnlyAFullRunDrawsNewSeeds(t *testing.T) {
	t.Setenv("SEED", "")
	t.Setenv("SEEDS", "")
	t.Setenv("SOAK", "")
	want := []uint64{1, 2, 99}
	if testing.Short() {
		want = []uint64{1, 99}
	}
	if got := Seeds(t, 2, 99); !slices.Equal(got, want) {
		t.Errorf("seeds of a short run = %v", got)
	}
	t.Setenv("SOAK", "1")
	if first, second := Seed(t), Seed(t); first == second {
		t.Errorf("a full run draws %d twice", first)
	}
	t.Setenv("SEED", "7")
	if got := Seeds(t, 2, 99); !slices.Equal(got, []uint64{7, 8}) {
		t.Errorf("seeds of a replay = %v", got)
	}
}
