package follower

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

const (
	// rosterPause lets changes collect even when evaluating them is cheap.
	rosterPause = 20 * time.Millisecond
	// openTimeout is long because a registry may hold very many keys.
	openTimeout = 2 * time.Minute
	// catchUpTimeout is how long a question waits for the Roster to reach the registry's revision.
	catchUpTimeout = 5 * time.Second
)

// ErrBehind means that the Roster could not catch up with the registry. Ask again later.
var ErrBehind = errors.New("this daemon has not caught up with the groups in the registry")

// Roster is a daemon's Follower of all groups. It knows which of them have members in the
// registry. It starts on demand, because an external etcd also sends it every commit.
type Roster struct {
	Guard *contain.Guard // as in Options; set it before Run
	// Lags, if set, reports whether the store is known to show the past. Set it before Run.
	Lags func() bool
	// TimesLagged, if set, counts the store's lags that have ended. Set it before Run.
	TimesLagged func() int64
	// OnOffsetKey and OnKey are as in Options. Set them before Run.
	OnOffsetKey func(group string)
	OnKey       func(registry.Location)

	store  registry.Store
	o      Options
	report func(Update)

	start          sync.Once
	wanted, opened chan struct{}
	follower       *Follower    // set when opened is closed
	lagsMadeUp     atomic.Int64 // TimesLagged before the last catch-up

	mu     sync.Mutex
	states map[string]groups.State // of the groups with members, as last evaluated
}

// NewRoster returns a Roster that passes all Updates to report. The caller must Run it.
func NewRoster(st registry.Store, root registry.Root, view registry.ViewOptions, report func(Update)) *Roster {
	return &Roster{store: st, o: Options{Root: root, View: view, MinPause: rosterPause}, report: report,
		wanted: make(chan struct{}), opened: make(chan struct{}), states: map[string]groups.State{}}
}

// Keep returns the filter for a store that leaves out the keys which the Roster does not need. The
// Roster then never sees offsets, so the filter calls OnOffsetKey, which must be set by now.
func (r *Roster) Keep() func(key string) bool {
	return tellOffsetKeys(r.o.Root, r.OnOffsetKey, keepAndTell(r.o.Root, nil))
}

// Start makes Run follow the groups without waiting for the first question.
func (r *Roster) Start() { r.start.Do(func() { close(r.wanted) }) }

// Run follows the groups from the first demand until ctx ends.
func (r *Roster) Run(ctx context.Context) {
	select {
	case <-r.wanted:
	case <-ctx.Done():
		return
	}
	r.o.Guard, r.o.OnOffsetKey, r.o.OnKey = r.Guard, r.OnOffsetKey, r.OnKey
	for ok := true; ok; ok = pause.Sleep(ctx, time.Second) {
		limited, cancel := context.WithTimeout(ctx, openTimeout)
		f, err := Open(limited, r.store, r.o, r.observe)
		cancel()
		if err == nil {
			r.follower = f
			close(r.opened)
			f.Run(ctx, r.observe)
			f.Close()
			return
		}
		if log := r.o.View.Logger; log != nil {
			log.Debug("cannot follow groups, trying again", "error", err)
		}
	}
}

func (r *Roster) observe(u Update) {
	r.mu.Lock()
	if len(u.Picture.Members) > 0 {
		r.states[u.Picture.Group] = u.State
	} else {
		delete(r.states, u.Picture.Group)
	}
	r.mu.Unlock()
	r.report(u)
}

// await starts the Roster and waits until it has read the groups.
func (r *Roster) await(ctx context.Context) error {
	r.Start()
	select {
	case <-r.opened:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("read the groups of the registry: %w", context.Cause(ctx))
	}
}

// Active returns the groups that have members in the registry. It reflects all joins and
// leaves before the call, or fails with ErrBehind. The states may be one batch behind.
func (r *Roster) Active(ctx context.Context) (map[string]groups.State, error) {
	if err := r.catchUp(ctx); err != nil {
		return nil, err
	}
	active := map[string]groups.State{}
	for kv := range r.follower.view.Snapshot().All(1) {
		if at := r.o.Root.Locate(kv.Key); at.Kind == registry.KindMember {
			active[at.Group] = groups.StateOwnerless // unless it has been evaluated
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, state := range active {
		active[name] = cmp.Or(r.states[name], state)
	}
	return active, nil
}

// catchUp waits until the View has reached the registry's current revision.
func (r *Roster) catchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	var revision int64
	lags := r.timesLagged()
	err := r.await(ctx)
	if err == nil {
		_, revision, err = registry.GetKey(ctx, r.store, r.o.Root.ClusterID())
	}
	if err == nil {
		err = r.follower.view.CatchUp(ctx, revision)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrBehind, err)
	}
	r.lagsMadeUp.Store(lags)
	return nil
}

func (r *Roster) timesLagged() int64 {
	if r.TimesLagged == nil {
		return 0
	}
	return r.TimesLagged()
}

// mayShowThePast reports whether the store lags, or has lagged since the last catch-up. The View's
// watch can resume seconds after the store has recovered.
func (r *Roster) mayShowThePast() bool {
	lagsNow := r.Lags != nil && r.Lags()
	return lagsNow || r.timesLagged() != r.lagsMadeUp.Load()
}
