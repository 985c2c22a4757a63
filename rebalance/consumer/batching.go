package consumer

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/rebalance/internal/registration"
	"github.com/muster-io/muster/rebalance/membership"
)

// Batching says when [NewBatch] delivers a batch: as soon as it reaches one of these limits.
type Batching struct {
	// Records is the most records in a batch. Zero means 1,000.
	Records int
	// Bytes bounds the keys, values and headers of a batch; a larger record comes alone. Zero
	// means 4 MiB.
	Bytes int
	// Wait is how long the first record of a batch waits for more. Zero means 1 s.
	Wait time.Duration
	// Gate serves muster consume --exec, and may change in any release. Other programs leave it nil.
	Gate Gate
}

// A Gate is not for users. It stands between a consumer's batches and the handler of muster consume --exec. That
// handler's work can outlive the process, so a consumer with a Gate is watched only together with its descendants.
//
// A partition that waits for a free stream does not count as blocked, so only the log says "the handler is slow".
type Gate interface {
	// Admit waits until the handler may take a batch, and returns how many of its records. The
	// consumer calls done after the handler. Admit returns 0 and nil if the ownership starts no more batches.
	Admit(o *membership.Ownership, records int) (admitted int, done func())
	// Isolates reports whether a record with that value must be a batch of its own.
	Isolates(value []byte) bool
	// StopLimit returns how long a stop may take before the consumer reports its partitions as lost.
	StopLimit() time.Duration
}

// NewBatch is like [New], but passes the records to h in batches. A batch has at least one record,
// and all are of one partition, in order. h may keep them. It is called for one batch of a
// partition at a time, and for all partitions concurrently, whatever the number of streams.
//
// A batch is also delivered before its partition is released or the consumer stops, with a context
// that is still alive. If the batches that are not full yet exceed Config.MaxTotalBytes, those
// with more than their share are delivered early. The fetch buffers come on top of that.
//
// If h returns nil, the whole batch is consumed, and its offset is committed within
// Config.CommitInterval and before a release, unless Config.ManualCommit is set. If h holds records,
// that waits for each done.
// An error counts as that of a [Handler], and none of the batch is consumed. Messages and muster status then
// name the whole batch. To find the record at fault, set Batching.Records to 1.
func NewBatch(cfg Config, b Batching, h func(ctx context.Context, batch []*Record) error) (*Consumer, error) {
	if h == nil {
		return nil, errors.New("a consumer of batches needs a handler")
	}
	if b.Records < 0 || b.Bytes < 0 || b.Wait < 0 {
		return nil, fmt.Errorf("batches of %d records, %d bytes, wait of %s: want 0 or more", b.Records, b.Bytes, b.Wait)
	}
	setDefault(&b.Records, 1000)
	setDefault(&b.Bytes, 4<<20)
	setDefault(&b.Wait, time.Second)
	if b.Gate != nil {
		cfg.tree, cfg.stopLimit = deathwatch.FindTree(), b.Gate.StopLimit()
	}
	c, err := New(cfg, nil)
	if err != nil {
		return nil, err
	}
	c.streams = nil
	c.batcher = &batcher{Batching: b, handler: h}
	return c, nil
}

var _ registration.BatchingWork = (*driver)(nil)

func (d *driver) BatchLimits() (records int, wait time.Duration) {
	if d.c.batcher == nil {
		return 0, 0
	}
	return d.c.batcher.Records, d.c.batcher.Wait
}

// batcher is what the gatherers of a consumer share.
type batcher struct {
	Batching
	handler func(context.Context, []*Record) error

	batches atomic.Int64 // that are being gathered or handled
	memory  atomic.Int64 // that they keep from the garbage collector
}

// gatherer is the outlet of NewBatch.
type gatherer struct {
	*batcher
	o *delivery

	batch   *batchTicket // nil while list is empty
	list    []*Record
	size    int         // of list, as Batching.Bytes counts it
	timer   *time.Timer // fires after Batching.Wait
	counted int         // how many records of list are in charged
	charged int64       // the batch's part of batcher.memory
	lastLen int         // of the previous batch
}

// batchTicket is the origin of a batch's records. It is issued with the first one, so that no
// commit passes the records that wait.
type batchTicket struct {
	ticket
	awaited atomic.Int64 // results to come, from the handler and for held records
	pins    pinSum
}

