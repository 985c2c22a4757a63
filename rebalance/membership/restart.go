package membership

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"time"

	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/rebalance/internal/reporting"
	"github.com/muster-io/muster/registry"
)

// A member with a restart window does not delete its registration when it stops. It moves the key
// to a lease that lasts for the window and that nobody renews. The other members see no change, so
// they claim nothing. A successor with the same id moves the key to its own session. If none comes,
// etcd deletes the key, so no member compares clocks.

// mayReserve reports whether the stop is one after which a successor is expected. After an error,
// the other members should take over at once.
func (m *Membership) mayReserve() bool {
	w, fallible := m.work.(reporting.Fallible)
	failed := m.err != nil || (fallible && w.Failed())
	return m.cfg.RestartWindow > 0 && !failed
}

// reserve turns the registration into a reservation, and reports whether it has done so. If not,
// the caller must delete the registration.
func (m *Membership) reserve(s *registry.Session, departure []registry.Op) bool {
	ctx, cancel := context.WithTimeout(m.ctx, callLimit)
	defer cancel()
	lease, err := m.store.Grant(ctx, max(m.cfg.RestartWindow, registry.MinTTL))
	if err == nil {
		if err = m.moveKeys(ctx, s, lease.ID, departure); err == nil {
			m.log.Info("the member's place is reserved for a successor", "window", lease.TTL)
			return true
		}
		// A write without an answer may have applied, or may yet. Revoking its lease undoes both.
		ctx, cancel := context.WithTimeout(m.ctx, callLimit)
		defer cancel()
		if failure := m.store.Revoke(ctx, lease.ID); failure != nil {
			m.log.Warn("lease is left to expire", "error", failure)
		}
	}
	if !errors.Is(err, errDrained) {
		m.log.Warn("cannot reserve the member's place; the other members take its partitions", "error", err)
	}
	return false
}

// errDrained refuses the reservation of a drained member, whose successor would take no partition.
var errDrained = errors.New("the member is drained")

var errRegistrationChanged = errors.New("the registration was deleted or replaced")

// moveKeys marks the registration as reserved, and puts it under lease. The record of the member's
// offset store goes with it, so that the member still counts for a migration during its restart.
func (m *Membership) moveKeys(ctx context.Context, s *registry.Session, lease registry.LeaseID, departure []registry.Op) error {
	key := m.group.ID(m.cfg.ID)
	read, err := m.store.Txn(ctx, registry.Txn{
		If:   []registry.Cond{registry.HeldBy(key, s.Lease())},
		Then: []registry.Op{registry.Get(key), registry.Get(m.group.Storage(m.cfg.ID)), registry.Get(m.group.Paused())},
	})
	if err != nil {
		return fmt.Errorf("read the registration: %w", err)
	}
	if !read.Succeeded {
		return errRegistrationChanged
	}
	registration, storage, paused := read.Items[0].KVs[0], read.Items[1].KVs, read.Items[2].KVs
	rec, err := registry.ParseConsumer(registration)
	if err != nil {
		return err
	}
	var orders placement.Record
	if len(paused) > 0 {
		orders, _ = placement.Parse(&paused[0]) // the view has reported a bad record
	}
	if rec.Drained != nil || orders.DrainOf(m.cfg.ID, placement.HostOf(m.cfg.ID, rec)) != nil {
		return errDrained
	}
	rec.Reserved, rec.Notice = strconv.FormatInt(time.Now().UnixMilli(), 10), ""
	value, err := registry.Encode(rec)
	if err != nil {
		return err
	}
	puts := append([]registry.Op{registry.Put(key, value, lease)}, departure...)
	for _, kv := range storage {
		puts = append(puts, registry.Put(kv.Key, kv.Value, lease))
	}
	res, err := m.store.Txn(ctx, registry.Txn{If: []registry.Cond{registry.ModifiedAt(key, registration.ModRevision)}, Then: puts})
	if err != nil {
		return fmt.Errorf("write the reservation: %w", err)
	}
	if !res.Succeeded {
		return errRegistrationChanged
	}
	return nil
}

// reservationIn returns the registration that has refused this member's, if it is a reservation.
func reservationIn(err error) (kv registry.KV, rec registry.ConsumerRecord, ok bool) {
	var held *registry.HeldError
	if !errors.As(err, &held) || held.KV.Lease == 0 {
		return kv, rec, false
	}
	rec, err = registry.ParseConsumer(held.KV)
	return held.KV, rec, err == nil && rec.Reserved != ""
}

// replaceReservation moves the reservation kv to the session, or deletes it. In both cases the
// caller registers again, and so learns whether another process was faster.
func (m *Membership) replaceReservation(ctx context.Context, s *registry.Session, kv registry.KV, reserved registry.ConsumerRecord, value []byte) error {
	m.succeeded.Store(int64(s.Lease()))
	op := registry.Put(kv.Key, value, s.Lease())
	if rec, _ := registry.ParseConsumer(registry.KV{Value: value}); !sameSubscription(rec, reserved) {
		// A consumer of Kafka 0.8 watches only the list of ids, and would miss a change in place.
		op = registry.Delete(kv.Key)
	}
	_, err := m.store.Txn(ctx, registry.Txn{If: []registry.Cond{registry.ModifiedAt(kv.Key, kv.ModRevision)}, Then: []registry.Op{op}})
	if err != nil {
		return fmt.Errorf("take the reserved place: %w", err)
	}
	return nil
}

// returnReservation reserves the place again for a successor that stops before it has entered the
// group. The end of its session would otherwise delete the registration that it has taken.
func (m *Membership) returnReservation(s *registry.Session) {
	if m.succeeded.Load() != int64(s.Lease()) {
		return
	}
	// An attempt that is under way could take the new reservation too.
	m.registering.Lock()
	defer m.registering.Unlock()
	m.reserve(s, nil)
}

func sameSubscription(a, b registry.ConsumerRecord) bool {
	return a.Pattern == b.Pattern && a.ExcludesInternal() == b.ExcludesInternal() && maps.Equal(a.Subscription, b.Subscription)
}

// awaitPredecessor waits until the view shows that the registration of another process, held, has
// changed. It returns after the session timeout in any case, because the view may be stalled.
func (m *Membership) awaitPredecessor(s *registry.Session, held registry.KV) {
	m.post(func() {
		if m.session == s {
			m.noteSuccession()
		}
	})
	ctx, cancel := s.Context(m.ctx)
	defer cancel()
	patience := time.NewTimer(m.cfg.SessionTimeout)
	defer patience.Stop()
	for {
		keys := m.seat.view.Snapshot()
		if kv, _ := keys.Get(ViewIDs, held.Key); keys.Revision >= held.ModRevision && kv.ModRevision != held.ModRevision {
			return
		}
		select {
		case <-m.snapshotTaken:
		case <-patience.C:
			return
		case <-ctx.Done():
			return
		}
	}
}

// succession is the wait of a member whose id another process has.
type succession struct{ since, logged time.Duration }

// noteSuccession marks the member as waiting for its id. A long wait is logged as a warning,
// because two processes may have been given one id by mistake.
func (m *Membership) noteSuccession() {
	now := m.store.Now()
	switch w := m.succession; {
	case w == nil:
		m.succession = &succession{now, now}
		m.log.Info("another process has this member's id; waiting until it stops")
	case now-w.logged >= m.cfg.ComplaintPause:
		w.logged = now
		m.log.Warn("another process still has this member's id; waiting until it stops", "since", (now - w.since).Round(time.Second))
	}
}
