package consumer

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// The membership holds a member without a session back while etcd is slow. The consumer asks etcd
// and the brokers nothing meanwhile: its requests begin with prepare, and end with the session.

// A tenure is the time from prepare to the loss of the session.
type tenure struct {
	ctx context.Context // cancels the requests for offsets
	end context.CancelFunc
}

func (d *driver) beginTenure() {
	ctx, end := context.WithCancel(d.ctx)
	d.tenure.Store(&tenure{ctx, end})
}

// sessionContext returns a context that ends when the consumer loses its session or closes.
func (d *driver) sessionContext() context.Context { return d.tenure.Load().ctx }

// prepare runs before each registration.
func (d *driver) prepare(ctx context.Context, lease registry.LeaseID) error {
	suspended := d.sessionContext().Err() != nil
	if !suspended && d.prepared.Load() == int64(lease) {
		return d.storage.prepare(ctx, lease)
	}
	if err := d.loadRequests(ctx); err != nil {
		return fmt.Errorf("read the group's migration record and reset requests: %w", err)
	}
	if suspended {
		d.beginTenure()
		d.fetch.links.Resume()
	}
	d.prepared.Store(int64(lease))
	if err := d.storage.announce(ctx, lease); !errors.Is(err, errRecordChanged) {
		return err
	}
	return d.storage.prepare(ctx, lease)
}

var _ membership.RequestingWork = (*driver)(nil)

// SessionLost ends the consumer's requests until the next prepare. It may be called repeatedly.
func (d *driver) SessionLost() {
	d.fetch.links.Suspend()
	if v := d.requests.Load(); v != nil {
		v.Suspend()
	}
	d.storage.forgetLease()
	d.tenure.Load().end()
}

// The prefixes of driver.requests.
const (
	viewMigration = iota
	viewResets
	viewMarks
)

// loadRequests reads the group's migration record and reset requests, and follows them from then on.
func (d *driver) loadRequests(ctx context.Context) error {
	v := d.requests.Load()
	if v == nil {
		return d.openRequests(ctx)
	}
	if err := v.Reload(ctx); err != nil {
		return err
	}
	// The previous lease may have ended with a restore of the registry, after which the remembered
	// revisions would hide all changes. The consumer owns nothing under a new lease, so it can forget them.
	d.storage.forgetRevision()
	d.resets.forgetRevisions()
	d.learnRequests(v.Snapshot(), nil)
	return nil
}

func (d *driver) openRequests(ctx context.Context) error {
	prefixes := []string{viewMigration: d.c.group.Migration(), viewResets: d.c.group.Resets(), viewMarks: d.c.group.LostLogs()}
	options := registry.ViewOptions{Stall: d.c.cfg.SessionTimeout, Quiet: true, Logger: d.log}
	v, err := registry.OpenView(ctx, d.store, prefixes, options, d.learnRequests)
	if err != nil {
		return err
	}
	d.requests.Store(v)
	if s := v.Snapshot(); s.Len(viewMigration) == 0 { // a view does not report an empty list
		d.learnRequests(s, nil)
	}
	return nil
}

func (d *driver) learnRequests(s registry.Snapshot, _ []registry.Event) {
	var record *registry.KV
	if kv, there := s.Get(viewMigration, d.c.group.Migration()); there {
		record = &kv
	}
	d.storage.learn(record, s.Revision)
	d.resets.learn(s.Under(viewResets), s.Revision)
	d.learnMarks(s.Under(viewMarks))
}
