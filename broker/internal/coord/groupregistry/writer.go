// Package groupregistry does the group coordinator's I/O in the registry. It keeps the
// protocol key, which bars registry members from a group with members of Kafka's group
// protocol, and it writes the history of such groups.
//
// Many groups share each transaction. A group takes memory only while it has work waiting.
package groupregistry

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/registry"
)

const (
	callTimeout   = 5 * time.Second  // of one call of the store
	settleTimeout = 30 * time.Second // of Options.Settle
	maxSettling   = 32               // concurrent calls of Options.Settle
)

// Options configure a Writer. All fields but Lead, Gate and Guard are required.
type Options struct {
	Store registry.Store
	Root  registry.Root
	// CheckSession returns an error while the daemon must not write to the registry.
	CheckSession func() error
	// Settle carries a group's offsets between the stores. It is called after a claim and
	// before a release, if the group has offsets, resets or an operator's migration record
	// in the registry. Its error fails the operation and leaves the protocol key in place.
	Settle func(ctx context.Context, group string, releasing bool) error
	// CheckMembers returns an error unless Kafka clients can join the registry members of a group in phase dual.
	CheckMembers func(ctx context.Context, group string) error
	// Lead, if set, returns the conditions under which the caller coordinates a group. A former
	// coordinator must not touch the protocol key of its successor.
	Lead   func(group string) []registry.Cond
	Gate   *cutover.Gate  // refuses the claims of groups that the old ZooKeeper has
	Guard  *contain.Guard // of the history
	Logger *slog.Logger
}

// Writer queues operations, which Run carries out. Only Run and Survey block.
type Writer struct {
	opts Options

	ready    *queue[*operation] // waiting for a transaction
	settling *queue[*operation] // waiting for Options.Settle
	history  historyQueue

	mu      sync.Mutex
	groups  map[string][]*operation // in the order of the calls; only the first is under way
	pending int                     // operations in groups
	stopped bool
}

// New returns a Writer. The caller must call Run once.
func New(o Options) *Writer {
	w := &Writer{opts: o, ready: newQueue[*operation](), settling: newQueue[*operation]()}
	w.history.queue = newQueue[change]()
	return w
}

// Run works until ctx ends. It then fails all remaining and later operations.
func (w *Writer) Run(ctx context.Context) {
	var wg sync.WaitGroup
	for range maxSettling {
		wg.Go(func() { w.settleLoop(ctx) })
	}
	wg.Go(func() { w.opts.Guard.Run(ctx, contain.History, func() { w.historyLoop(ctx) }) })
	w.protocolLoop(ctx)
	wg.Wait()

	w.mu.Lock()
	left := w.groups
	w.groups, w.stopped = nil, true
	w.mu.Unlock()
	for _, ops := range left {
		for _, op := range ops {
			op.done(errStopped)
		}
	}
}
