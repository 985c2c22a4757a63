package offsetmgr

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/linger"
	"github.com/muster-io/muster/registry"
)

// registryWriter writes commits to the registry. Waiting commits share a transaction.
// One transaction runs at a time, which keeps the commits of a partition in order.
type registryWriter struct {
	opts   *Options
	modes  *modeCache
	stored prometheus.Counter
	// direct reaches the embedded etcd without a connection, in half the time. After a
	// failure the writer uses the client, which knows the other members, until directAfter.
	direct      registry.Store
	directAfter time.Time
	alone       func() bool
	// seen is the revision of the last answered transaction.
	seen int64

	mu      sync.Mutex
	queue   []registryPut
	stopped bool
	queued  *linger.Signal
}

// registryPut is one offset to be stored.
type registryPut struct {
	group   string
	key     string
	value   []byte
	known   mode              // the put is conditional on this mode
	commit  *api.OffsetCommit // gets the error
	request *registryRequest
}

// registryRequest tracks the puts of one request.
type registryRequest struct {
	left int // used by writeLoop only
	done chan struct{}
}

// putToRegistry stores the commits without an error, and sets Err on those that fail.
// The error is errModeChanged if the group is not in the given mode.
func (m *Manager) putToRegistry(group string, known mode, commits []api.OffsetCommit) (wait func(context.Context)) {
	paths := m.opts.Root.Group(group)
	r := &registryRequest{done: make(chan struct{})}
	puts := make([]registryPut, 0, len(commits))
	for i := range commits {
		c := &commits[i]
		if c.Err != nil || c.Offset < 0 { // the registry has no negative offsets
			continue
		}
		p := registry.Partition{Topic: c.Topic, Home: c.Home, Number: c.Partition}
		puts = append(puts, registryPut{group: group, key: paths.Offset(p), value: registry.FormatOffset(c.Offset), known: known, commit: c, request: r})
	}
	if r.left = len(puts); r.left == 0 || !m.writer.enqueue(puts) {
		for i := range puts {
			puts[i].commit.Err = errStopping
		}
		return func(context.Context) {}
	}
	return func(ctx context.Context) {
		select {
		case <-r.done:
		case <-ctx.Done(): // the connection is gone, so nobody reads the results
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
		if batch.size == 0 {
			w.queued.Wait(ctx)
			continue
		}
		began := time.Now()
		if err := w.write(ctx, batch.parts); err != nil && ctx.Err() == nil {
			w.opts.Logger.Warn("offsets cannot be stored in the registry", "partitions", batch.size, "error", err)
		}
		w.queued.Answer(batch.requests, time.Since(began), func() {
			for _, part := range batch.parts {
				completePuts(part.puts, part.err)
				if part.err == nil {
					w.stored.Add(float64(len(part.puts)))
				}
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
		if batch.size++; i == 0 || p.request != w.queue[i-1].request {
			batch.requests++
		}
	}
	if w.queue = w.queue[batch.size:]; len(w.queue) == 0 {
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
	// Conflicts are rare, and a flat transaction costs etcd much less than nested ones.
	store := w.store()
	t := w.unguarded(parts...)
	// The only member of etcd applies direct transactions in the order of their calls, so
	// none comes late.
	if store != w.direct || !w.alone() {
		t = w.guarded(t)
	}
	if len(t.If) <= registry.MaxTxnOps {
		res, err := w.txn(ctx, store, t)
		if err != nil {
			return err
		}
		if w.seen = res.Revision; res.Succeeded {
			return nil
		}
	}
	for len(parts) > 0 {
		var t registry.Txn
		for _, part := range parts {
			own := w.guarded(w.unguarded(part))
			own.Else = w.modes.readOps(part.puts[0].group)
			t.Then = append(t.Then, registry.Nested(own))
		}
		res, err := w.txn(ctx, w.store(), t)
		if err != nil {
			return err
		}
		w.seen = res.Revision
		parts = w.conflicts(parts, res)
	}
	return nil
}

// unguarded returns a transaction that stores all parts if their modes are unchanged.
func (w *registryWriter) unguarded(parts ...*registryPart) registry.Txn {
	t := registry.Txn{If: make([]registry.Cond, 0, 4*len(parts)), Then: make([]registry.Op, 0, len(parts))}
	for _, part := range parts {
		t.If = w.modes.appendUnchanged(t.If, part.puts[0].group, part.puts[0].known)
		t.Then = appendPuts(t.Then, part.puts)
	}
	return t
}

// guarded adds that the keys are unchanged since w.seen: a transaction that timed out may
// still apply later, and must not then overwrite newer commits.
func (w *registryWriter) guarded(t registry.Txn) registry.Txn {
	for _, op := range t.Then {
		t.If = append(t.If, registry.Cond{Key: op.Key, Field: registry.FieldModRevision, Relation: registry.Less, Number: w.seen + 1})
	}
	return t
}

// conflicts returns the parts to retry because others wrote their keys. It fails those
// whose mode has changed.
func (w *registryWriter) conflicts(parts []*registryPart, res registry.TxnResult) (stale []*registryPart) {
	for i, part := range parts {
		first := part.puts[0]
		switch item := res.Items[i].Txn; {
		case item.Succeeded:
		case w.modes.update(first.group, res.Revision, item.Items) == first.known:
			stale = append(stale, part)
		default:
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

// appendPuts appends one operation for each key, with its last value.
func appendPuts(ops []registry.Op, puts []registryPut) []registry.Op {
	var at map[string]int
	if len(puts) > 1 {
		at = make(map[string]int, len(puts))
	}
	for _, p := range puts {
		op := registry.Put(p.key, p.value, 0)
		if i, twice := at[p.key]; twice {
			ops[i] = op
			continue
		}
		if at != nil {
			at[p.key] = len(ops)
		}
		ops = append(ops, op)
	}
	return ops
}

// directPause is how long the direct store is avoided after a failure.
const directPause = 10 * time.Second

// completePuts reports a result to the requests. After an error the outcome is unknown,
// and the client must commit again.
func completePuts(batch []registryPut, err error) {
	if err != nil && !errors.Is(err, errModeChanged) {
		err = fmt.Errorf("%w: %w", kerr.RequestTimedOut, err)
	}
	for _, p := range batch {
		p.commit.Err = err
		if p.request.left--; p.request.left == 0 {
			close(p.request.done)
		}
	}
}

func (w *registryWriter) stop() {
	w.mu.Lock()
	w.stopped = true
	queue := w.queue
	w.queue = nil
	w.mu.Unlock()
	completePuts(queue, errStopping)
}
