package membership

import (
	"context"
	"errors"
	"slices"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// drainIn returns the operator's drain of this member in keys, or nil. Any goroutine may call it.
func (m *Membership) drainIn(keys registry.Snapshot) *placement.Drain {
	host := placement.HostOf(m.cfg.ID, registry.ConsumerRecord{Host: m.host})
	return m.seat.orders(keys).DrainOf(m.cfg.ID, host)
}

// isDrained reports whether the latest snapshot shows the member as drained.
func (m *Membership) isDrained() bool {
	return slices.ContainsFunc(m.snapshot.Members, func(x rebalance.MemberInfo) bool { return x.Drained && x.ID == m.cfg.ID })
}

// followDrain deletes the member's registration if a drain has begun or ended since it was written.
// The machine then asks for a new one, as after any deletion, and keeps its partitions meanwhile. A
// change in place would not do, because a consumer of Kafka 0.8 watches only the list of ids.
func (m *Membership) followDrain() {
	current := m.registered && m.snapshot.Registered == m.registeredAt
	if !current || m.leaving || m.withdrawn == m.registeredAt {
		return
	}
	how := history.Undrained
	switch drain := m.drainIn(m.keys); {
	case (drain != nil) == m.isDrained():
		return
	case drain != nil:
		how = history.Drained
		m.log.Info("the member is drained; handing over its partitions", "by", drain.By, "reason", drain.Reason)
	default:
		m.log.Info("the member is no longer drained")
	}
	m.withdrawn = m.registeredAt
	s, revision, departure := m.session, m.registeredAt, m.departure(how)
	m.tasks.Go(func() { m.withdraw(s, revision, departure) })
}

// withdraw deletes the registration that was written at revision. It tries until the session ends.
func (m *Membership) withdraw(s *registry.Session, revision int64, departure []registry.Op) {
	ctx, cancel := s.Context(m.ctx)
	defer cancel()
	key := m.group.ID(m.cfg.ID)
	t := registry.Txn{If: []registry.Cond{registry.ModifiedAt(key, revision)}, Then: append([]registry.Op{registry.Delete(key)}, departure...)}
	backoff := pause.Backoff{Min: minJoinPause, Max: maxJoinPause, Jitter: true}
	for {
		limited, cancel := context.WithTimeout(ctx, m.patience())
		_, err := m.store.Txn(limited, t)
		cancel()
		if err == nil || ctx.Err() != nil {
			return
		}
		// A full etcd is waited for, since it would refuse the new registration too.
		if errors.Is(err, registry.ErrPermission) {
			t.Then = t.Then[:1]
		}
		m.log.Warn("cannot replace the registration, trying again", "error", err)
		if !backoff.Wait(ctx) {
			return
		}
	}
}
