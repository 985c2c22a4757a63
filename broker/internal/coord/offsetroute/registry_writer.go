package offsetroute

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/base/linger"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/registry"
)

// registryWriter writes commits to the registry. Waiting commits share a transaction.
// One transaction runs at a time, which keeps the commits of a partition in order.
type registryWriter struct {
	opts  *Options
	modes *modeCache

	// turn holds a token during a transaction, and guards the fields up to connected.
	turn chan struct{}
	// direct reaches the embedded etcd without a connection, in half the time. After a
	// failure the writer uses the client, which knows the other members, until directAfter.
	direct      registry.Store
	directAfter time.Time
	alone       func() bool

	// These are for registry_order.go.
	seed      maphash.Seed
	keysMu    sync.Mutex           // is also needed to change keys, so that knowsKeys need not wait for the turn
	keys      map[uint64]storedKey // by the hash of the key
	samples   []revisionSample
	connected atomic.Bool // a client has connected since the last sample

	mu      sync.Mutex
	queue   []registryPut
	due     bool        // writeLoop is to take the queue; otherwise it waits for Piggyback
	overdue *time.Timer // ends that wait
	stopped bool
	queued  *linger.Signal
}

func newRegistryWriter(o *Options, modes *modeCache) *registryWriter {
	w := &registryWriter{opts: o, modes: modes, turn: make(chan struct{}, 1), queued: linger.New(), seed: maphash.MakeSeed(), keys: map[uint64]storedKey{}}
	w.overdue = time.AfterFunc(piggybackWait, w.hurry)
	w.overdue.Stop()
	return w
}

// putTerms say how the puts of a request are stored.
type putTerms struct {
	known mode // they are conditional on this mode
	// lead is set if they rely on a decision that is not durable, of a coordinator that may have been replaced.
	lead      *registry.Cond
	side      int64 // the revision of the group's record in a cut-over, if they are conditional on it
	piggyback bool  // a transaction of the topic is about to go to etcd
	resets    bool  // see offsetstore.IsReset
}

// registryPut is one offset to be stored.
type registryPut struct {
	group   string
	key     string
	epoch   *registry.Op      // the write of the epoch's key, or nil if that stays as it is
	commit  *api.OffsetCommit // gets the error
	request *registryRequest

	overtaken bool // it is refused with api.ErrOldConnection
}

// size returns how many operations the put takes.
func (p registryPut) size() int {
	if p.epoch == nil {
		return 1
	}
	return 2
}

// registryRequest tracks the puts of one request.
type registryRequest struct {
	putTerms
	left int // guarded by the writer's turn
	done chan struct{}
	// newKeys is set before done is closed, if the writer has written a key that it had not
	// written since the revision missingAt, and so may have created.
	newKeys   bool
	missingAt int64
}

// putToRegistry stores the commits without an error, and sets Err on those that fail.
// The error is errModeChanged if the group is not in the given mode, and errConflict if the lead may have ended.
func (r *Router) putToRegistry(group string, terms putTerms, commits []api.OffsetCommit) (wait func(context.Context) (newKeys bool)) {
	paths := r.opts.Root.Group(group)
	req := &registryRequest{putTerms: terms, done: make(chan struct{}), missingAt: r.modes.missingAt(group)}
	puts := make([]registryPut, 0, len(commits))
	for i := range commits {
		c := &commits[i]
		if c.Err != nil || c.Offset < 0 { // the registry has no negative offsets
			continue
		}
		p := registry.Partition{Topic: c.Topic, Home: c.Home, Number: c.Partition}
		put := registryPut{group: group, key: paths.Offset(p), commit: c, request: req}
		if c.Epoch >= 0 && c.TopicID != uuid.Nil || terms.resets { // an epoch that stays counts only for its own offset
			put.epoch = new(paths.SetEpoch(p, c.Offset, c.Epoch, c.TopicID))
		}
		puts = append(puts, put)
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
		default:
			r.writer.hurry() // the topic has answered
		}
		select {
		case <-req.done:
			return req.newKeys
		case <-ctx.Done(): // the connection is gone, so nobody reads the results
			return false
		}
	}
}

// errConflict makes a put start again once the topic has the commit. Clients never see it.
var errConflict = errors.New("a key has changed")

var errStopping = fmt.Errorf("%w: the daemon is stopping", kerr.CoordinatorNotAvailable)

func (w *registryWriter) enqueue(puts []registryPut) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped {
		return false
	}
	if !puts[0].request.piggyback || w.due {
		w.setDue()
	} else if len(w.queue) == 0 {
		w.overdue.Reset(piggybackWait)
	}
	w.queue = append(w.queue, puts...)
	return true
}

// writeLoop drains the queue until ctx ends.
func (w *registryWriter) writeLoop(ctx context.Context) {
	defer w.stop()
	for ctx.Err() == nil {
		w.turn <- struct{}{} // Piggyback has it for one attempt at most
		batch := w.nextBatch(true)
		w.sampleRevision(ctx) // second, so that it covers the connections of the batch
		if len(batch.puts) == 0 {
			<-w.turn
			w.queued.Wait(ctx)
			continue
		}
		began := time.Now()
		if err := w.writeDivided(ctx, batch.parts); err != nil && ctx.Err() == nil {
			w.opts.Logger.Warn("offsets cannot be stored in the registry", "partitions", len(batch.puts), "error", err)
		}
		w.queued.Answer(batch.requests, time.Since(began), func() {
			w.complete(batch)
			<-w.turn
		})
	}
}

