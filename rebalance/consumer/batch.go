package consumer

import (
	"errors"
	"fmt"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/rebalance/internal/rawfetch"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// BatchError describes a batch that is damaged or exceeds [Config.MaxBatchBytes]. Its
// partition stays owned and delivers nothing more. [Consumer.Seek] to Next skips the batch.
type BatchError struct {
	Partition   registry.Partition
	First, Next int64 // the first offset of the batch, and the offset after it
	Err         error
}

func (e *BatchError) Error() string {
	return fmt.Sprintf("cannot read the batch at offsets %d to %d of %s: %v", e.First, e.Next-1, safetext.Partition(e.Partition.Topic, e.Partition.Number), e.Err)
}

func (e *BatchError) Unwrap() error { return e.Err }

const (
	// refetchPause is how often an unreadable batch is fetched and reported again. Retention
	// may have deleted it, or the network may have damaged it.
	refetchPause = time.Minute
	// idleBatchTime is how long a paused partition keeps its batch open.
	idleBatchTime = time.Second
)

// deliverFetched delivers the batches of one fetch. It returns false if the worker must end.
func (d *driver) deliverFetched(o *delivery, q queued) bool {
	if q.corrupt && !o.superseded(q.number) {
		o.mu.Lock()
		at := o.passed
		o.mu.Unlock()
		return d.stopAt(o, q.number, &BatchError{Partition: o.Partition, First: at, Next: at + 1,
			Err: errors.New("the broker's log is damaged here, and possibly at the following offsets")})
	}
	fetched := newPin(int64(len(q.batches)))
	for b, rest := rawfetch.Cut(q.batches); b != nil && !o.superseded(q.number); b, rest = rawfetch.Cut(rest) {
		v, err := wait, b.Verify()
		for err == nil && v == wait {
			if o.awaitRoom(d.c.cfg.MaxBufferedBytes, q.number, nil) == stop {
				return false
			}
			v, err = d.deliverBatch(o, b, rest, q.number, fetched)
		}
		switch {
		case v == stop:
			return false
		case err != nil:
			return d.stopAt(o, q.number, &BatchError{Partition: o.Partition, First: b.First(), Next: b.Next(), Err: err})
		}
		o.passBatch(q.number, b.Next())
	}
	return true
}

// deliverBatch opens a batch and delivers its remaining records. It returns wait if it has
// closed the batch during a long pause, to free the memory for other partitions. rest has the batches after b,
// and fetched is the pin of them all.
func (d *driver) deliverBatch(o *delivery, b rawfetch.Batch, rest []byte, fetch uint64, fetched *pin) (verdict, error) {
	position, wanted := o.beginBatch(fetch, b)
	if !wanted {
		return skip, nil
	}
	memory := reservation{o: o}
	defer memory.release()
	cursor, err := d.opener.Open(o.Context(), b, &memory)
	switch {
	case err != nil && !o.waiting():
		return stop, nil
	case errors.Is(err, rawfetch.ErrTooLarge):
		return skip, fmt.Errorf("%w of %d bytes (setting max.decompressed.batch.bytes)", err, d.c.cfg.MaxBatchBytes)
	case err != nil:
		return skip, err
	}
	records := &opened{Cursor: cursor, fetch: fetch}
	for records.Valid && records.Offset < position { // these must not use up the partition's runs
		records.Advance()
	}
	records.pin = pinOfBatch(fetched, memory.bytes, records.Left())
	for records.Valid {
		// The worker waits without the handler, so that the stream's other partitions continue.
		if o.room(d.c.cfg.MaxBufferedBytes) != nil {
			if v := o.awaitRoom(d.c.cfg.MaxBufferedBytes, fetch, time.After(idleBatchTime)); v != handOver {
				memory.early = v == wait
				return v, nil
			}
		}
		if !o.outlet.deliverRun(records) {
			return stop, nil
		}
		if records.cut {
			return o.cutTurn(records, rest), nil
		}
	}
	if !o.outlet.closeBatch(max(memory.bytes, int64(len(b)))) {
		return stop, nil
	}
	return handOver, nil
}

// awaitRoom returns handOver when a record may be delivered, wait at the timeout, skip when the
// fetch is no longer wanted, and stop when the partition is revoked or lost.
func (o *delivery) awaitRoom(limit int, fetch uint64, timeout <-chan time.Time) verdict {
	if o.room(limit) == nil {
		return handOver
	}
	o.setBlocked(true)
	defer o.setBlocked(false)
	if o.d.c.cfg.Flush != nil && o.holdsMore(limit) {
		o.callFlush()
	}
	for room := o.room(limit); room != nil; room = o.room(limit) {
		if o.dropIfPaused(fetch) {
			return skip
		}
		select {
		case <-room:
		case <-time.After(membership.WarnAfter):
			o.warnIfFull(limit)
		case <-timeout:
			return wait
		case <-o.Revoked():
			return stop
		case <-o.Context().Done():
			return stop
		}
	}
	return handOver
}

func (o *delivery) warnIfFull(limit int) {
	if !o.holdsMore(limit) || time.Since(o.warnedFull) < o.d.c.cfg.ComplaintPause {
		return
	}
	o.warnedFull = time.Now()
	offset, _ := o.unfinished()
	o.d.warnings.Waiting("held records exceed MaxBufferedBytes; the partition waits until some are finished",
		"topic", o.Partition.Topic, "partition", o.Partition.Name(), "offset", offset, "limit", limit)
}

// stopAt reports an unreadable batch and waits for a seek or the next attempt. It returns
// false if the worker must end.
func (d *driver) stopAt(o *delivery, fetch uint64, bad *BatchError) bool {
	if !o.outlet.flush() {
		return false
	}
	if o.superseded(fetch) { // a listener that seeks to bad.Next would skip records
		return true
	}
	if f := d.c.cfg.Listener.Unreadable; f != nil {
		// After a panic, the next fetch of the batch calls the listener again.
		_ = o.callApplication(calleeUnreadable, bad.First, func() error {
			f(bad)
			return nil
		})
	}
	parked, ok := o.abandonFetch(fetch)
	if !ok {
		return true
	}
	d.log.Error("partition stopped at an unreadable batch", "topic", o.Partition.Topic, "partition", o.Partition.Name(), "error", bad,
		"to_skip", fmt.Sprintf("muster offsets reset %s --topic %s --to-offset %d --execute",
			safetext.ShellWord(d.c.cfg.Group), safetext.Partition(o.Partition.Topic, o.Partition.Number), bad.Next))
	o.unreadable.Store(bad)
	defer o.unreadable.Store(nil)
	retry := time.After(refetchPause)
	for {
		changed := o.wait(func() bool { return parked >= o.floor })
		if changed == nil {
			return true
		}
		select {
		case <-changed:
		case <-retry:
			o.mu.Lock()
			o.fetchOn()
			o.mu.Unlock()
		case <-o.Revoked():
			return false
		case <-o.Context().Done():
			return false
		}
	}
}

// abandonFetch stops a fetch that cannot be delivered, and frees its memory for the other partitions. It returns the new
// floor, or false if the fetch is already superseded.
func (o *delivery) abandonFetch(fetch uint64) (parked uint64, ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if fetch < o.floor {
		return 0, false
	}
	o.floor = max(o.floor, o.d.fetch.park(o))
	o.queue.dropBefore(o.floor)
	return o.floor, true
}
