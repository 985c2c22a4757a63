package groupregistry

import (
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/testkit/bubble"
)

func TestHistoryGoesOnAfterAPanic(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var panicked atomic.Bool
		st, log := newFaultyStore(), slog.New(slog.DiscardHandler)
		w := New(Options{Store: st, Root: root, Logger: log, Guard: contain.New(prometheus.NewRegistry(), log), CheckSession: func() error {
			if !panicked.Swap(true) {
				panic(contain.Drill)
			}
			return nil
		}})
		var running sync.WaitGroup
		running.Go(func() { w.Run(t.Context()) })
		t.Cleanup(running.Wait)
		w.Record(rebalance(1))
		generations(t, st)
		w.Record(rebalance(2))
		if got := generations(t, st); !slices.Equal(got, []int32{2}) || w.history.bytes.Load() != 0 {
			t.Errorf("generations %v, %d bytes queued", got, w.history.bytes.Load())
		}
	})
}
