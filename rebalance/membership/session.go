package membership

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/group/admission"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/vigil"
)

// Joining is tried again after a pause that doubles between these bounds.
const (
	minJoinPause = 100 * time.Millisecond
	maxJoinPause = 2 * time.Second
)

// join starts a goroutine that opens a session and registers, and retries until it succeeds.
// It first writes the departure entry of the former session, if any, and revokes that session,
// whose keys would block the new ones.
func (m *Membership) join(former *registry.Session, departure ...registry.Op) {
	m.tasks.Go(func() {
		m.seat.await(m.ctx)
		if former == nil {
			m.awaitBatch()
		}
		backoff := pause.Backoff{Min: minJoinPause, Max: maxJoinPause, Jitter: true}
		for {
			s, err := m.open(former, departure)
			if err == nil {
				if m.post(func() { m.session = s }) {
					m.register(s, 0)
				} else {
					if err := m.drop(s); err != nil {
						m.log.Warn("lease is left to expire", "error", err)
					}
				}
				return
			}
			if m.ctx.Err() != nil {
				return
			}
			if former == nil && errors.Is(err, registry.ErrPermission) {
				m.post(func() { m.leave(err) }) // a retry would fail too
				return
			}
			m.log.Warn("cannot join, trying again", "error", err)
			if !backoff.Wait(m.ctx) {
				return
			}
		}
	})
}

// drop writes the departure entry, if any, and closes the session.
func (m *Membership) drop(s *registry.Session, departure ...registry.Op) error {
	ctx, cancel := context.WithTimeout(context.Background(), callLimit)
	defer cancel()
	if len(departure) > 0 {
		t := registry.Txn{If: []registry.Cond{registry.HeldBy(m.group.ID(m.cfg.ID), s.Lease())}, Then: departure}
		if _, err := m.store.Txn(ctx, t); err != nil {
			m.log.Debug("cannot write a history entry", "error", err)
		}
	}
	return s.Close(ctx)
}

func (m *Membership) open(former *registry.Session, departure []registry.Op) (*registry.Session, error) {
	if former != nil {
		ctx, cancel := context.WithTimeout(m.ctx, m.patience())
		defer cancel()
		// The entry comes first, so that nobody who sees the keys go takes this member for dead.
		if err := m.recordLoss(ctx, former, departure); err != nil {
			return nil, err
		}
		// With a new profile, the lease may be another user's. It then expires, and the registration waits for that.
		if err := former.Close(ctx); err != nil && !errors.Is(err, registry.ErrPermission) {
			return nil, err
		}
		m.reload()
		_ = m.awaitCalm(m.ctx) // the registration reports a refusal
		m.awaitBatch()
	}
	ctx, cancel := context.WithTimeout(m.ctx, m.patience())
	defer cancel()
	return registry.OpenSession(ctx, m.store, registry.SessionOptions{TTL: m.cfg.SessionTimeout, Logger: m.log})
}

// reload makes the view check whether the registry was restored. If that takes too long, the
// member continues, and starts over when the view finds a restore.
func (m *Membership) reload() {
	ctx, cancel := context.WithTimeout(m.ctx, m.patience())
	defer cancel()
	if err := m.seat.view.Reload(ctx); err != nil {
		m.log.Debug("view is not reloaded yet", "error", err)
	}
}

// holderGrace is how long to wait for a dead process's registration after its lease has run
// out. etcd expires leases a little late.
const holderGrace = 2 * time.Second

// conflict describes another session's registration under this member's id.
type conflict struct {
	lease registry.LeaseID
	until time.Duration // when it will be gone unless it is renewed
}

// alive reports whether the holder of the id must be a live process, and not one that has
// just died. That is so once its lease has outlasted the time that it had left when first
// seen.
func (c *conflict) alive(now time.Duration, held *registry.HeldError) bool {
	if held.KV.Lease == 0 || held.Left == 0 {
		return false
	}
	if c.lease != held.KV.Lease {
		*c = conflict{lease: held.KV.Lease, until: now + held.Left + holderGrace}
	}
	return now > c.until
}

