package pause

import (
	"slices"
	"testing"
	"time"
)

func TestBackoffDoublesUpToMax(t *testing.T) {
	b := Backoff{Min: 2, Max: 7}
	got := []time.Duration{b.Last(), b.Next(), b.Next(), b.Next(), b.Next(), b.Last()}
	b.Reset()
	got = append(got, b.Next())
	if want := []time.Duration{0, 2, 4, 7, 7, 7, 2}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestJitterShortensADelayByUpToHalf(t *testing.T) {
	b, seen := Backoff{Min: time.Second, Max: time.Second, Jitter: true}, map[time.Duration]bool{}
	for range 100 {
		delay := b.Next()
		if delay < time.Second/2 || delay > time.Second {
			t.Fatalf("delay %s", delay)
		}
		seen[delay] = true
	}
	if len(seen) < 50 {
		t.Errorf("only %d different delays", len(seen))
	}
}
