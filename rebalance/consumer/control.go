package consumer

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Assigned returns the partitions that the consumer is delivering, sorted.
func (c *Consumer) Assigned() []registry.Partition {
	var list []registry.Partition
	if d := c.driver.Load(); d != nil {
		for _, o := range d.table.all() {
			if o.begun() {
				list = append(list, o.Partition)
			}
		}
	}
	slices.SortFunc(list, registry.ComparePartitions)
	return list
}

// begun reports whether the delivery is between Listener.Assigned and Revoked or Lost.
func (o *delivery) begun() bool { return o.next.Load() != offsets.None && o.Alive() }

func (c *Consumer) begun(p registry.Partition) (*delivery, error) {
	if d := c.driver.Load(); d != nil {
		if o := d.table.get(p); o != nil && o.begun() {
			return o, nil
		}
	}
	return nil, fmt.Errorf("partition %s: %w", safetext.Partition(p.Topic, p.Number), ErrNotOwned)
}

// Pause stops the delivery of the partitions after their current records, until Resume or the
// end of the ownership. Fetched records are kept, unless those of paused partitions use up
// Config.MaxTotalBytes; then they are fetched again. If a partition is not assigned, Pause
// returns [ErrNotOwned], but still pauses the others.
func (c *Consumer) Pause(partitions ...registry.Partition) error { return c.pause(partitions, true) }

// Resume ends a Pause.
func (c *Consumer) Resume(partitions ...registry.Partition) error { return c.pause(partitions, false) }

func (c *Consumer) pause(partitions []registry.Partition, on bool) (err error) {
	for _, p := range partitions {
		o, errOwned := c.begun(p)
		if errOwned != nil {
			err = errOwned
			continue
		}
		o.pause(on)
	}
	return err
}

// Seek moves a partition to another offset, starting with the next delivery. The committed
// offset follows, even backwards, and finishing a record from before the seek no longer
// advances it. An offset beyond the end of the log means that end, unless Config.Reset is
// [Smallest]. For one below the log, Config.Reset applies. Seek returns [ErrNotOwned] if the partition is not assigned.
func (c *Consumer) Seek(p registry.Partition, offset int64) error {
	if offset < 0 {
		return fmt.Errorf("seek %s to %d: offsets begin at 0", safetext.Partition(p.Topic, p.Number), offset)
	}
	o, err := c.begun(p)
	if err != nil {
		return err
	}
	d := c.driver.Load()
	o.mu.Lock()
	defer o.mu.Unlock()
	reached := o.logEnd.Load()
	if !o.unbounded {
		reached = max(reached, o.position)
	}
	if err := d.seekLocked(o, offset); err != nil {
		return err
	}
	o.unbounded = offset > reached && c.cfg.Reset != Smallest
	if o.unbounded {
		d.work.Go(func() { _, _ = d.boundSeek(o.Context(), o) }) // after an error, restart tries again
	}
	return nil
}

// seek moves a delivery that has begun to another offset.
func (d *driver) seek(o *delivery, offset int64) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return d.seekLocked(o, offset)
}

func (d *driver) seekLocked(o *delivery, offset int64) error {
	select {
	case <-o.Revoked():
		return fmt.Errorf("partition %s is being given up: %w", safetext.Partition(o.Partition.Topic, o.Partition.Number), ErrNotOwned)
	default:
	}
	number := d.fetch.add(o, offset)
	if number == 0 {
		return fmt.Errorf("partition %s: %w", safetext.Partition(o.Partition.Topic, o.Partition.Number), ErrNotOwned)
	}
	o.floor = number
	o.moveTo(offset)
	o.noteMove(offset, false)
	return nil
}

// Commit stores, for each partition in list, the offset of the next record to read. It
// returns one result for each partition: nil if the offset is stored, [ErrNotOwned] if the
// partition is not assigned, or another error. Failures are retried up to
// Config.CommitRetries times. ctx bounds the whole call.
//
// Commit does not check which records the application has finished. Unless
// Config.ManualCommit is set, it marks the delivered records before the offset as finished,
// and automatic commits resume when another record is finished.
//
// An operator's reset replaces the commit of a record that the application had at that time, even
// if that commit comes later.
func (c *Consumer) Commit(ctx context.Context, list map[registry.Partition]int64) map[registry.Partition]error {
	answers := make(map[registry.Partition]error, len(list))
	ord := &order{ctx: ctx, done: make(chan struct{})}
	for _, p := range slices.SortedFunc(maps.Keys(list), registry.ComparePartitions) {
		o, err := c.begun(p)
		switch {
		case err != nil:
			answers[p] = err
		case list[p] < 0:
			answers[p] = fmt.Errorf("commit %s at %d: offsets begin at 0", safetext.Partition(p.Topic, p.Number), list[p])
		default:
			ord.list = append(ord.list, orderedOffset{o: o, offset: list[p]})
		}
	}
	if len(ord.list) == 0 {
		return answers
	}
	fail := func(err error) map[registry.Partition]error {
		for i := range ord.list { // by index: the committer may be writing their errors
			answers[ord.list[i].o.Partition] = err
		}
		return answers
	}
	d := c.driver.Load()
	select {
	case d.commits.orders <- ord:
	case <-ctx.Done():
		return fail(fmt.Errorf("commit: %w", ctx.Err()))
	case <-d.ctx.Done():
		return fail(ErrNotOwned)
	}
	select {
	case <-ord.done:
	case <-ctx.Done():
		return fail(fmt.Errorf("commit, outcome unknown: %w", ctx.Err()))
	}
	for _, l := range ord.list {
		answers[l.o.Partition] = l.err
	}
	return answers
}
