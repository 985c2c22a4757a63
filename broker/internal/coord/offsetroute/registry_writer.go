package offsetroute

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/linger"
	"github.com/muster-io/muster/registry"
)

// registryWriter writes commits to the registry. Waiting commits share a transaction.
// One transaction runs at a time, which keeps the commits of a partition in order.
type registryWriter struct {
	opts  *Options
	modes *modeCache
	// direct reaches the embedded etcd without a connection, in half the time. After a
	// failure the writer uses the client, which knows the other members, until directAfter.
	direct      registry.Store
	directAfter time.Time
	alone       func() bool

	// These are for registry_order.go.
	seed      maphash.Seed
	keys      map[uint64]storedKey // by the hash of the key
	samples   []revisionSample
	connected atomic.Bool // a client has connected since the last sample

	mu      sync.Mutex
	queue   []registryPut
	stopped bool
	queued  *linger.Signal
}

// registryPut is one offset to be stored.
type registryPut struct {
	group   string
	key     string
	known   mode              // the put is conditional on this mode
	commit  *api.OffsetCommit // gets the error
	request *registryRequest

	overtaken bool // it is refused with api.ErrOldConnection
}

// registryRequest tracks the puts of one request.
type registryRequest struct {
	left int // used by writeLoop only
	done chan struct{}
	// newKeys is set before done is closed, if the writer has written a key that it had not
	// written since the revision missingAt, and so may have created.
	newKeys   bool
	missingAt int64
}

// putToRegistry stores the commits without an error, and sets Err on those that fail.
// The error is errModeChanged if the group is not in the given mode.
func (r *Router) putToRegistry(group string, known mode, commits []api.OffsetCommit) (wait func(context.Context) (newKeys bool)) {
	paths := r.opts.Root.Group(group)
	req := &registryRequest{done: make(chan struct{}), missingAt: r.modes.missingAt(group)}
	puts := make([]registryPut, 0, len(commits))
	for i := range commits {
		c := &commits[i]
		if c.Err != nil || c.Offset < 0 { // the registry has no negative offsets
			continue
		}
		p := registry.Partition{Topic: c.Topic, Home: c.Home, Number: c.Partition}
		puts = append(puts, registryPut{group: group, key: paths.Offset(p), known: known, commit: c, request: req})
	}
	req.left = len(puts)
	if req.left == 0 || !r.writer.enqueue(puts) {
		for i := range puts {
			puts[i].commit.Err = errStopping
		}
		return func(context.Context) bool { return false }
	}
	return func(ctx context.Context) bool {
		select {
		case <-req.done:
			return req.newKeys
		case <-ctx.Done(): // the connection is gone, so nobody reads the results
			return false
		}
	}
}

var errStopping = fmt.Errorf("%w: the daemon is stopping", kerr.CoordinatorNotAvailable)

func (w *registryWriter) enqueue(puts []registryPut) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped {
		return false
	}
	w.queue = append(w.queue, puts...)
	w.queued.Arrived()
	return true
}

// writeLoop drains the queue until ctx ends.
func (w *registryWriter) writeLoop(ctx context.Context) {
	defer w.stop()
	for ctx.Err() == nil {
		batch := w.nextBatch()
		w.sampleRevision(ctx) // second, so that it covers the connections of the batch
		if batch.size == 0 {
			w.queued.Wait(ctx)
			continue
		}
		began := time.Now()
		if err := w.writeDivided(ctx, batch.parts); err != nil && ctx.Err() == nil {
			w.opts.Logger.Warn("offsets cannot be stored in the registry", "partitions", batch.size, "error", err)
		}
		w.queued.Answer(batch.requests, time.Since(began), func() {
			for _, part := range batch.parts {
				w.opts.Commits.Registry.Add(float64(completePuts(part.puts, part.err)))
			}
		})
	}
}

// registryBatch is one transaction, with a part for each group.
type registryBatch struct {
	parts []*registryPart
	size  int
	// requests is how many the batch completes, or 0 if more puts wait than it can hold.
	requests int
}

type registryPart struct {
	puts []registryPut
	ops  []registry.Op // set by screen
	err  error
}

// nextBatch dequeues as many puts as fit into a transaction. If the parts are nested,
// etcd's limit applies to their number plus the size of the largest.
func (w *registryWriter) nextBatch() registryBatch {
	w.mu.Lock()
	defer w.mu.Unlock()
	var batch registryBatch
	at := map[string]*registryPart{}
	largest := 0
	for i, p := range w.queue {
		part := at[p.group]
		if part != nil && part.puts[0].known != p.known {
			break // they may share a key, which a transaction cannot write twice
		}
		if part == nil {
			if len(batch.parts)+1+max(largest, 1) > registry.MaxNested {
				break
			}
			part = &registryPart{}
			at[p.group] = part
			batch.parts = append(batch.parts, part)
		} else if len(batch.parts)+max(largest, len(part.puts)+1) > registry.MaxNested {
			break
		}
		part.puts = append(part.puts, p)
		largest = max(largest, len(part.puts))
		batch.size++
		if i == 0 || p.request != w.queue[i-1].request {
			batch.requests++
		}
	}
	w.queue = w.queue[batch.size:]
	if len(w.queue) == 0 {
		w.queue = nil
	} else {
		batch.requests = 0
	}
	return batch
}