// register creates the member's registration (step 1 of Kafka's consumer registration). lost
// is the revision of a registration that has vanished from the view, or 0. If a live process
// has the same id, a member with a restart window waits for it to stop. Any other member that has
// never been registered leaves with an error.
func (m *Membership) register(s *registry.Session, lost int64) {
	var other conflict
	secret := vigil.NewSecret() // one for all attempts: any of them may have taken effect
	backoff := pause.Backoff{Min: minJoinPause, Max: maxJoinPause, Jitter: true}
	for m.ctx.Err() == nil && s.Alive() {
		value, err := m.record(secret)
		if err != nil {
			m.post(func() { m.leave(err) })
			return
		}
		ctx, cancel := context.WithTimeout(m.ctx, m.patience())
		reg, err := m.registerOnce(ctx, s, value)
		cancel()
		if err == nil {
			if reg.Revision == lost { // the key was never gone: the view is wrong, and would ask again at once
				m.reload()
				pause.Sleep(m.ctx, minJoinPause)
			}
			m.log.Info("registered", "lease", registry.LeaseText(s.Lease()), "rev", reg.Revision)
			m.wasRegistered.Store(true)
			if f := m.cfg.Listener.Registered; f != nil {
				f(m.cfg.ID, s.Lease())
			}
			if !m.awaitCutover(s) {
				return
			}
			m.post(func() {
				if m.session == s {
					m.enter(reg, secret)
				}
			})
			return
		}
		if m.ctx.Err() != nil || errors.Is(err, registry.ErrSessionClosed) {
			return
		}
		if errors.Is(err, registry.ErrPermission) {
			m.post(func() { m.leave(err) }) // a retry would fail too
			return
		}
		if errors.Is(err, registry.ErrGroupProtocol) {
			m.post(func() { m.barred(err) })
			return
		}
		var held *registry.HeldError
		if errors.As(err, &held) {
			err = idInUseError{held}
			if lost != 0 && held.KV.Lease != 0 {
				m.post(func() { m.displaced(s, err) })
				return
			}
			if m.cfg.RestartWindow > 0 && held.KV.Lease != 0 {
				m.awaitPredecessor(s, held.KV)
				continue
			}
			if !m.wasRegistered.Load() && other.alive(m.store.Now(), held) {
				m.post(func() { m.leave(err) })
				return
			}
		}
		m.log.Warn("cannot register, trying again", "error", err)
		m.doubt(s, err)
		backoff.Wait(m.ctx)
	}
}

// An idInUseError reports that another process is registered under the member's id.
type idInUseError struct{ held *registry.HeldError }

func (e idInUseError) Unwrap() error { return e.held }

// Error leaves out the other registration's JSON, which does not help to find its process.
func (e idInUseError) Error() string {
	const what = "another process has this consumer id"
	if e.held.KV.Lease == 0 {
		return fmt.Sprintf("%s: %v", what, e.held)
	}
	return fmt.Sprintf("%s (key %s, lease %s); stop that process, or give each process its own id", what, e.held.KV.Key, registry.LeaseText(e.held.KV.Lease))
}

// enter starts the member's part in the group under a new registration.
func (m *Membership) enter(reg registry.Registration, secret vigil.Secret) {
	s := m.session
	m.registered, m.registeredAt, m.succession = true, reg.Revision, nil
	m.watchMe(s, reg, secret)
	if m.failing != nil && m.reporting != s {
		m.reporting = s
		m.tasks.Go(func() { m.reportFailing(s) })
	}
	// Force a first rebalance (step 5 of Kafka's consumer registration).
	m.step(rebalance.Registered{Registration: reg})
	m.followDrain()
}

// awaitCutover waits while the old ZooKeeper has the group. The member's registration asks for it.
// It returns false if the member stops or the session ends first.
func (m *Membership) awaitCutover(s *registry.Session) bool {
	ctx, cancel := s.Context(m.ctx)
	defer cancel()
	backoff, logged := pause.Backoff{Min: minJoinPause / 4, Max: maxJoinPause / 4, Jitter: true}, false
	warned := false
	for {
		limited, cancel := context.WithTimeout(ctx, m.patience())
		side, err := cutover.ReadToStart(limited, m.store, m.cfg.Root, m.cfg.Group)
		cancel()
		// A group cannot leave Muster while such a member is registered, so one answer is enough.
		waits := !side.Facts(m.cfg.Group).Allows(authority.Join)
		if err == nil && !waits {
			return true
		}
		if waits && !logged {
			m.log.Info("waiting until the group has moved from ZooKeeper to Muster")
			logged = true
		}
		if err != nil && !warned && ctx.Err() == nil {
			m.log.Warn("cannot start yet, trying again", "error", err)
			warned = true
		}
		if !backoff.Wait(ctx) {
			return false
		}
	}
}

func (m *Membership) registerOnce(ctx context.Context, s *registry.Session, value []byte) (reg registry.Registration, err error) {
	m.registering.Lock()
	defer m.registering.Unlock()
	if err := s.Err(); err != nil {
		return reg, err
	}
	key := m.group.ID(m.cfg.ID)
	known, exists := m.seat.view.Snapshot().Get(ViewIDs, key)
	contested := exists && known.Lease != s.Lease()
	if err := m.prepare(ctx, s); err != nil {
		return reg, err
	}
	for {
		reg, err = registry.Register(ctx, m.store, s, key, value)
		switch reservation, rec, reserved := reservationIn(err); {
		case reserved:
			contested = true
			err = m.replaceReservation(ctx, s, reservation, rec, value)
		case errors.Is(err, registry.ErrGroupProtocol):
			err = admission.Ask(ctx, m.store, m.cfg.Root, m.cfg.Group, m.cfg.ID, s.Lease())
		case err == nil && contested:
			// Prepare must not touch the keys of another process with this id, so its first call may
			// have written nothing.
			return reg, m.prepare(ctx, s)
		default:
			return reg, err
		}
		if err != nil {
			return reg, err
		}
	}
}

