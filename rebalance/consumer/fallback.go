package consumer

import (
	"context"
	"errors"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// startUncommitted starts partitions that have no offset in the store own. The reset
// policy applies only if the other store has none either.
func (d *driver) startUncommitted(list []*delivery, own offsets.Storage) (again []*delivery) {
	found, err := d.fetchFallback(list, own)
	if err != nil {
		d.warnOfFallback(err)
		return list
	}
	var fresh, old []*delivery
	var positions []offsets.Fetched
	for i, o := range list {
		switch f := found[i]; {
		case errors.Is(f.Err, client.ErrPending):
			d.notePending(o, f.Err)
			again = append(again, o)
		case f.Err != nil:
			d.warnOfFallback(f.Err)
			again = append(again, o)
		case f.Offset == offsets.None:
			fresh = append(fresh, o)
		default:
			d.log.Info("offset found in the other store", "topic", o.Partition.Topic, "partition", o.Partition.Name(), "offset", f.Offset)
			old, positions = append(old, o), append(positions, f)
		}
	}
	again = append(again, d.startOld(old, positions, true)...)
	return append(again, d.startFresh(fresh)...)
}

func (d *driver) fetchFallback(list []*delivery, own offsets.Storage) ([]offsets.Fetched, error) {
	partitions := make([]registry.Partition, len(list))
	for i, o := range list {
		partitions[i] = o.Partition
	}
	ctx, cancel := context.WithTimeout(d.ctx, d.c.cfg.ChannelTimeout+callLimit)
	defer cancel()
	return d.storage.topic.FetchFallback(ctx, own, partitions)
}

func (d *driver) warnOfFallback(err error) {
	if d.ctx.Err() == nil {
		d.log.Warn("no offset is committed and the group's other store cannot be read, trying again", "error", err)
	}
}
