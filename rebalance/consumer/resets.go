package consumer

import (
	"context"
	"errors"
	"fmt"
	"slices"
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

// An obedience is one attempt to carry out a request.
type obedience struct {
	o   *delivery
	req reset
	err error
}

// obey carries out the requests for the owned partitions, in batches like any commit. It returns
// false if one must be tried again.
func (c *committer) obey() bool {
	var list []*obedience
	for _, o := range c.d.table.all() {
		if req, there := c.d.resets.of(o.Partition); there && o.begun() {
			list = append(list, &obedience{o, req, c.seekTo(o, req)})
		}
	}
	all := true
	for batch := range slices.Chunk(list, registry.MaxNested) {
		store, switches, record := c.d.storage.forReset()
		c.commitResets(store, switches, unfailed(batch))
		c.finish(unfailed(batch), record)
		for _, b := range batch {
			at := []any{"topic", b.o.Partition.Topic, "partition", b.o.Partition.Name(), "offset", b.req.offset}
			switch {
			case b.err == nil:
				c.d.log.Info("offset was reset", at...)
				c.d.resets.done(b.o, b.req)
			case b.o.begun(): // a partition that is being released leaves the request to its next owner
				all = false
				if c.d.ctx.Err() == nil {
					c.d.warnings.Waiting("cannot reset an offset, trying again", append(at, "error", b.err)...)
				}
			}
		}
	}
	return all
}

func unfailed(list []*obedience) []*obedience {
	return slices.DeleteFunc(slices.Clone(list), func(b *obedience) bool { return b.err != nil })
}

// seekTo seeks once for each request.
func (c *committer) seekTo(o *delivery, req reset) error {
	if o.sought == req.revision {
		return nil
	}
	if err := c.d.seek(o, req.offset); err != nil {
		return err
	}
	o.sought = req.revision
	o.noteReset(req.offset)
	return nil
}

func (c *committer) commitResets(store offsets.Store, switches uint64, list []*obedience) {
	if len(list) == 0 {
		return
	}
	var owners []*delivery
	var commits []offsets.Commit
	for _, b := range list {
		owners, commits = append(owners, b.o), append(commits, b.o.commitOf(b.req.offset, offsets.Epoch{}))
	}
	outcomes, err := c.attemptIn(store, switches, owners, commits)
	for i, b := range list {
		switch {
		case err != nil:
			b.err = err
		case outcomes[i].Err != nil:
			b.err = outcomes[i].Err
		case outcomes[i].Fenced:
			b.err = ErrNotOwned
		case !outcomes[i].Stored:
			b.err = errors.New("somebody else wrote the offset meanwhile")
		}
	}
}

// finish deletes the requests, except those that have been replaced. It fails if the group's migration
// record has changed, because the group may then use a store that lacks the new offsets.
func (c *committer) finish(list []*obedience, record *registry.Cond) {
	if len(list) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(c.d.sessionContext(), callLimit)
	defer cancel()
	var t registry.Txn
	if record != nil {
		t.If = append(t.If, *record)
	}
	for _, b := range list {
		t.Then = append(t.Then, registry.Nested(registry.Txn{
			If: []registry.Cond{registry.ModifiedAt(b.req.key, b.req.revision)}, Then: []registry.Op{registry.Delete(b.req.key)}}))
	}
	res, err := c.d.store.Txn(ctx, t)
	if err != nil {
		err = fmt.Errorf("delete the request: %w", err)
	} else if !res.Succeeded {
		err = errors.Join(errRecordChanged, c.d.storage.read(ctx))
	}
	for _, b := range list {
		b.err = err
	}
}
