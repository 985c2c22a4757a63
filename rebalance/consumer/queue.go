package consumer

import (
	"slices"
	"sync"

	"github.com/muster-io/muster/internal/base/pause"
)

// queue holds the fetched batches that await delivery, and tells the scheduler their size.
type queue struct {
	o     *delivery
	ready chan struct{}

	mu     sync.Mutex
	list   []queued
	bytes  int
	inHand int    // the bytes of the fetch that the worker is delivering
	floor  uint64 // a fetch with a lower number was under way when its batches were dropped
	closed bool
}

type queued struct {
	batches []byte // still encoded
	bytes   int
	number  uint64 // of the fetcher.add that requested the batches
	last    bool   // a cut has kept the batches, and nothing is fetched behind them
	corrupt bool   // no batches: the broker cannot read the next one
	reset   bool   // no batches: continue at offset
	offset  int64
}

func newQueue(o *delivery) *queue { return &queue{o: o, ready: make(chan struct{}, 1)} }

func (q *queue) push(b queued) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed || b.number < q.floor {
		return
	}
	q.list = append(q.list, b)
	q.bytes += b.bytes
	q.report()
	pause.Signal(q.ready)
}

// pop returns the next fetch, which counts until endFetch.
func (q *queue) pop() (queued, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.list) == 0 {
		return queued{}, false
	}
	b := q.list[0]
	q.list[0] = queued{}
	q.list = q.list[1:]
	q.bytes -= b.bytes
	q.inHand = b.bytes
	q.report()
	return b, true
}

func (q *queue) endFetch() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.inHand = 0
	q.report()
}

// dropBefore drops the batches of the fetches that precede a number, and the worker's own.
func (q *queue) dropBefore(number uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.floor = number
	q.inHand = 0
	q.list = slices.DeleteFunc(q.list, func(b queued) bool {
		if b.number < number {
			q.bytes -= b.bytes
		}
		return b.number < number
	})
	q.report()
}

// replace makes what a cut has kept the only batches. The worker calls it, so ready needs no token.
func (q *queue) replace(kept queued) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return
	}
	q.list = []queued{kept}
	q.floor = kept.number
	q.bytes = kept.bytes
	q.inHand = 0
	defer q.o.d.turns.lock().unlock()
	q.o.d.turns.Kept(q.o.seat, int64(kept.bytes))
}

// close empties the queue and makes it drop later pushes.
func (q *queue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.list = nil
	q.bytes = 0
	q.closed = true
	q.report()
}

// report tells the scheduler what the queue holds; mu must be held.
func (q *queue) report() {
	defer q.o.d.turns.lock().unlock()
	q.o.d.turns.Holds(q.o.seat, int64(q.bytes), int64(q.inHand))
}
