package reading

import (
	"cmp"
	"context"
	"math"
	"sync"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/waits"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
)

const (
	// maxTail bounds the offsets that are remembered for each partition.
	maxTail = 1_000_000
	// wholeLog is a tail that is longer than any log.
	wholeLog int64 = math.MaxInt64
	// tailGrowth is how much further back each round of findTails begins.
	tailGrowth = 8
)

// findTails returns where the last n records of each log begin. Compaction and transactions leave
// offsets without a record, and no request counts records, so it reads ever longer ends of the logs.
func findTails(ctx context.Context, cl *connect.Client, w *waits.Watch, cfg consumer.Config, logs map[registry.Partition]logBounds, n int64, period *Period) (map[registry.Partition]int64, error) {
	starts, open := map[registry.Partition]int64{}, map[registry.Partition]logBounds{}
	for p, log := range logs {
		starts[p] = max(log.first, log.end-n)
		if n > 0 && starts[p] > log.first {
			open[p] = log
		}
	}
	for len(open) > 0 {
		found, err := lastOffsets(ctx, cl, w, cfg, starts, open, int(n), period)
		if err != nil {
			return nil, err
		}
		for p, log := range open {
			switch {
			case len(found[p]) == int(n):
				starts[p] = found[p][0]
				delete(open, p)
			case starts[p] == log.first:
				delete(open, p)
			default:
				starts[p] = max(log.first, log.end-tailGrowth*min(log.end-starts[p], wholeLog/tailGrowth))
			}
		}
	}
	return starts, nil
}

// lastOffsets reads the logs from starts to their ends, and returns the offsets of the last n records
// of each.
func lastOffsets(ctx context.Context, cl *connect.Client, w *waits.Watch, cfg consumer.Config, starts map[registry.Partition]int64,
	logs map[registry.Partition]logBounds, n int, period *Period) (map[registry.Partition][]int64, error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	closeCopy, err := UsePrivateRegistry(ctx, cl, &cfg, starts)
	if err != nil {
		return nil, err
	}
	defer closeCopy()
	var (
		cons  *consumer.Consumer
		mu    sync.Mutex
		found = map[registry.Partition][]int64{}
	)
	cfg.Metrics, cfg.Reset = nil, consumer.Smallest
	cfg.Ignore = func(p registry.Partition) bool { return logs[p] == logBounds{} }
	// The batch is reported if it turns out to be within the tail.
	cfg.Listener.Unreadable = func(bad *consumer.BatchError) { _ = cons.Seek(bad.Partition, bad.Next) }
	progress := NewProgress(&cfg, &Output{})
	cons, err = consumer.New(cfg, func(_ context.Context, r *consumer.Record) error {
		if period.EndsBy(r.Partition, r.Offset) {
			period.skipRest(cons, r)
		}
		mu.Lock()
		defer mu.Unlock()
		if r.Offset < logs[r.Partition].end && !period.isLate(r) {
			list := append(found[r.Partition], r.Offset)
			found[r.Partition] = list[max(len(list)-n, 0):]
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	w.Follow(progress.Of(cons))
	defer w.Follow(&waits.Stage{})
	var waiting sync.WaitGroup
	var incomplete error
	waiting.Go(func() {
		defer stop()
		incomplete = cons.WaitEnd(ctx)
	})
	err = cons.Run(ctx)
	stop()
	waiting.Wait()
	return found, cmp.Or(err, incomplete)
}
