package consumer

import (
	"errors"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets"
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
