package consumer

import (
	"context"
	"errors"
	"time"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// startUncommitted starts partitions that have no offset in the store in use. The reset
// policy applies only if the other store has none either.
func (d *driver) startUncommitted(list []*delivery, reads *startReads) (again []*delivery) {
	if len(list) == 0 {
		return nil
	}
	found, err := reads.fallback()
	if err != nil {
		d.warnOfFallback(err)
		return list
	}
	var fresh, old []*delivery
	var positions []offsets.Fetched
	for _, o := range list {
		switch f := found[o]; {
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
	return append(again, d.startFresh(fresh, reads)...)
}

func (d *driver) warnOfFallback(err error) {
	if d.sessionContext().Err() == nil {
		d.log.Warn("no offset is committed and the group's other store cannot be read, trying again", "error", err)
	}
}

// compareLimit bounds the comparison of the stores, and so the time for which it can delay the consumer's end.
const compareLimit = time.Second

// compareStores calls warnOfStaleStore for the first offsets that the consumer reads. Later partitions come from
// members that have just committed. The start does not wait, because it must not depend on the other store.
// Only a member with a topic's first partition compares, so that a large group's start does not flood its coordinator.
func (d *driver) compareStores(found fetchedOffsets) {
	own := d.storage.inUse()
	if len(found) == 0 || own == offsets.InBoth {
		return
	}
	d.storage.compareOnce.Do(func() {
		var partitions []registry.Partition
		var inOwn []int64
		hasFirst := false
		for o, f := range found {
			hasFirst = hasFirst || o.Partition.Number == 0
			if f.Err == nil && f.Offset != offsets.None {
				partitions, inOwn = append(partitions, o.Partition), append(inOwn, f.Offset)
			}
		}
		if hasFirst && len(partitions) > 0 {
			d.work.Go(func() { d.warnOfStaleStore(own, partitions, inOwn) })
		}
	})
}

// warnOfStaleStore warns of the partitions that start at an offset in own, although the group's effective
// offset is in the other store.
func (d *driver) warnOfStaleStore(own offsets.Storage, partitions []registry.Partition, inOwn []int64) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(d.ctx), compareLimit) // a short job gets its warning too
	defer cancel()
	newer, err := d.storage.topic.FetchNewer(ctx, own, partitions, inOwn)
	if err != nil {
		d.log.Info("offsets are not compared with the group's other store", "error", err)
	}
	for i, effective := range newer {
		if effective == offsets.None {
			continue
		}
		inRegistry, inTopic := inOwn[i], effective
		if own == offsets.InTopic {
			inRegistry, inTopic = effective, inOwn[i]
		}
		d.warnings.Happened("starting at the offset of a stale store; to change a group's store, use muster offsets migrate or dual.commit.enabled=true",
			"topic", partitions[i].Topic, "partition", partitions[i].Name(), "store", own, "in_registry", inRegistry, "in_topic", inTopic)
	}
}
