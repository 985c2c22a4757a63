package storage

import (
	"math"
	"testing"
)

// Segments become one as long as its index, which counts offsets in 32 bits, can tell
// where they are. A log has so many after years of commits to the same keys.
func TestMergedSegmentsFitTheirIndex(t *testing.T) {
	const far = math.MaxInt32 // the last offset that counts from 0
	r := compactRun{l: &Log{}}
	r.l.current.Store(&Options{SegmentBytes: 100})
	for _, c := range []struct {
		next int64 // of the second segment
		n    int
	}{{far, 2}, {far + 1, 2}, {far + 2, 1}} {
		segments := []*segment{{base: 0, next: 10, size: 10}, {base: 10, next: c.next, size: 10}}
		if n := r.group(segments); n != c.n {
			t.Errorf("up to offset %d: %d become one, want %d", c.next, n, c.n)
		}
	}
}
