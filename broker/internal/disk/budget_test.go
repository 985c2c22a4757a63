package disk

import (
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/diskspace"
	"github.com/muster-io/muster/internal/testkit/bubble"
)

func newBudget(t *testing.T, total int64, free *int64) (*Budget, *strings.Builder) {
	log := new(strings.Builder)
	return New(Options{DataDir: t.TempDir(), Etcd: true, Metrics: prometheus.NewRegistry(), Logger: slog.New(slog.NewTextHandler(log, nil)),
		Stat: func(string) (int64, int64) { return total, *free }}), log
}

// accepts reports whether a write of n bytes to a new file succeeds.
func accepts(t *testing.T, g *Budget, base storage.FS, name string, n int) bool {
	t.Helper()
	f, err := g.FS(base, name == "internal.log").Create(filepath.Join(g.opts.DataDir, name))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err = f.WriteAt(make([]byte, n), 0); err != nil && !diskspace.IsFull(err) {
		t.Fatal(err)
	}
	return err == nil
}

func TestWritesStopInOrderOfImportance(t *testing.T) {
	names := []string{"0.index", "internal.log", "0.log.cleaned", "0.journal", "0.log"}
	for _, c := range []struct {
		total, free int64
		accepted    int
	}{
		{1 << 40, 81 << 20, 5}, {1 << 40, 80 << 20, 3}, {1 << 40, 48 << 20, 2}, {1 << 40, 32 << 20, 1},
		{64 << 20, 21 << 20, 5}, // a small disk
		{0, 0, 5},               // one that does not tell its size
	} {
		g, _ := newBudget(t, c.total, &c.free)
		for i, name := range names {
			if got := accepts(t, g, nil, name, 100); got != (i < c.accepted) {
				t.Errorf("%+v: %s accepted: %v", c, name, got)
			}
		}
	}
}

func TestFullDiskIsLoggedOnce(t *testing.T) {
	free := int64(80<<20 + 500_000)
	g, log := newBudget(t, 1<<40, &free)
	for range 5 {
		if accepts(t, g, nil, "0.log", 900_000) || accepts(t, g, nil, "0.log", 10) {
			t.Error("a full disk took records")
		}
	}
	if err := g.FS(nil, false).MkdirAll(filepath.Join(g.opts.DataDir, "new-0")); !diskspace.IsFull(err) {
		t.Errorf("a new log: %v", err)
	}
	if free += 10 << 20; !accepts(t, g, nil, "0.log", 900_000) || strings.Count(log.String(), "\n") != 2 {
		t.Error(log)
	}
}

func TestHangingDiskIsNoticed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		g, _ := newBudget(t, 0, new(int64))
		var during time.Duration
		accepts(t, g, &storage.FaultFS{FS: storage.OS{}, Before: func(op storage.Op, _ string) error {
			if op == storage.OpWrite {
				time.Sleep(time.Minute)
				during = g.Stalled()
			}
			return nil
		}}, "0.log", 1)
		if during != time.Minute || g.Stalled() != 0 {
			t.Errorf("stalled for %s during the write, %s after it", during, g.Stalled())
		}
	})
}
