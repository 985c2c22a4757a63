package consumer

import (
	"cmp"
	"context"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

// This file finds where a running delivery goes on when its position is outside the log.

// markPatience is how long a delivery that is beyond its log waits for a mark, before it goes back to the log's
// start. A daemon serves a shorter log while it looks for the groups to mark.
const markPatience = time.Second

func (o *delivery) askOffset(ctx context.Context, level Isolation, timestamp int64) logOffset {
	return o.d.listOffsets(ctx, level, []*delivery{o}, []int64{timestamp})[0]
}

// restart applies the reset policy after the broker has said that the offset is not in its
// log.
func (d *driver) restart(was source) {
	backoff := pause.Backoff{Min: minRetryPause, Max: maxRetryPause, Jitter: true}
	for was.o.waiting() {
		err := d.restartOnce(was)
		if err == nil {
			return
		}
		d.warnings.Waiting("offset out of range, and the broker does not report the log's bounds; trying again", "error", err)
		if !backoff.Wait(d.ctx) {
			return
		}
	}
}

func (d *driver) restartOnce(was source) error {
	o, ctx, reset := was.o, was.o.Context(), cmp.Or(d.c.cfg.Reset, Smallest)
	if moved, err := d.boundSeek(ctx, o); moved || err != nil {
		return err
	}
	to := o.askOffset(ctx, d.c.cfg.Isolation, timestampOf(reset))
	if to.err != nil {
		return to.err
	}
	if isBeyond := reset == Smallest && o.next.Load() > to.offset; isBeyond && !pause.Sleep(ctx, markPatience) {
		return nil
	}
	if o.superseded(was.number) {
		return nil
	}
	if d.c.cfg.ManualCommit {
		first, last := o.askOffset(ctx, ReadUncommitted, timestampEarliest), o.askOffset(ctx, ReadUncommitted, timestampLatest)
		if err := cmp.Or(first.err, last.err); err != nil {
			return err
		}
		if !d.replaceCommit(o, &extent{first.offset, last.offset}, to.offset) {
			return nil
		}
	}
	d.warnings.Happened("offset out of range, resetting it", "topic", o.Partition.Topic, "partition", o.Partition.Name(),
		"was", o.next.Load(), "reset", reset, "offset", to.offset)
	d.fetch.again(was, to.offset)
	return nil
}

// boundSeek moves a delivery to the end of its log, if the application has sought an offset beyond it. That offset
// must not stay committed, because the next owner would take it for a loss and read the whole log.
func (d *driver) boundSeek(ctx context.Context, o *delivery) (moved bool, _ error) {
	o.mu.Lock()
	unbounded, seeks, sought := o.unbounded, o.seeks, o.position
	o.mu.Unlock()
	if !unbounded {
		return false, nil
	}
	last := o.askOffset(ctx, ReadUncommitted, timestampLatest)
	end := last
	if last.err == nil && sought > last.offset && d.c.cfg.Isolation == ReadCommitted {
		end = o.askOffset(ctx, ReadCommitted, timestampLatest)
	}
	if end.err != nil {
		return false, end.err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.seeks != seeks {
		return true, nil
	}
	if sought <= last.offset {
		o.unbounded = false
		return false, nil
	}
	d.warnings.Happened("offset out of range, resetting it", "topic", o.Partition.Topic, "partition", o.Partition.Name(),
		"was", sought, "reset", Largest, "offset", end.offset)
	o.floor = max(o.floor, d.fetch.add(o, end.offset))
	o.moveTo(end.offset)
	return true, nil
}