func (m *Membership) prepare(ctx context.Context, s *registry.Session) error {
	if f := m.cfg.Prepare; f != nil {
		if err := f(ctx, s.Lease()); err != nil {
			return fmt.Errorf("register: %w", err)
		}
	}
	return nil
}

// barred stops a member because the group is a Kafka group that refuses it. This applies to
// a member that has lost its registration too: if it waited, it would take over the group
// whenever the Kafka members all restart. They already read its partitions, so the partitions
// are reported as lost instead of being drained.
func (m *Membership) barred(refusal error) {
	m.registered = false
	m.leave(m.barredError(refusal))
}

func (m *Membership) barredError(refusal error) error {
	return fmt.Errorf("cannot join group %s: %w", m.cfg.Group, refusal)
}

// displaced abandons the session after another process has taken this member's id. The group
// now counts that process, which would wait forever for this member's owner keys. The member
// then behaves as if it had just started with an id that is in use.
func (m *Membership) displaced(s *registry.Session, err error) {
	m.log.Warn("registration was deleted, and its id is in use; giving up all partitions", "error", err)
	if m.session != s || m.leaving {
		return // the partitions are being given up anyway
	}
	m.wasRegistered.Store(false)
	s.Abandon(err)
}

// record returns the value of the registration.
func (m *Membership) record(secret vigil.Secret) ([]byte, error) {
	rec := m.cfg.Subscription.record()
	rec.Timestamp = strconv.FormatInt(time.Now().UnixMilli(), 10)
	if m.drainIn(m.seat.view.Snapshot()) != nil {
		former := rec
		rec = Subscription{Topics: map[string]int32{}}.record()
		rec.Timestamp, rec.Drained = former.Timestamp, &former
	}
	rec.Strategy, rec.Host = m.cfg.Strategies, m.host
	rec.Address, rec.Obeys = m.cfg.Address, true
	if m.vigil != nil {
		rec.Notice = secret.Notice()
	}
	return registry.Encode(rec)
}

// record returns the part of a registration that states the subscription.
func (s Subscription) record() registry.ConsumerRecord {
	rec := registry.ConsumerRecord{Version: 1, Subscription: s.Topics, Pattern: registry.PatternStatic}
	if s.Pattern != "" {
		rec.Subscription, rec.Pattern = map[string]int32{s.Filter: s.Streams}, s.Pattern
		if s.IncludeInternal {
			rec.ExcludeInternalTopics = new(bool)
		}
	}
	return rec
}

// sessionLost ends all ownerships of the session first, and then joins again or finishes
// leaving.
func (m *Membership) sessionLost() {
	former := m.session
	m.watchNoMore(former)
	var departure []registry.Op
	switch {
	case !m.registered:
	case errors.Is(former.Err(), registry.ErrSessionClosed): // a stop took too long
		departure = m.departure(history.Left)
	case !m.leaving && m.wasRegistered.Load():
		departure = m.departure(history.LostSession)
	}
	stopsEarly := m.leaving && !m.registered && m.mayReserve()
	m.session, m.registered, m.succession = nil, false, nil
	clear(m.waits)
	m.step(rebalance.SessionLost{})
	if m.leaving {
		m.tasks.Go(func() {
			if stopsEarly {
				m.returnReservation(former)
			}
			err := m.drop(former, departure...)
			m.post(func() { m.finish(err) })
		})
		return
	}
	m.join(former, departure...)
}

// unregister deletes the registration, which notifies the group, and closes the session. The
// member has no owner keys left at this point.
func (m *Membership) unregister(s *registry.Session, departure []registry.Op) error {
	ctx, cancel := context.WithTimeout(m.ctx, callLimit)
	defer cancel()
	key := m.group.ID(m.cfg.ID)
	t := registry.Txn{
		If:   []registry.Cond{registry.HeldBy(key, s.Lease())},
		Then: append([]registry.Op{registry.Delete(key)}, departure...),
		Else: []registry.Op{registry.Get(key)},
	}
	res, err := m.store.Txn(ctx, t)
	if errors.Is(err, registry.ErrNoSpace) || errors.Is(err, registry.ErrPermission) {
		t.Then = t.Then[:1]
		res, err = m.store.Txn(ctx, t)
	}
	switch {
	case err != nil:
		err = fmt.Errorf("unregister: %w", err)
	case !res.Succeeded && len(res.Items[0].KVs) > 0:
		err = fmt.Errorf("the registration now belongs to another session and was not deleted: %w", &registry.HeldError{KV: res.Items[0].KVs[0]})
	}
	return errors.Join(err, s.Close(ctx))
}