func (w *registryWriter) complete(batch registryBatch) {
	for _, part := range batch.parts {
		w.opts.Commits.Registry.Add(float64(completePuts(part.puts, part.err)))
	}
}

// registryBatch is one transaction, with a part for each group.
type registryBatch struct {
	parts []*registryPart
	puts  []registryPut // in the order of the queue
	// requests is how many the batch completes, or 0 if more puts wait than it can hold.
	requests int
}

type registryPart struct {
	putTerms
	puts []registryPut
	size int           // of all puts, while nextBatch adds them
	ops  []registry.Op // set by screen
	err  error
}

// nextBatch dequeues as many puts as fit into a transaction, if w.due is as given. If the parts
// are nested, etcd's limit applies to their number plus the size of the largest.
func (w *registryWriter) nextBatch(due bool) registryBatch {
	w.mu.Lock()
	defer w.mu.Unlock()
	var batch registryBatch
	if w.due != due || len(w.queue) == 0 {
		return batch
	}
	w.overdue.Stop()
	if len(w.keys) >= maxStoredKeys {
		w.keysMu.Lock()
		clear(w.keys)
		w.keysMu.Unlock()
	}
	at := map[string]*registryPart{}
	largest := 0
	for i, p := range w.queue {
		part := at[p.group]
		if part != nil && (part.known != p.request.known || part.lead != p.request.lead || part.side != p.request.side) {
			break // they may share a key, which a transaction cannot write twice
		}
		if part == nil {
			if len(batch.parts)+1+max(largest, p.size()) > registry.MaxNested {
				break
			}
			part = &registryPart{putTerms: p.request.putTerms}
			at[p.group] = part
			batch.parts = append(batch.parts, part)
		} else if len(batch.parts)+max(largest, part.size+p.size()) > registry.MaxNested {
			break
		}
		part.puts = append(part.puts, p)
		part.size += p.size()
		largest = max(largest, part.size)
		batch.puts = w.queue[:i+1]
		if i == 0 || p.request != w.queue[i-1].request {
			batch.requests++
		}
	}
	w.queue = w.queue[len(batch.puts):]
	if len(w.queue) == 0 {
		w.queue, w.due = nil, false
	} else {
		batch.requests = 0
		w.setDue()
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
	ordered := w.ordered(store) // etcd is then embedded, and takes more operations
	if t := w.transaction(ordered, parts...); len(t.If) <= registry.MaxTxnOps && (ordered || len(t.Then) <= registry.MaxTxnOps) {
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
			if part.side != 0 {
				own.Else = append(own.Else, registry.Get(w.sameSide(part).Key))
			}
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

// ordered reports whether no transaction on store comes late. The only member of etcd applies
// direct ones in the order of their calls.
func (w *registryWriter) ordered(store registry.Store) bool { return store == w.direct && w.alone() }

// transaction returns one that stores all parts if their modes and keys are unchanged. The keys
// count because a transaction that timed out may still apply later, and must not then overwrite
// newer commits. ordered says that this cannot happen.
func (w *registryWriter) transaction(ordered bool, parts ...*registryPart) registry.Txn {
	t := registry.Txn{If: make([]registry.Cond, 0, 4*len(parts)), Then: make([]registry.Op, 0, len(parts))}
	for _, part := range parts {
		depends := w.screen(part)
		t.If = w.modes.appendUnchanged(t.If, part.puts[0].group, part.known)
		if part.lead != nil {
			t.If = append(t.If, *part.lead)
		}
		if part.side != 0 {
			t.If = append(t.If, w.sameSide(part))
		}
		t.Then = append(t.Then, part.ops...)
		if depends || !ordered {
			for _, p := range part.puts {
				t.If = append(t.If, registry.ModifiedAt(p.key, w.lookUp(p.key).revision))
			}
		}
	}
	return t
}

func (w *registryWriter) sameSide(part *registryPart) registry.Cond {
	return registry.ModifiedAt(cutover.In(w.opts.Root).Record(part.puts[0].group), part.side)
}

func writtenAt(kvs []registry.KV, revision int64) bool {
	return len(kvs) > 0 && kvs[0].ModRevision == revision
}

// conflicts returns the parts to retry because others wrote their keys. It fails those
// whose mode has changed, or whose lead may have.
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
		switch {
		case w.modes.update(first.group, res.Revision, item.Items) != part.known:
			part.err = errModeChanged
		case part.lead != nil:
			part.err = errConflict
		case part.side != 0 && !writtenAt(item.Items[len(item.Items)-len(keys)-1].KVs, part.side):
			part.err = cutover.ErrWaits
		default:
			stale = append(stale, part)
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
	w.turn <- struct{}{}
	defer func() { <-w.turn }()
	w.mu.Lock()
	w.overdue.Stop()
	w.stopped = true
	queue := w.queue
	w.queue = nil
	w.mu.Unlock()
	completePuts(queue, errStopping)
}
