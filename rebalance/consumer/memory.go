package consumer

import (
	"runtime/debug"
	"sync"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/rebalance/internal/turns"
)

// defaultBatchBytes is the most that a daemon accepts, or a quarter of the memory if that
// is less. The rest is for buffers and for batches that await the garbage collector.
func defaultBatchBytes() int {
	memory := uint64(debug.SetMemoryLimit(-1))
	for _, provider := range []memlimit.Provider{memlimit.FromCgroup, memlimit.FromSystem} {
		if limit, err := provider(); err == nil && limit > 0 {
			memory = min(memory, limit)
		}
	}
	return int(min(memory/4, 1<<30))
}

// hugeBatchBytes is the size above which streams take turns to exceed the pool.
const hugeBatchBytes = DefaultTotalBytes

// A scheduler is the driver of the machine in package turns, which has the rules of the consumer's memory. Its lock is
// taken last.
type scheduler struct {
	replan chan struct{} // wakes the fetcher
	pinned pinBudget     // needs no lock

	mu sync.Mutex
	*turns.Machine[*delivery]
}

func newScheduler(c *Consumer, replan chan struct{}) *scheduler {
	total := int64(c.cfg.MaxTotalBytes)
	limits := turns.Limits{Total: total, Pool: total - total/4, Queue: int64(c.cfg.MaxBufferedBytes), Huge: hugeBatchBytes}
	if c.batcher != nil { // each partition is a stream of its own, so no share is kept
		limits.Pool = total
	}
	return &scheduler{replan: replan, pinned: pinBudget{limit: total / pinnedShare}, Machine: turns.New[*delivery](limits)}
}

// lock returns s, for "defer s.lock().unlock()" around an event.
func (s *scheduler) lock() *scheduler {
	s.mu.Lock()
	return s
}

// unlock carries out what the events have brought about.
func (s *scheduler) unlock() {
	if s.TakeActions(func(o *delivery) { pause.Signal(o.admitted) }) {
		pause.Signal(s.replan)
	}
	s.mu.Unlock()
}

func (s *scheduler) add(o *delivery, stream any) {
	defer s.lock().unlock()
	o.seat = s.Add(o, stream)
}

// leave removes the partition at its second call. The worker and the ownership may end in either order,
// and until both have, the partition may have the handler or be fetched.
func (s *scheduler) leave(o *delivery) {
	defer s.lock().unlock()
	if o.leaving {
		s.Remove(o.seat)
	}
	o.leaving = true
}

// await asks for something, and waits until the partition has it. It returns false if the partition is revoked or lost first.
func (o *delivery) await(ask func(*turns.Partition[*delivery]) bool) bool {
	return o.ask(ask) || o.awaitAdmission()
}

func (o *delivery) ask(ask func(*turns.Partition[*delivery]) bool) bool {
	defer o.d.turns.lock().unlock()
	return ask(o.seat)
}

func (o *delivery) awaitAdmission() bool {
	select {
	case <-o.admitted:
		return true
	case <-o.Revoked():
	case <-o.Context().Done():
	}
	return false
}

// beginRun waits for the stream's handler, and says whether the records must be copied. endRun must follow, also if ok is false.
func (o *delivery) beginRun() (copies, ok bool) {
	ok = o.await(func(seat *turns.Partition[*delivery]) bool {
		copies = o.d.turns.MustCopy(seat)
		return o.d.turns.AskToRun(seat)
	})
	return copies, ok
}

func (o *delivery) endRun(bytes int, took time.Duration) (keep int64, cut bool) {
	defer o.d.turns.lock().unlock()
	return o.d.turns.EndRun(o.seat, int64(bytes), took)
}

// setBlocked says whether the worker waits for something other than its stream.
func (o *delivery) setBlocked(blocked bool) {
	defer o.d.turns.lock().unlock()
	o.d.turns.SetBlocked(o.seat, blocked)
}

func (o *delivery) setGathered(bytes int64) {
	defer o.d.turns.lock().unlock()
	o.d.turns.Gathered(o.seat, bytes)
}

// dropIfPaused reports whether the batches of that fetch are no longer wanted.
func (o *delivery) dropIfPaused(fetch uint64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if fetch >= o.floor && o.ask(o.d.turns.MustDrop) {
		o.floor = max(o.floor, o.d.fetch.park(o))
		o.dropped = o.floor
	}
	return fetch < o.floor
}

// pause starts or ends the application's pause.
func (o *delivery) pause(on bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.paused = on
	o.signal()
	if !on && o.dropped > 0 && o.dropped == o.floor { // otherwise a seek or a retry has started a fetch
		o.fetchOn()
	}
	defer o.d.turns.lock().unlock()
	o.d.turns.SetPaused(o.seat, on)
}

// fetchOn fetches from the position again; mu must be held. With the epoch, the client notices if the log has lost
// the records before it meanwhile.
func (o *delivery) fetchOn() {
	o.floor = max(o.floor, o.d.fetch.addInEpoch(o, o.position, o.epochs.before(o.position)))
}

// cutTurn drops the partition's batches, except for a copy of the next records. rest has the fetched batches after
// the open one. It returns skip, or stop if the ownership has ended.
func (o *delivery) cutTurn(records *opened, rest []byte) verdict {
	kept := records.Excerpt(rest, int(records.keep)-recordOverhead)
	o.mu.Lock()
	defer o.mu.Unlock()
	if records.fetch < o.floor {
		return skip
	}
	parked := o.d.fetch.park(o)
	if parked == 0 {
		return stop
	}
	o.floor = parked
	o.queue.replace(queued{batches: kept, bytes: len(kept) + recordOverhead, number: parked, last: true})
	return skip
}

// endExcerpt fetches what follows the records that a cut has kept, unless something else has started a fetch.
func (o *delivery) endExcerpt(fetch uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if fetch == o.floor {
		o.fetchOn()
	}
}

// reservation is the memory of one decompressed batch.
type reservation struct {
	o     *delivery
	bytes int64
	asked bool // the machine may have to be told that the batch is closed
	sized bool // it knows the size
	early bool // the batch is closed before its end, and will be opened again
}

// AwaitTurn waits until the batch may be decompressed to learn its size.
func (r *reservation) AwaitTurn() error {
	r.asked = true
	if !r.o.await(r.o.d.turns.AskToMeasure) {
		return ErrNotOwned
	}
	return nil
}

// TryReserve reports whether the batch may be kept at once. Otherwise it stands in line, and Reserve must follow.
func (r *reservation) TryReserve(size int) bool {
	r.bytes = int64(size)
	r.sized = true
	return r.o.ask(func(seat *turns.Partition[*delivery]) bool { return r.o.d.turns.AskToOpen(seat, r.bytes) })
}

// Reserve waits until a batch of the size may be kept.
func (r *reservation) Reserve(size int) error {
	atOnce := !r.sized && r.TryReserve(size)
	if !atOnce && !r.o.awaitAdmission() {
		return ErrNotOwned
	}
	return nil
}

func (r *reservation) release() {
	if r.asked {
		defer r.o.d.turns.lock().unlock()
		r.o.d.turns.Close(r.o.seat, r.early)
	}
}
