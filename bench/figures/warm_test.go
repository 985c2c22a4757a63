package main

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestStoppedRising(t *testing.T) {
	level := func(n int) []float64 { return slices.Repeat([]float64{100}, n) }
	longRise := []float64{10, 15, 20, 25, 30, 35, 40, 45, 50, 55, 60, 65, 70, 75, 80, 85, 90, 100}
	for _, c := range []struct {
		name  string
		rates []float64
		want  bool
	}{
		{"no rates", nil, false},
		{"too few level rates", level(5), false},
		{"level from the start", level(6), true},
		{"rising", []float64{10, 20, 30, 40, 50, 60, 70}, false},
		{"rising by 1 % each time", []float64{100, 101, 102, 103, 104, 105, 106}, false},
		{"a short rest on the way up", []float64{10, 50, 50, 50, 50, 50}, false},
		{"a slow rate after a gain", []float64{50, 50, 50, 50, 100, 20}, false},
		{"noise below the best", []float64{10, 100, 60, 102, 70, 95, 80}, true},
		{"a short rest after a long rise", slices.Concat(longRise, level(5)), false},
		{"a long rest after a long rise", slices.Concat(longRise, level(8)), true},
	} {
		if got := stoppedRising(c.rates); got != c.want {
			t.Errorf("%s: stoppedRising(%v) = %t, want %t", c.name, c.rates, got, c.want)
		}
	}
}

// warmInVirtualTime warms up a peer whose turns take a second each, and returns the number of turns.
func warmInVirtualTime(t *testing.T, rate func(n int) (float64, error)) (turns int, err error) {
	synctest.Test(t, func(t *testing.T) {
		err = new(bench).warmUp(context.Background(), "a peer", func(n int) (float64, error) {
			turns++
			time.Sleep(time.Second)
			return rate(n)
		})
	})
	return turns, err
}

func TestWarmUpOutlastsTheRise(t *testing.T) {
	turns, err := warmInVirtualTime(t, func(n int) (float64, error) { return float64(min(n, 10)), nil })
	if err != nil || turns != 22 {
		t.Errorf("got %d turns and the error %v, want 22 and none", turns, err)
	}
}

func TestWarmUpFailsIfTheRateNeverSettles(t *testing.T) {
	_, err := warmInVirtualTime(t, func(n int) (float64, error) { return float64(n), nil })
	if err == nil || !strings.Contains(err.Error(), "still rises") {
		t.Errorf("got the error %v, want one about the rising rate", err)
	}
}

func TestWarmUpFailsWithItsLoad(t *testing.T) {
	refused := errors.New("refused")
	if _, err := warmInVirtualTime(t, func(int) (float64, error) { return 0, refused }); !errors.Is(err, refused) {
		t.Errorf("got the error %v, want %v", err, refused)
	}
}