func (b *batchTicket) hold() func(error) {
	b.awaited.Add(1)
	b.pins.addHolds(1, &b.o.d.turns.pinned)
	return func(err error) {
		b.pins.addHolds(-1, &b.o.d.turns.pinned)
		b.takeResult(err)
	}
}

// takeResult returns false if the worker must end.
func (b *batchTicket) takeResult(err error) bool {
	if err == nil && b.awaited.Add(-1) > 0 {
		return true
	}
	return b.o.d.finished(&b.ticket, err)
}

func (g *gatherer) deliverRun(records *opened) bool {
	if !g.o.waiting() {
		return false
	}
	if g.gather(records) {
		return g.flush()
	}
	return true
}

// gather adds records to the batch, and reports whether it can take no more.
func (g *gatherer) gather(from *opened) (full bool) {
	o := g.o
	o.mu.Lock()
	defer o.mu.Unlock()
	if g.batch != nil && !g.batch.listed {
		return true // there was a seek or a failure, so flush drops the batch
	}
	pin, had := from.beginRun(&o.d.turns.pinned), len(g.list)
	for ; from.Valid && !full; from.Advance() {
		if from.fetch < o.floor || from.Offset < o.position {
			continue
		}
		size := from.Size()
		if g.batch == nil {
			g.startBatch(from.Offset)
		} else if size > g.Bytes-g.size {
			return true
		}
		if len(g.list) == had {
			g.batch.pins.add(pin)
		}
		g.list = append(g.list, from.newRecord(o.Partition, g.batch))
		g.size += size
		o.position = from.Offset + 1
		// One fetched batch can have millions of empty records.
		full = len(g.list) >= g.Records || g.size >= g.Bytes || len(g.list)*recordOverhead >= o.d.c.cfg.MaxTotalBytes
		full = full || o.completesRetry(g.batch.offset)
	}
	return full
}

// startBatch begins a batch at offset; o.mu must be held.
func (g *gatherer) startBatch(offset int64) {
	g.batch = new(batchTicket)
	g.batch.awaited.Store(1)
	g.batch.last = math.MaxInt64 // Consumer.Commit finishes only delivered records
	g.o.issue(&g.batch.ticket, offset)
	g.list = make([]*Record, 0, min(g.lastLen, maxGuess))
	g.timer = time.NewTimer(g.Wait)
	g.batches.Add(1)
}

// maxGuess is the most records for which a batch has room from its start.
const maxGuess = 4096

func (g *gatherer) closeBatch(bytes int64) bool {
	if added := len(g.list) - g.counted; added > 0 {
		bytes += int64(added) * recordOverhead
		g.counted = len(g.list)
		g.charged += bytes
		total, limit := g.memory.Add(bytes), int64(g.o.d.c.cfg.MaxTotalBytes)
		// Flush only a batch that uses its equal part of the limit. Otherwise the open batches of idle
		// partitions would make a busy partition flush after each record.
		if total > limit && g.charged >= limit/g.batches.Load() {
			return g.flush()
		}
	}
	select {
	case <-g.due():
		return g.flush()
	default:
		return true
	}
}

func (g *gatherer) due() <-chan time.Time {
	if g.batch == nil {
		return nil
	}
	return g.timer.C
}

func (g *gatherer) flush() bool {
	b, o := g.batch, g.o
	if b == nil {
		return true
	}
	defer g.forgetBatch()
	// While the handlers are blocked, their batches take the place of fetched ones.
	o.setGathered(g.charged)
	defer o.setGathered(0)
	done := g.passGate()
	if done == nil {
		b.end(false)
		return false
	}
	defer done()
	if !b.stands() {
		b.putBack(true) // a pause may be long, and other partitions may need the memory
		return true
	}
	o.mu.Lock()
	b.last = g.list[len(g.list)-1].Offset
	b.records = int32(len(g.list))
	b.bytes = g.size + len(g.list)*recordOverhead
	o.bytes += b.bytes
	o.mu.Unlock()
	if !o.Alive() {
		b.end(false)
		return false
	}
	return b.takeResult(o.callApplication(calleeHandler, b.offset, func() error { return g.handler(o.Context(), g.list) }))
}

func (g *gatherer) forgetBatch() {
	g.timer.Stop()
	g.memory.Add(-g.charged)
	g.batches.Add(-1)
	*g = gatherer{batcher: g.batcher, o: g.o, lastLen: len(g.list)}
}
