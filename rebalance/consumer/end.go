package consumer

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/pause"
)

// endPoll is how often WaitEnd looks, which keeps it off the path of each record.
const endPoll = 20 * time.Millisecond

// WaitEnd waits until the consumer owns its whole share of the partitions and has consumed
// each one to the end of its log. It asks for each end once, so it also returns while
// producers keep writing. The share may be empty. The consumer keeps running.
//
// If partitions have stopped at unreadable batches, WaitEnd waits for the others and returns
// a [*BatchError] for each. It returns [context.Canceled] if Run ends first.
func (c *Consumer) WaitEnd(ctx context.Context) error {
	ends := map[logVersion]int64{}
	for pause.Sleep(ctx, endPoll) {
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
	share, list := d.share.Load(), d.table.all()
	if share == nil || len(list)+int(d.logless.Load()) != *share ||
		slices.ContainsFunc(list, func(o *delivery) bool { return !o.begun() || !o.waiting() }) {
		return false, nil
	}
	var unknown []*delivery
	var versions []logVersion
	done = true
	for _, o := range list {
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
	for i, end := range d.listOffsets(ctx, unknown, slices.Repeat([]int64{timestampLatest}, len(unknown))) {
		if end.err == nil {
			ends[versions[i]] = end.offset
		}
	}
	return done, err
}
