package process

import (
	"errors"
	"log/slog"
	"os"
	"runtime/debug"
	"testing"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

func TestMemoryIsLimited(t *testing.T) {
	if v := os.Getenv("GOMEMLIMIT"); v != "" {
		t.Skipf("GOMEMLIMIT is %s", v)
	}
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	LimitMemory(slog.New(slog.DiscardHandler))
	total, err := memlimit.FromSystem()
	if got := debug.SetMemoryLimit(-1); err != nil || got < 1<<20 || uint64(got) > total/2 {
		t.Errorf("the limit is %d of %d bytes, %v", got, total, err)
	}
}

func TestGroupsGetLittleMemoryInAHiddenCgroup(t *testing.T) {
	hidden := errors.New("no cgroup2 mount found")
	for _, c := range []struct {
		err      error
		variable string
		want     int64
	}{
		{nil, "", 0},
		{memlimit.ErrNoLimit, "", 0},
		{memlimit.ErrNoCgroup, "", 0},
		{memlimit.ErrCgroupsNotSupported, "", 0},
		{hidden, "", cautiousGroupMemory},
		{hidden, "1GiB", 0},
	} {
		t.Setenv("GOMEMLIMIT", c.variable)
		if got := DefaultGroupMemory(func() (uint64, error) { return 1 << 30, c.err }, slog.New(slog.DiscardHandler)); got != c.want {
			t.Errorf("with the error %v and GOMEMLIMIT=%s, groups get %d, want %d", c.err, c.variable, got, c.want)
		}
	}
}

func TestGCOfABusyDaemon(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		name         string
		percent      int
		cycles, live uint64
		want         int
	}{
		{"idle", 100, 0, 20 * mib, 100},
		{"at work", 100, 3, 20 * mib, 100},
		{"busy", 100, 4, 32 * mib, 400},
		{"busy still", 400, 1, 32 * mib, 400},
		{"busy, and larger", 400, 1, 64 * mib, 200},
		{"large", 100, 10, 500 * mib, 100},
		{"idle again", 400, 0, 32 * mib, 100},
		{"nothing lives", 100, 10, 0, 12800},
	} {
		if got := pacedPercent(c.percent, c.cycles, mib, c.live, GCRoom); got != c.want {
			t.Errorf("%s: %d, want %d", c.name, got, c.want)
		}
	}
	if got := pacedPercent(400, 0, 60*mib, 32*mib, GCRoom); got != 400 {
		t.Errorf("busy, between two collections: %d, want 400", got)
	}
}

func TestGCOfALargeHeap(t *testing.T) {
	for _, c := range []struct{ allocatedMiB, liveMiB, want uint64 }{
		{0, 0, 100}, {0, 20, 100}, {10, 80, 25}, {32, 128, 50}, {500, 128, 100}, {500, 512, 50}, {10, 4096, 15},
	} {
		if got := leanPercent(c.allocatedMiB<<20, c.liveMiB<<20); got != int(c.want) {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

func TestSlowCrowdIsNoCalm(t *testing.T) {
	var c crowd
	for look := range 3 * gcCrowdLooks {
		// 25 goroutines arrive in each of the first 20 looks.
		goroutines := uint64(500 + 25*min(look, 20))
		if got, want := c.step(goroutines), look > 8 && look < 12+gcCrowdLooks; got != want {
			t.Errorf("look %d: got %v", look, got)
		}
	}
}

func TestRoomOfACrowdIsBounded(t *testing.T) {
	const MiB = 1 << 20
	for _, c := range []struct {
		allocated, live, room uint64
		want                  int
	}{
		{MiB, 4 * MiB, GCRoom, 400},
		{MiB, 32 * MiB, GCRoom, 200},
		{MiB, 500 * MiB, GCRoom, 100},
		{MiB, 12 * MiB, GCKafkaRoom, 200},
		{50 * MiB, 4 * MiB, GCRoom, 100},
	} {
		if got := crowdPercent(c.allocated, c.live, c.room); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}
