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
