package consumer

import (
	"context"
	"errors"

	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// The membership holds a member without a session back while etcd is slow. The consumer asks etcd
// and the brokers nothing meanwhile: its requests begin with Prepare, and end with the session.

// A tenure is the time from Prepare to the loss of the session.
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

var (
	_ membership.PreparingWork  = (*driver)(nil)
	_ membership.RequestingWork = (*driver)(nil)
)

// Prepare runs before each registration, and reports the consumer's stores.
func (d *driver) Prepare(ctx context.Context, st registry.Store, lease registry.LeaseID) error {
	suspended := d.sessionContext().Err() != nil
	if !suspended && d.prepared.Load() == int64(lease) {
		return d.storage.prepare(ctx, st, lease)
	}
	d.relearnRequests()
	if suspended {
		d.beginTenure()
		d.fetch.links.Resume()
	}
	d.prepared.Store(int64(lease))
	if err := d.storage.announce(ctx, st, lease); !errors.Is(err, errRecordChanged) {
		return err
	}
	return d.storage.prepare(ctx, st, lease)
}

// SessionLost ends the consumer's requests until the next Prepare. It may be called repeatedly.
func (d *driver) SessionLost() {
	d.fetch.links.Suspend()
	d.storage.forgetLease()
	d.tenure.Load().end()
}

// relearnRequests is learnRequests for a new lease. The previous one may have ended with a restore of the registry, after
// which the remembered revisions would hide all changes. The consumer owns nothing now, so it can forget them.
func (d *driver) relearnRequests() {
	d.learning.Lock()
	d.storage.forgetRevision()
	d.resets.forgetRevisions()
	d.learning.Unlock()
	d.learnRequests()
}

// learnRequests takes the group's migration record, reset requests and marks from the newest view.
func (d *driver) learnRequests() {
	d.learning.Lock()
	defer d.learning.Unlock()
	s := d.view.Load()
	var record *registry.KV
	if kv, there := s.Get(membership.ViewMigration, d.c.group.Migration()); there {
		record = &kv
	}
	d.storage.learn(record, s.Revision)
	d.resets.learn(s.Under(membership.ViewResets), s.Revision)
	d.learnMarks(s.Under(membership.ViewLostLogs))
}
