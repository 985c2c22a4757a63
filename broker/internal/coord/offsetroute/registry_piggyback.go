package offsetroute

import (
	"slices"
	"time"

	"github.com/muster-io/muster/registry"
)

// With the topic in etcd, both halves of a dual commit are keys of one etcd. The registry's half then
// waits in the writer's queue for the topic's transaction. Whenever that does not store it, the
// writer does, in the same order.

// piggybackWait bounds that wait, because the topic may refuse its half.
const piggybackWait = 100 * time.Millisecond

// Piggyback is an etcdlog.Piggyback.
func (r *Router) Piggyback(to registry.Store, maxOps int) (registry.Txn, func(revision int64)) {
	w := r.writer
	select {
	case w.turn <- struct{}{}:
	default:
		w.hurry()
		return registry.Txn{}, nil
	}
	batch := w.nextBatch(false)
	done := func(revision int64) {
		defer func() { <-w.turn }()
		if revision == 0 {
			w.putBack(batch.puts)
			return
		}
		for _, part := range batch.parts {
			w.wrote(part, revision)
		}
		w.complete(batch)
	}
	// Only the writer can sample the revision for a new connection.
	if len(batch.puts) > 0 && !w.connected.Load() && w.opts.Session.CheckSession() == nil {
		t := w.transaction(to == w.store() && w.ordered(to), batch.parts...)
		if max(len(t.If), len(t.Then)) <= maxOps {
			return t, done
		}
	}
	done(0)
	return registry.Txn{}, nil
}

// hurry has the writer store the puts that wait for the topic's transaction.
func (w *registryWriter) hurry() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.queue) > 0 && !w.due {
		w.setDue()
	}
}

// setDue gives the queue to the writer. The caller holds w.mu.
func (w *registryWriter) setDue() {
	w.due = true
	w.queued.Arrived()
}

// putBack undoes nextBatch, and leaves the puts to the writer.
func (w *registryWriter) putBack(puts []registryPut) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(puts) > 0 {
		w.queue = slices.Concat(puts, w.queue)
		w.setDue()
	}
}
