package consumer

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// endPoll is how often WaitEnd looks at most, which keeps it off the path of each record.
const endPoll = 20 * time.Millisecond

// WaitEnd waits until the consumer owns its whole share of the partitions and has consumed
// each one to the end of its log. It asks for each end once, so it also returns while
// producers keep writing. The share may be empty. The consumer keeps running.
// A batch that is not full counts as consumed only after Batching.Wait has delivered it.
//
// If partitions have stopped at unreadable batches, WaitEnd waits for the others and returns
// a [*BatchError] for each. It likewise returns an error if partitions of its share are paused,
// or if it is drained and no other member reads its topics. It returns [context.Canceled] if Run ends first.
func (c *Consumer) WaitEnd(ctx context.Context) error {
	ends := map[logVersion]int64{}
	for partitions := 0; pause.Sleep(ctx, max(endPoll, paceFor(partitions))); {
		d := c.driver.Load()
		if d == nil {
			continue
		}
		if err := d.ctx.Err(); err != nil {
			return err
		}
		if done, err := d.atEnd(ctx, ends); done {
			return err
		}
		partitions = d.table.size()
	}
	return ctx.Err()
}

// logVersion identifies a log between two losses of records. After a loss, the log may never
// reach its former end.
type logVersion struct {
	o      *delivery
	losses int64
}

// atEnd makes one check for WaitEnd. It adds to ends what it learns from the brokers.
func (d *driver) atEnd(ctx context.Context, ends map[logVersion]int64) (done bool, err error) {
	list := d.table.all()
	share := d.share.Load()
	if done = d.ownsShare(share, list); done {
		err = share.unread()
	}
	var unknown []*delivery
	var versions []logVersion
	for _, o := range list {
		if !o.begun() || !o.waiting() {
			done = false
			continue
		}
		version := logVersion{o, o.losses.Load()}
		end, known := ends[version]
		if bad := o.unreadable.Load(); bad != nil {
			err = errors.Join(err, bad)
		} else if !known {
			unknown, versions, done = append(unknown, o), append(versions, version), false
		} else if !o.reached(end) {
			done = false
		}
	}
	for i, end := range d.listOffsets(ctx, d.c.cfg.Isolation, unknown, slices.Repeat([]int64{timestampLatest}, len(unknown))) {
		if end.err == nil {
			ends[versions[i]] = end.offset
			unknown[i].awaited.Store(end.offset)
		}
	}
	return done, err
}

// ownsShare reports whether list has a delivery for each partition that is due and read.
func (d *driver) ownsShare(s *share, list []*delivery) bool {
	return s != nil && len(list)+int(d.ignored.Load()) == s.due
}

// A Position says how far the consumer has read a partition.
type Position struct {
	Partition registry.Partition
	Next      int64 // all records before it are finished; -1 until the start is known
	End       int64 // the end that [Consumer.WaitEnd] waits for; -1 until it is known
	AtEnd     bool  // all records before End are finished
}

// Positions returns the position in each partition that the consumer owns and reads, sorted.
// whole reports whether it owns its whole share.
func (c *Consumer) Positions() (list []Position, whole bool) {
	d := c.driver.Load()
	if d == nil {
		return nil, false
	}
	deliveries := d.table.all()
	list = slices.Grow(list, len(deliveries))
	for _, o := range deliveries {
		end := o.awaited.Load()
		list = append(list, Position{o.Partition, o.next.Load(), end, end != offsets.None && o.reached(end)})
	}
	slices.SortFunc(list, func(a, b Position) int { return registry.ComparePartitions(a.Partition, b.Partition) })
	return list, d.ownsShare(d.share.Load(), deliveries)
}
