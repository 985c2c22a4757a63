package zookeeper

import (
	"context"
	"fmt"
	"slices"

	"github.com/muster-io/muster/registry"
)

// While this daemon writes a group's partition of the offsets topic to etcd, both halves of an owner's
// commit can share one transaction. The commit goes to the topic first, and its write to the node
// rides on the topic's transaction. If that does not store it, the writer does.

// riderOps bounds the conditions, and the operations, that one rider adds to a transaction.
const riderOps = 8

// A rider is a write that waits for a transaction of the topic.
type rider struct {
	write
	done chan struct{} // closed after the transaction that has taken it
}

// Piggyback is an etcdlog.Piggyback. A rider that may have been stored is written again, which
// only raises its node's version once more.
func (s *Server) Piggyback(_ registry.Store, maxOps int) (registry.Txn, func(revision int64)) {
	r := s.replica.Load()
	if r == nil {
		return registry.Txn{}, nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.riders) == 0 {
		return registry.Txn{}, nil
	}
	p, n := r.newPlan(len(r.riders)), 0
	for ; n < len(r.riders) && p.fits(maxOps-riderOps); n++ {
		p.add(&r.riders[n].write)
	}
	taken := slices.Clone(r.riders[:n])
	r.riders, r.written = slices.Delete(r.riders, 0, n), p.room.written
	done := func(revision int64) {
		for _, w := range taken {
			if w.err == nil && w.results[0].dropped == nil {
				w.revision = revision
			}
			close(w.done)
		}
	}
	if txn := p.txn(); len(txn.Then) > 0 {
		return txn, done
	}
	done(0)
	return registry.Txn{}, nil
}

// A plainCommit is an owner's write of an offset that the tree has no reason to refuse.
type plainCommit struct {
	node  znode // with the new offset
	token int64 // the create revision of the owner key
	// sequence is the revision of the tree. It orders the owner's commits as their own revisions
	// would: it is at least that of the last one, and less than that of the session's next handshake.
	sequence int64
}

func (c *conn) asPlainCommit(o operation) (_ plainCommit, ok bool) {
	r, t := c.replica, c.replica.tree
	if g := t.inGroup(o.wirePath); o.op != opSetData || o.version != anyVersion || g.dir != "offsets" || !g.isPartition() {
		return plainCommit{}, false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	path := t.resolve(o.wirePath)
	if !r.mayUseTopic(path) {
		return plainCommit{}, false
	}
	// Planning it alone applies every rule that its transaction will.
	w := write{session: &c.session, items: []operation{o}}
	r.newPlan(1).add(&w)
	if w.err != nil || w.results[0].dropped != nil {
		return plainCommit{}, false
	}
	g, z := t.inGroup(path), w.results[0].node
	owner := t.znode(t.groups + g.group + "/owners/" + g.name + "/" + g.rest)
	return plainCommit{z, owner.czxid, t.revision}, owner.lease == c.id && !z.positioned
}

// commitInOne stores o in both stores, if it is a commit whose halves can share a transaction.
// Otherwise it does nothing, and returns false.
func (c *conn) commitInOne(o operation) (results []result, handled bool, _ error) {
	r := c.replica
	commit, ok := c.asPlainCommit(o)
	if !ok {
		return nil, false, nil
	}
	ctx, cancel := context.WithTimeout(c.ctx, callTimeout)
	defer cancel()
	at := r.opts.Root.Locate(commit.node.path)
	var w *rider
	topicErr := r.opts.Offsets.CommitWithRider(ctx, at.Group, at.Partition, commit.node.offset(), commit.token, commit.sequence, r.get, func() {
		w = &rider{write: write{session: &c.session, items: []operation{o}}, done: make(chan struct{})}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.riders = append(r.riders, w)
	})
	if w == nil {
		return nil, false, nil
	}
	results, err := c.finishRide(ctx, w)
	if topicErr != nil {
		return nil, true, fmt.Errorf("copy %s to the topic: %w", commit.node.path, topicErr)
	}
	return results, true, err
}

// finishRide returns once the tree shows the rider's write.
func (c *conn) finishRide(ctx context.Context, w *rider) ([]result, error) {
	r := c.replica
	r.mu.Lock()
	if i := slices.Index(r.riders, w); i >= 0 {
		r.riders = slices.Delete(r.riders, i, i+1)
		close(w.done)
	}
	r.mu.Unlock()
	select {
	case <-w.done:
	case <-c.ctx.Done():
		return nil, context.Cause(c.ctx)
	}
	if w.revision == 0 {
		return r.submit(c.ctx, &c.session, w.items...)
	}
	w.committed(w.revision)
	return w.results, r.await(ctx, w.revision, false)
}
