// Package guard follows the users, ACLs and certificates by which a daemon admits clients, and logs
// and counts whom it refuses.
package guard

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// keyRetry bounds an attempt to replace a deleted cluster key, and is the pause before the next.
const keyRetry = time.Second

// Options configure a Guard.
type Options struct {
	Mode    string // --acls
	Store   registry.Store
	Root    registry.Root
	Stall   time.Duration // of the view
	Metrics prometheus.Registerer
	Logger  *slog.Logger
}

// A Guard keeps a daemon's copy of the users and ACLs. The copy stays in force while etcd is away.
// Call Open, Run and Close, in that order; without them the copy is empty.
type Guard struct {
	opts    Options
	table   *access.Table
	rights  *access.Authorizer
	view    *registry.View
	loaded  chan struct{} // closed by Open
	changed chan struct{} // a user or the key has changed
	audit

	applied     atomic.Pointer[registry.Snapshot] // what the table has
	unconfirmed chan struct{}                     // applied has changed
	closing     sync.Mutex                        // held while revoked connections are closed
}

// New returns a Guard. It does not contact the registry.
func New(o Options) *Guard {
	g := &Guard{opts: o, table: access.NewTable(o.Root), loaded: make(chan struct{}), changed: make(chan struct{}, 1), audit: newAudit(o.Metrics)}
	g.applied.Store(&registry.Snapshot{})
	g.unconfirmed = make(chan struct{}, 1)
	enforce := o.Mode == access.ModeEnforce
	g.rights = &access.Authorizer{Table: g.table, Enforce: enforce, Off: !enforce && o.Mode != access.ModeLog, OnRefusal: g.reportDenial}
	metric.GaugeFunc(o.Metrics, "access_unreadable_records", "Users, ACLs and cluster keys that the daemon cannot parse.",
		func() int { return len(g.table.Unreadable()) })
	return g
}

// Table returns the copy.
func (g *Guard) Table() *access.Table { return g.table }

// Authorizer is for clients without a profile. It returns nil with --acls off.
func (g *Guard) Authorizer() *access.Authorizer { return g.rights.For(access.Client{}) }

// Rights is like Authorizer, but binds viewers and profiles in every mode.
func (g *Guard) Rights() *access.Authorizer { return g.rights }

// AwaitRights implements access.Source.
func (g *Guard) AwaitRights(ctx context.Context) (*access.Authorizer, error) {
	select {
	case <-g.loaded:
		return g.rights, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// SyncRights implements access.Source. AwaitRights must have succeeded.
func (g *Guard) SyncRights(ctx context.Context) error { return g.Editor().Sync(ctx) }

// Editor returns an Editor whose changes hold on this daemon when they return, or nil before Open.
func (g *Guard) Editor() *access.Editor {
	if g.view == nil {
		return nil
	}
	return &access.Editor{Store: g.opts.Store, Table: g.table, CatchUp: g.view.CatchUp}
}

// Open loads the copy, creates the cluster key if it is missing, and follows the registry from then
// on. It may be repeated after an error.
func (g *Guard) Open(ctx context.Context) error {
	if g.view == nil {
		view, err := registry.OpenView(ctx, g.opts.Store, []string{access.Prefix(g.opts.Root)},
			registry.ViewOptions{Stall: g.opts.Stall, Logger: g.opts.Logger}, g.apply)
		if err != nil {
			return fmt.Errorf("load users and ACLs: %w", err)
		}
		g.view = view
		close(g.loaded)
	}
	return g.ensureKey(ctx)
}

func (g *Guard) apply(now registry.Snapshot, events []registry.Event) {
	g.table.Apply(events...)
	g.applied.Store(&now)
	pause.Signal(g.unconfirmed)
	unreadable := g.table.Unreadable()
	for _, e := range events {
		message := "ACL is unreadable; with --acls enforce, only super users are served"
		if !strings.HasPrefix(e.Key, access.ACLsPrefix(g.opts.Root)) {
			message = "user or cluster key is unreadable, and counts as deleted"
			pause.Signal(g.changed)
		}
		if err := unreadable[e.Key]; err != nil {
			g.opts.Logger.Error(message, "key", e.Key, "error", err)
		}
	}
}

func (g *Guard) ensureKey(ctx context.Context) error {
	if g.table.Key() != nil {
		return nil
	}
	revision, err := access.WriteKey(ctx, g.opts.Store, g.opts.Root, registry.Absent(access.KeyPath(g.opts.Root)))
	if err != nil {
		return err
	}
	return g.view.CatchUp(ctx, revision)
}

// Run calls closeRevoked after each change of a user or of the cluster key, and replaces a deleted
// key, until ctx ends.
func (g *Guard) Run(ctx context.Context, closeRevoked func() int) {
	var retry <-chan time.Time
	var limit pause.Limit
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.changed:
		case <-retry:
		}
		g.closeRevoked(closeRevoked)
		limited, done := limit.Attempt(ctx, keyRetry)
		err := g.ensureKey(limited)
		done()
		if err != nil && ctx.Err() == nil {
			g.opts.Logger.Warn("cannot create the cluster key", "error", err)
			retry = time.After(keyRetry)
		}
	}
}

// closeRevoked returns only when the connections are closed, even if another call has found them.
func (g *Guard) closeRevoked(closeAll func() int) {
	g.closing.Lock()
	defer g.closing.Unlock()
	if n := closeAll(); n > 0 {
		g.opts.Logger.Info("closed the connections of a deleted user, a revoked profile, or a replaced password or cluster key", "connections", n)
	}
}

// Close stops following the registry.
func (g *Guard) Close() error {
	if g.view != nil {
		g.view.Close()
	}
	return nil
}
