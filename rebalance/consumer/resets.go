package consumer

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// resets tracks the group's requests to move partitions to other offsets. A partition's owner
// stops the delivery, seeks, commits the offset to every store in use and deletes the
// request, and only then resumes. Otherwise a successor could find the request too, and
// deliver the same records again.
type resets struct {
	d       *driver
	changed chan struct{} // holds a token when the committer should look

	mu       sync.Mutex
	list     map[registry.Partition]reset
	revision int64                        // at which list was read
	obeyed   map[registry.Partition]int64 // the revisions of completed requests
	bad      map[string]int64             // the revisions of bad keys that have been logged
}

type reset struct {
	key      string
	offset   int64
	revision int64
}

func newResets(d *driver) *resets {
	return &resets{d: d, changed: make(chan struct{}, 1), list: map[registry.Partition]reset{},
		obeyed: map[registry.Partition]int64{}, bad: map[string]int64{}}
}

// learn replaces the requests by kvs, which were read at the given revision.
func (r *resets) learn(kvs []registry.KV, revision int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if revision < r.revision {
		return
	}
	r.revision = revision
	clear(r.list)
	for _, kv := range kvs {
		p, err := r.d.c.group.ParsePartition(kv.Key)
		rec, errRecord := registry.ParseReset(kv)
		if err := errors.Join(err, errRecord); err != nil {
			if r.bad[kv.Key] != kv.ModRevision && len(r.bad) < maxReported {
				r.bad[kv.Key] = kv.ModRevision
				r.d.log.Warn("request skipped", "error", err)
			}
			continue
		}
		if kv.ModRevision > r.obeyed[p] {
			r.list[p] = reset{key: kv.Key, offset: rec.Offset, revision: kv.ModRevision}
		}
	}
	for _, o := range r.d.table.all() {
		_, there := r.list[o.Partition]
		o.hold(there)
	}
	if len(r.list) > 0 {
		pause.Signal(r.changed)
	}
}

// forgetRevisions makes learn accept requests of any revision.
func (r *resets) forgetRevisions() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.revision = 0
	clear(r.obeyed)
}

// of returns the request for a partition.
func (r *resets) of(p registry.Partition) (reset, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	req, there := r.list[p]
	return req, there
}

// begun wakes the committer if there is a request for the new delivery.
func (r *resets) begun(o *delivery) {
	if _, there := r.of(o.Partition); there {
		pause.Signal(r.changed)
	}
}

// done marks a request as completed, and resumes the partition unless a newer request exists.
func (r *resets) done(o *delivery, req reset) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.obeyed[o.Partition] = max(r.obeyed[o.Partition], req.revision)
	if r.list[o.Partition] == req {
		delete(r.list, o.Partition)
		o.hold(false)
	}
}

// finish deletes a request. It fails if the group's migration record has changed, because the
// group may then use a store that lacks the new offset.
func (c *committer) finish(req reset, record *registry.Cond) error {
	ctx, cancel := context.WithTimeout(c.d.sessionContext(), callLimit)
	defer cancel()
	t := registry.Txn{If: []registry.Cond{registry.ModifiedAt(req.key, req.revision)}, Then: []registry.Op{registry.Delete(req.key)},
		Else: []registry.Op{registry.Get(req.key)}}
	if record != nil {
		t.If = append(t.If, *record)
	}
	res, err := c.d.store.Txn(ctx, t)
	if err != nil {
		return fmt.Errorf("delete the request: %w", err)
	}
	if kvs := res.Items[0].KVs; !res.Succeeded && len(kvs) > 0 && kvs[0].ModRevision == req.revision {
		return errors.Join(errRecordChanged, c.d.storage.read(ctx))
	}
	return nil
}

// obey carries out the requests for the owned partitions. It returns false if one must be
// tried again.
func (c *committer) obey() bool {
	all := true
	for _, o := range c.d.table.all() {
		req, there := c.d.resets.of(o.Partition)
		if !there || !o.begun() {
			continue
		}
		err := c.obeyOne(o, req)
		if err == nil {
			continue
		}
		all = all && !o.begun() // a partition that is being released leaves the request to its next owner
		if c.d.ctx.Err() == nil && o.begun() {
			c.d.warnings.Waiting("cannot reset an offset, trying again", "topic", o.Partition.Topic, "partition", o.Partition.Name(), "offset", req.offset, "error", err)
		}
	}
	return all
}

func (c *committer) obeyOne(o *delivery, req reset) error {
	if o.sought != req.revision {
		if err := c.d.seek(o, req.offset); err != nil {
			return err
		}
		o.sought = req.revision
		o.noteReset(req.offset)
	}
	commit := o.commitOf(req.offset, offsets.Epoch{})
	store, switches, record := c.d.storage.forReset()
	outcomes, err := c.attemptIn(store, switches, []*delivery{o}, []offsets.Commit{commit})
	switch {
	case err != nil:
		return err
	case outcomes[0].Err != nil:
		return outcomes[0].Err
	case outcomes[0].Fenced:
		return ErrNotOwned
	case !outcomes[0].Stored:
		return errors.New("somebody else wrote the offset meanwhile")
	}
	if err := c.finish(req, record); err != nil {
		return err
	}
	c.d.log.Info("offset was reset", "topic", o.Partition.Topic, "partition", o.Partition.Name(), "offset", req.offset)
	c.d.resets.done(o, req)
	return nil
}
