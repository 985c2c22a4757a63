package cutovercoord

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/registry"
)

const (
	// gateWait is how long a request waits for its group. Its client then tries again.
	gateWait = 3 * time.Second
	// refreshEvery is how often a daemon has the offsets of a group that is here copied again for a
	// reader that does not register.
	refreshEvery = 10 * time.Second
	// maxWaiting bounds the groups for which requests wait at one daemon.
	maxWaiting = 10_000
)

// ErrWaits means that the old ZooKeeper has a group.
var ErrWaits = errors.New("the group has not moved from ZooKeeper to Muster yet; see muster cutover status")

// A Gate makes the clients of one daemon wait that have no key below a group's ids, and asks the
// coordinator for their groups. A nil Gate lets all of them pass.
type Gate struct {
	store registry.Store
	paths cutover.Paths
	wake  chan struct{}

	mu        sync.Mutex
	snapshot  registry.Snapshot
	waiting   map[string]*ask
	refreshed map[string]time.Time
}

// An ask is one write of a group's key "wanted", and those who wait for its answer.
type ask struct {
	until    time.Time
	sent     bool
	revision int64 // of the write, once it is known
	done     []func()
}

// NewGate returns a Gate. Call Open before it is used.
func NewGate(st registry.Store, root registry.Root) *Gate {
	return &Gate{store: st, paths: cutover.In(root), wake: make(chan struct{}, 1), waiting: map[string]*ask{}, refreshed: map[string]time.Time{}}
}

// Open reads the state of the cut-over. The caller then calls run, which returns when its context ends.
func (g *Gate) Open(ctx context.Context, o registry.ViewOptions) (run func(context.Context), err error) {
	view, err := registry.OpenView(ctx, g.store, []string{g.paths.Prefix()}, o, func(s registry.Snapshot, _ []registry.Event) {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.snapshot = s
		pause.Signal(g.wake)
	})
	if err != nil {
		return nil, fmt.Errorf("read the state of the cut-over: %w", err)
	}
	return func(ctx context.Context) {
		defer view.Close()
		g.run(ctx)
	}, nil
}

// check returns the conditions under which a group is here, or ErrWaits. There are none without a
// cut-over. It needs the lock.
func (g *Gate) check(group string) ([]registry.Cond, error) {
	if len(g.snapshot.WithPrefix(g.paths.Sources())) == 0 {
		return nil, nil
	}
	kv, _ := g.snapshot.Get(0, g.paths.Record(group))
	if rec, _ := cutover.ParseRecord(kv); rec.State != cutover.Here {
		return nil, ErrWaits
	}
	return []registry.Cond{registry.ModifiedAt(kv.Key, kv.ModRevision)}, nil
}

// Check returns the conditions under which a group is here, or ErrWaits. It asks for nothing.
func (g *Gate) Check(group string) ([]registry.Cond, error) {
	if g == nil {
		return nil, nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.check(group)
}

// Ask asks the coordinator for a group, and calls done when it has answered or after a few seconds.
// done must not block. Ask returns false, and does not call it, if too many groups are waiting.
func (g *Gate) Ask(group string, done func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	a := g.waiting[group]
	if a == nil {
		if g.waiting == nil || len(g.waiting) == maxWaiting {
			return false
		}
		a = &ask{until: time.Now().Add(gateWait)}
		g.waiting[group] = a
		pause.Signal(g.wake)
	}
	a.done = append(a.done, done)
	return true
}

// AwaitOffsets returns when the registry has the offsets of a reader that does not register, or
// ErrWaits. Such a reader may have gone on in the old ZooKeeper after the take.
func (g *Gate) AwaitOffsets(ctx context.Context, group string) error {
	if g == nil {
		return nil
	}
	g.mu.Lock()
	conds, err := g.check(group)
	_, coordinated := g.snapshot.Get(0, g.paths.Coordinator())
	_, outage := g.snapshot.Get(0, g.paths.Outage())
	refresh := conds != nil && coordinated && !outage && time.Since(g.refreshed[group]) >= refreshEvery
	g.mu.Unlock()
	if err == nil && !refresh {
		return nil
	}
	if answered := make(chan struct{}); g.Ask(group, func() { close(answered) }) {
		select {
		case <-answered:
		case <-ctx.Done():
		}
	}
	_, err = g.Check(group)
	return err
}

func (g *Gate) run(ctx context.Context) {
	var writes sync.WaitGroup
	defer writes.Wait()
	for stopping := false; !stopping; {
		var tick <-chan time.Time
		unsent, done, waiting := g.review()
		for group, a := range unsent {
			writes.Go(func() { g.send(ctx, group, a) })
		}
		if waiting {
			tick = time.After(gateWait / 10)
		}
		for _, f := range done {
			f()
		}
		select {
		case <-g.wake:
		case <-tick:
		case <-ctx.Done():
			stopping = true
		}
	}
	g.mu.Lock()
	left := g.waiting
	g.waiting = nil
	g.mu.Unlock()
	for _, a := range left {
		for _, f := range a.done {
			f()
		}
	}
}

// review returns the asks to send, and the calls of those that are over.
func (g *Gate) review() (unsent map[string]*ask, done []func(), waiting bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now, unsent := time.Now(), map[string]*ask{}
	if len(g.refreshed) >= maxWaiting {
		maps.DeleteFunc(g.refreshed, func(_ string, at time.Time) bool { return now.Sub(at) >= refreshEvery })
	}
	for group, a := range g.waiting {
		_, open := g.snapshot.Get(0, g.paths.Wanted(group))
		answered := a.revision != 0 && g.snapshot.Revision >= a.revision && !open
		if answered || now.After(a.until) {
			done = append(done, a.done...)
			delete(g.waiting, group)
			g.refreshed[group] = now
		} else if !a.sent {
			a.sent, unsent[group] = true, a
		}
	}
	return unsent, done, len(g.waiting) > 0
}

func (g *Gate) send(ctx context.Context, group string, a *ask) {
	ctx, cancel := context.WithTimeout(ctx, gateWait)
	defer cancel()
	// After a failure the ask runs out, and its clients try again.
	res, _ := g.store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put(g.paths.Wanted(group), nil, 0)}})
	g.mu.Lock()
	defer g.mu.Unlock()
	a.revision = res.Revision
	pause.Signal(g.wake)
}
