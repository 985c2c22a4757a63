package consumer

import (
	"runtime/debug"
	"sync/atomic"

	"github.com/KimMachineGun/automemlimit/memlimit"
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

// budgetLimit returns the limit of the consumer's budget. With streams, a quarter of MaxTotalBytes stays free for the
// fetches that come after the limit is reached: those under way, and those of streams that have run short.
func (c *Consumer) budgetLimit() int64 {
	limit := int64(c.cfg.MaxTotalBytes)
	if c.batcher == nil {
		limit -= limit / 4
	}
	return limit
}

// budget counts the bytes of all fetched and all decompressed batches of a consumer.
type budget struct {
	bytes  atomic.Int64
	aside  atomic.Int64 // the part of bytes that is set aside; see ration.go
	scarce atomic.Bool  // the fetcher rations
	limit  int64
	huge   chan struct{} // held while a batch above hugeBatchBytes exceeds the limit
}

func (b *budget) over() bool { return b.bytes.Load() > b.limit }

// responseSize returns the most that a broker may send at once to a consumer with so many partitions.
// One fetch of each partition should fit into a quarter of the budget, so that all of them get their turns.
// Small responses cost more time, so a consumer that keeps up may fill the first quarter with large ones.
func (b *budget) responseSize(partitions, fetchBytes int) int {
	const least = 4 << 10
	share := b.limit / 4 / int64(max(partitions, 1))
	if share >= int64(fetchBytes) {
		return fetchMaxBytes
	}
	return int(min(max(b.limit/4-b.bytes.Load(), share, least), fetchMaxBytes))
}

// hugeBatchBytes is the size above which streams take turns to exceed the budget.
const hugeBatchBytes = DefaultTotalBytes

// reservation is the share of the budget that one decompressed batch takes.
type reservation struct {
	all   *budget
	o     *delivery
	bytes int64
	turn  chan struct{} // held if the batch exceeds the budget
}

// TryReserve is Reserve without waiting.
func (r *reservation) TryReserve(size int) bool {
	n := int64(size)
	if r.all.bytes.Add(n) > r.all.limit {
		select {
		case r.turnFor(size) <- struct{}{}:
			r.noteTurn(size)
		default:
			r.all.bytes.Add(-n)
			return false
		}
	}
	r.count(n)
	return true
}

// Reserve waits until a batch of the size may be opened. Each stream may exceed the budget
// by one batch, because the streams that fill it may be waiting for this one's records.
func (r *reservation) Reserve(size int) error {
	if r.TryReserve(size) {
		return nil
	}
	if size > hugeBatchBytes { // another stream may have that turn
		r.o.setAside(true)
		defer r.o.setAside(false)
	}
	if !r.o.awaitTurn(r.turnFor(size)) {
		return ErrNotOwned
	}
	r.noteTurn(size)
	r.all.bytes.Add(int64(size))
	r.count(int64(size))
	return nil
}

// count notes the bytes that the reservation has added to the budget.
func (r *reservation) count(bytes int64) {
	r.bytes = bytes
	r.o.queue.intake.bytes.Add(bytes)
}

func (r *reservation) noteTurn(size int) {
	r.turn = r.turnFor(size)
	r.o.holdsHuge.Store(r.turn == r.all.huge)
}

func (r *reservation) turnFor(size int) chan struct{} {
	if size > hugeBatchBytes {
		return r.all.huge
	}
	return r.o.overdraft
}

func (r *reservation) release() {
	r.all.bytes.Add(-r.bytes)
	r.o.queue.intake.bytes.Add(-r.bytes)
	r.o.d.fetch.wakeIfLow(r.o.queue.intake)
	if r.turn != nil {
		r.o.holdsHuge.Store(false)
		<-r.turn
	}
}
