package consumer

import (
	"context"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

// paceFor returns the pause between two runs of work that visits each of so many partitions. More partitions also take
// longer to hand over or to read, so with a fixed pause that work would cost their square. Under 500 need no pause.
func paceFor(partitions int) time.Duration {
	return time.Duration(partitions/500) * 10 * time.Millisecond
}

// paceOfStarts is longer, because a start costs far more for each partition than a look at it.
func paceOfStarts(partitions int) time.Duration { return 3 * paceFor(partitions) }

// A startQueue merges the starts of partitions that are claimed in quick succession. A large hand-over arrives in
// hundreds of parts, and for each start the client reads the metadata of whole topics.
type startQueue struct {
	mu   sync.Mutex
	list []*delivery
	last time.Time // of the latest take
}

// add reports whether the deliveries are the first in the queue. The caller must then call take.
func (q *startQueue) add(list []*delivery) (first bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	first = len(q.list) == 0 && len(list) > 0
	q.list = append(q.list, list...)
	return first
}

// take empties the queue, when pace has passed since the latest take or ctx has ended.
func (q *startQueue) take(ctx context.Context, pace time.Duration) []*delivery {
	q.mu.Lock()
	rest := pace - time.Since(q.last)
	q.mu.Unlock()
	if rest > 0 {
		pause.Sleep(ctx, rest)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	list := q.list
	q.list = nil
	q.last = time.Now()
	return list
}

// startSoon starts deliveries at once, unless the group has many partitions and others have just been started.
// It does not wait for those, whose broker may be silent.
func (d *driver) startSoon(list []*delivery) {
	if !d.queued.add(list) {
		return
	}
	partitions := 0
	for _, ofTopic := range d.group.Topology {
		partitions += len(ofTopic)
	}
	d.work.Go(func() { d.start(d.queued.take(d.ctx, paceOfStarts(partitions))) })
}
