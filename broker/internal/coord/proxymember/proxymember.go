package proxymember

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/registry"
)

const (
	// recheck covers deletions that the watch has missed.
	recheck      = 5 * time.Second
	minRetry     = 20 * time.Millisecond
	maxRetry     = time.Second
	warningPause = 10 * time.Second
)

// ErrElsewhere means that this daemon does not coordinate a group.
var ErrElsewhere = errors.New("another daemon coordinates the group")

// Term is this daemon's hold on a group, from one load of its partition.
type Term struct {
	Machine *group.Machine  // only Do may use it
	Lead    []registry.Cond // hold while no other daemon has taken over
	// Do runs an event on the machine's goroutine. It fails once the term is over.
	Do func(ctx context.Context, event func(now time.Time) group.Output) error
}

// Options configure a Keeper. All fields are required.
type Options struct {
	Store  registry.Store
	Root   registry.Root
	Roster *follower.Roster // of the topics
	// Term returns the current term of a group, or ErrElsewhere.
	Term func(ctx context.Context, group string) (Term, error)
	// Align is offsetroute.Router.Align.
	Align  func(ctx context.Context, group string, list []offsetstore.Handover) []error
	Logger *slog.Logger
}

// Keeper keeps the stand-ins of a daemon's groups. Only a mixed group has a goroutine.
type Keeper struct {
	opts    Options
	ctx     context.Context
	running sync.WaitGroup

	mu    sync.Mutex
	wakes map[string]chan struct{}
}

// New returns a Keeper that works until ctx ends. The caller must then call Wait.
func New(ctx context.Context, o Options) *Keeper {
	return &Keeper{opts: o, ctx: ctx, wakes: map[string]chan struct{}{}}
}

// Wait returns when all work has stopped. The stand-ins stay for the next coordinator.
func (k *Keeper) Wait() {
	k.mu.Lock() // a Wake that has missed the end of the context comes first
	clear(k.wakes)
	k.mu.Unlock()
	k.running.Wait()
}

// Wake has a group compared with the registry soon. It does not block.
func (k *Keeper) Wake(name string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if wake := k.wakes[name]; wake != nil || k.ctx.Err() != nil {
		pause.Signal(wake)
		return
	}
	wake := make(chan struct{}, 1)
	k.wakes[name] = wake
	k.running.Go(func() { k.keep(name, wake) })
}

// Saw must be called when a topic, or a key of a group's members, changes. It does not block.
func (k *Keeper) Saw(at registry.Location) {
	if at.Kind == registry.KindJoining || at.Kind == registry.KindMixed {
		k.Wake(at.Group)
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	pause.Signal(k.wakes[at.Group])
	if at.Kind == registry.KindTopic {
		for _, wake := range k.wakes {
			pause.Signal(wake)
		}
	}
}

// keep runs the rounds of a group until it needs none.
func (k *Keeper) keep(name string, wake chan struct{}) {
	d := newDriver(&k.opts, name)
	backoff, warned := pause.Backoff{Min: minRetry, Max: maxRetry}, time.Time{}
	for k.ctx.Err() == nil {
		wait := recheck
		switch done, err := d.converge(k.ctx); {
		case done || errors.Is(err, ErrElsewhere):
			if k.retire(name, wake) {
				return
			}
		case err == nil:
			backoff.Reset()
		default:
			wait = backoff.Next()
			if wait > maxRetry/4 && time.Since(warned) >= warningPause && k.ctx.Err() == nil {
				warned = time.Now()
				d.log.Warn("cannot update the proxy members of a mixed group; retrying", "error", err)
			}
		}
		select {
		case <-wake:
		case <-time.After(wait):
		case <-k.ctx.Done():
		}
	}
}

// retire forgets a group unless it has been woken again.
func (k *Keeper) retire(name string, wake chan struct{}) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(wake) > 0 {
		return false
	}
	delete(k.wakes, name)
	return true
}
