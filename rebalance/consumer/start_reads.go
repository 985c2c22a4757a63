package consumer

import (
	"context"
	"sync"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// startReads is what one attempt to start deliveries reads from the stores. Each read is made when
// it is first needed, and only once, so the deliveries of several brokers can share an attempt.
type startReads struct {
	// committed returns the offsets in the store in use. It leaves out the deliveries that must not start now.
	committed func() (fetchedOffsets, error)
	// fallback returns the offsets in the other store, for the deliveries that have none in committed.
	fallback func() (fetchedOffsets, error)
	// since returns the result of driver.groupSince.
	since func() (int64, error)
}

type fetchedOffsets map[*delivery]offsets.Fetched

func (d *driver) newStartReads(list []*delivery) *startReads {
	own := sync.OnceValue(d.storage.inUse)
	r := &startReads{}
	r.committed = sync.OnceValues(func() (fetchedOffsets, error) { return d.fetchCommitted(list, own()) })
	r.fallback = sync.OnceValues(func() (fetchedOffsets, error) {
		committed, err := r.committed()
		if err != nil {
			return nil, err
		}
		var fresh []*delivery
		for _, o := range list {
			if f, read := committed[o]; read && f.Err == nil && f.Offset == offsets.None {
				fresh = append(fresh, o)
			}
		}
		return d.fetchFallback(fresh, own())
	})
	r.since = sync.OnceValues(func() (int64, error) {
		ctx, cancel := context.WithTimeout(d.sessionContext(), callLimit)
		defer cancel()
		return d.groupSince(ctx)
	})
	return r
}

func (d *driver) fetchCommitted(list []*delivery, own offsets.Storage) (fetchedOffsets, error) {
	var claims []offsets.Claim
	var waiting []*delivery
	for _, o := range list {
		if !o.overtakes() && o.waiting() {
			waiting = append(waiting, o)
			claims = append(claims, offsets.Claim{Partition: o.Partition, Token: o.Token})
		}
	}
	if len(waiting) == 0 {
		return nil, nil
	}
	session := d.sessionContext()
	ctx, cancel := context.WithTimeout(session, d.storage.limit())
	defer cancel()
	found, err := d.storage.inOne[own].Fetch(ctx, claims)
	if err == nil {
		err = d.readNotes(ctx, waiting)
	}
	if err != nil {
		if session.Err() == nil {
			d.log.Warn("cannot fetch offsets, trying again", "error", err)
		}
		return nil, err
	}
	return pairOffsets(waiting, found), nil
}

func (d *driver) fetchFallback(list []*delivery, own offsets.Storage) (fetchedOffsets, error) {
	partitions := make([]registry.Partition, len(list))
	for i, o := range list {
		partitions[i] = o.Partition
	}
	ctx, cancel := context.WithTimeout(d.sessionContext(), d.storage.remoteLimit())
	defer cancel()
	found, err := d.storage.topic.FetchFallback(ctx, own, partitions)
	if err != nil {
		return nil, err
	}
	return pairOffsets(list, found), nil
}

func pairOffsets(list []*delivery, found []offsets.Fetched) fetchedOffsets {
	paired := make(fetchedOffsets, len(list))
	for i, o := range list {
		paired[o] = found[i]
	}
	return paired
}
