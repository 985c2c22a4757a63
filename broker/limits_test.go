package broker

import (
	"math"
	"testing"
)

func TestRequestsLeaveMemoryForOthers(t *testing.T) {
	for limit, want := range map[int64]int{math.MaxInt64: 512 << 20, 4 << 30: 512 << 20, 256 << 20: 64 << 20} {
		if got := requestMemory(limit); got != want {
			t.Errorf("of %d: %d, want %d", limit, got, want)
		}
	}
}

func TestShareOpenFiles(t *testing.T) {
	for limit, want := range map[int][3]int{1024: {512, 256, 32}, 1 << 20: {1 << 19, 10_000, 4096}, 3: {1, 1, 1}} {
		if logs, connections, watched := shareOpenFiles(limit); [3]int{logs, connections, watched} != want {
			t.Errorf("of %d: %d logs, %d connections, %d processes", limit, logs, connections, watched)
		}
	}
	if n := openFileLimit(); n < 64 {
		t.Errorf("limit %d", n)
	}
}
