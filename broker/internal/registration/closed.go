package registration

import (
	"context"
	"errors"
	"slices"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/catalog"
	"github.com/muster-io/muster/registry"
)

// maxClosed is how many closed logs fit into one write, even if each is of another topic.
const maxClosed = 20_000

type closedLog struct {
	topic  uuid.UUID
	number int32
}

// SetClosed says whether the log of a partition cannot be opened.
func (r *Registration) SetClosed(topic uuid.UUID, number int32, closed bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if closed {
		r.closed[closedLog{topic, number}] = true
	} else {
		delete(r.closed, closedLog{topic, number})
	}
	r.closedChanged = true
	r.wake()
}

// writeClosed updates the daemon's catalog.ClosedLogs, if they have changed.
func (r *Registration) writeClosed(ctx context.Context, s *registry.Session) error {
	if !s.Alive() {
		return nil // the next session writes them
	}
	record, changed := r.takeClosed()
	if !changed {
		return nil
	}
	err := r.putClosed(ctx, s, record)
	if err != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.closedChanged = true
	}
	return err
}

func (r *Registration) takeClosed() (record catalog.ClosedLogs, changed bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.closedChanged {
		return record, false
	}
	r.closedChanged = false
	record = catalog.ClosedLogs{Version: 1, Partitions: map[uuid.UUID][]int32{}}
	listed := 0
	for l := range r.closed {
		if listed == maxClosed {
			break
		}
		listed++
		record.Partitions[l.topic] = append(record.Partitions[l.topic], l.number)
	}
	for _, numbers := range record.Partitions {
		slices.Sort(numbers)
	}
	return record, true
}

// putClosed compares the key's revision, and writes an empty record instead of deleting the key. Otherwise a
// write that has timed out could apply later, and leave an open log without a leader.
func (r *Registration) putClosed(ctx context.Context, s *registry.Session, record catalog.ClosedLogs) error {
	ctx, cancel := context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	value, err := registry.Encode(record)
	if err != nil {
		return err
	}
	key := catalog.ClosedLogsKey(r.opts.Root, r.opts.BrokerID)
	kv, _, err := registry.GetKey(ctx, r.opts.Store, key)
	if err != nil {
		return err
	}
	var revision int64
	if kv != nil {
		revision = kv.ModRevision
	}
	res, err := r.opts.Store.Txn(ctx, registry.Txn{
		If:   []registry.Cond{registry.ModifiedAt(key, revision)},
		Then: []registry.Op{registry.Put(key, value, s.Lease())},
	})
	if err == nil && !res.Succeeded {
		return errors.New("the key has changed meanwhile")
	}
	return err
}