// write stores parts, and sets the errors of those that fail.
func (w *registryWriter) write(ctx context.Context, parts []*registryPart) (err error) {
	defer func() {
		for _, part := range parts {
			part.err = err
		}
	}()
	if err := w.opts.Session.CheckSession(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	if len(w.keys) >= maxStoredKeys {
		clear(w.keys)
	}
	// Conflicts are rare, and a flat transaction costs etcd much less than nested ones. The only
	// member of etcd applies direct transactions in the order of their calls, so none comes late.
	store := w.store()
	if t := w.transaction(store == w.direct && w.alone(), parts...); len(t.If) <= registry.MaxTxnOps {
		res, err := w.txn(ctx, store, t)
		if err != nil {
			return err
		}
		if res.Succeeded {
			for _, part := range parts {
				w.wrote(part, res.Revision)
			}
			return nil
		}
	}
	for len(parts) > 0 {
		var t registry.Txn
		for _, part := range parts {
			own := w.transaction(false, part)
			own.Else = w.modes.readOps(part.puts[0].group)
			for _, p := range part.puts {
				own.Else = append(own.Else, registry.Get(p.key))
			}
			t.Then = append(t.Then, registry.Nested(own))
		}
		res, err := w.txn(ctx, w.store(), t)
		if err != nil {
			return err
		}
		parts = w.conflicts(parts, res)
	}
	return nil
}

// transaction returns one that stores all parts if their modes and keys are unchanged. The keys
// count because a transaction that timed out may still apply later, and must not then overwrite
// newer commits. ordered says that this cannot happen.
func (w *registryWriter) transaction(ordered bool, parts ...*registryPart) registry.Txn {
	t := registry.Txn{If: make([]registry.Cond, 0, 4*len(parts)), Then: make([]registry.Op, 0, len(parts))}
	for _, part := range parts {
		depends := w.screen(part)
		t.If = w.modes.appendUnchanged(t.If, part.puts[0].group, part.puts[0].known)
		t.Then = append(t.Then, part.ops...)
		if depends || !ordered {
			for _, p := range part.puts {
				t.If = append(t.If, registry.ModifiedAt(p.key, w.lookUp(p.key).revision))
			}
		}
	}
	return t
}

// conflicts returns the parts to retry because others wrote their keys. It fails those
// whose mode has changed.
func (w *registryWriter) conflicts(parts []*registryPart, res registry.TxnResult) (stale []*registryPart) {
	for i, part := range parts {
		first, item := part.puts[0], res.Items[i].Txn
		if item.Succeeded {
			w.wrote(part, res.Revision)
			continue
		}
		keys := item.Items[len(item.Items)-len(part.puts):]
		for n, p := range part.puts {
			w.learn(p.key, keys[n].KVs)
		}
		if w.modes.update(first.group, res.Revision, item.Items) == first.known {
			stale = append(stale, part)
		} else {
			part.err = errModeChanged
		}
	}
	return stale
}

// store prefers the direct store while that works.
func (w *registryWriter) store() registry.Store {
	if w.direct == nil || time.Now().Before(w.directAfter) {
		return w.opts.Store
	}
	return w.direct
}

func (w *registryWriter) txn(ctx context.Context, store registry.Store, t registry.Txn) (registry.TxnResult, error) {
	res, err := store.Txn(ctx, t)
	if err != nil && store == w.direct {
		w.directAfter = time.Now().Add(directPause)
	}
	return res, err
}

// directPause is how long the direct store is avoided after a failure.
const directPause = 10 * time.Second

// completePuts reports a result to the requests, and returns how many puts are stored. After an
// error the outcome is unknown, and the client must commit again.
func completePuts(batch []registryPut, err error) (stored int) {
	if err != nil && !errors.Is(err, errModeChanged) {
		err = fmt.Errorf("%w: %w", kerr.RequestTimedOut, err)
	}
	for _, p := range batch {
		switch {
		case err != nil:
			p.commit.Err = err
		case p.overtaken:
			p.commit.Err = api.ErrOldConnection
		default:
			stored++
		}
		p.request.left--
		if p.request.left == 0 {
			close(p.request.done)
		}
	}
	return stored
}

func (w *registryWriter) stop() {
	w.mu.Lock()
	w.stopped = true
	queue := w.queue
	w.queue = nil
	w.mu.Unlock()
	completePuts(queue, errStopping)
}
