package etcdclient

import (
	"context"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// present is what happened to a key since a revision, as far as the key shows it.
func (s *Store) present(ctx context.Context, key string, from int64) registry.WatchResponse {
	kv, revision, err := s.readWithOthers(ctx, key)
	r := registry.WatchResponse{Revision: revision, Err: err}
	switch {
	case err != nil:
	case kv == nil:
		r.Events = []registry.Event{{KV: registry.KV{Key: key, ModRevision: revision}, Deleted: true}}
	case kv.ModRevision >= from:
		r.Events = []registry.Event{{KV: *kv}}
	}
	return r
}

// keyReads are the reads that wait while others are under way. A rebalance starts a watch for
// each partition that moves, and would otherwise cost etcd a request for each.
type keyReads struct {
	mu      sync.Mutex
	running bool
	waiting []*keyRead
}

type keyRead struct {
	key  string
	done chan struct{}
	// These are set before done is closed. revision stays 0 if the shared read has failed.
	kv       *registry.KV
	revision int64
}

// readWithOthers is registry.GetKey, in one transaction with the other calls that are waiting.
func (s *Store) readWithOthers(ctx context.Context, key string) (*registry.KV, int64, error) {
	r := &keyRead{key: key, done: make(chan struct{})}
	s.reads.mu.Lock()
	s.reads.waiting = append(s.reads.waiting, r)
	if !s.reads.running {
		s.reads.running = true
		go s.readWaiting() // serves other callers too, so it ends with the Store, not with ctx
	}
	s.reads.mu.Unlock()
	select {
	case <-r.done:
		if r.revision != 0 {
			return r.kv, r.revision, nil
		}
		return registry.GetKey(ctx, s, key) // another key may be to blame, or another member may answer
	case <-ctx.Done():
		return nil, 0, s.explain(ctx.Err())
	}
}

// etcd's client creates watches one after the other, so their reads would hardly meet. The pause
// between two reads therefore grows with the keys that have been read in a row.
const pausePerKey, maxReadPause = 200 * time.Microsecond, 10 * time.Millisecond

// readWaiting reads until no key waits.
func (s *Store) readWaiting() {
	var gather time.Duration
	for batch := s.reads.next(); len(batch) > 0; batch = s.reads.next() {
		var t registry.Txn
		for _, r := range batch {
			t.Then = append(t.Then, registry.Get(r.key))
		}
		res, err := s.Txn(s.conns.ctx, t)
		for i, r := range batch {
			if err == nil {
				r.revision = res.Revision
				if kvs := res.Items[i].KVs; len(kvs) > 0 {
					r.kv = &kvs[0]
				}
			}
			close(r.done)
		}
		gather = min(gather+time.Duration(len(batch))*pausePerKey, maxReadPause)
		pause.Sleep(s.conns.ctx, gather)
	}
}

// next takes the reads for one transaction. If there are none, the reader must end.
func (q *keyReads) next() []*keyRead {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := min(len(q.waiting), registry.MaxTxnOps)
	batch := q.waiting[:n]
	q.waiting, q.running = q.waiting[n:], n > 0
	return batch
}
