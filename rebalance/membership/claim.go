package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/internal/registration"
	"github.com/muster-io/muster/registry"
)

// patience bounds a call that is repeated until it succeeds.
func (m *Membership) patience() time.Duration { return registration.Patience(m.cfg.SessionTimeout) }

// callContext returns the context for such a call, if its answer is of no use after the session.
func (m *Membership) callContext(s *registry.Session) (context.Context, context.CancelFunc) {
	session, endSession := s.Context(m.ctx)
	ctx, cancel := context.WithTimeout(session, m.patience())
	return ctx, func() { cancel(); endSession() }
}

// longOwnerBytes is about the size from which a full claim exceeds etcd's request limit.
const longOwnerBytes = 3000

// claim creates the member's new owner keys (step 9 of Kafka's rebalancing algorithm). If the
// previous owner still holds a key, the member asks for a watch on it and waits. owned is the
// number of partitions that the member has already.
func (m *Membership) claim(s *registry.Session, a rebalance.Claim, owned int, note registry.Note) {
	ctx, cancel := m.callContext(s)
	defer cancel()
	claims := make([]registry.OwnerClaim, len(a.Wants))
	for i, w := range a.Wants {
		claims[i] = registry.OwnerClaim{Key: m.group.Owner(w.Partition), Value: []byte(rebalance.ThreadID(m.cfg.ID, w.Stream)),
			Topic: m.cfg.Root.Topic(w.Partition.Topic), Incarnation: a.Incarnations[w.Partition.Topic]}
	}
	guard := registry.Guard{Registration: a.Registration, IDs: m.group.IDs(), Snapshot: a.Snapshot, LeaseKeys: owned}
	guard.Paused, guard.PausedRevision = m.group.Paused(), a.Paused
	if a.Target != 0 {
		// The target record defines the share, even if other members have registered since.
		// Checking the registrations too would make etcd read them all for every claim.
		guard.IDs = ""
		guard.Target, guard.TargetRevision = m.group.Target(), a.Target
	}
	if a.Confirm {
		guard.IDs = ""
	}
	results, revision, err := m.claimPermitted(ctx, s, guard, claims, note)
	confirm := a.Confirm && slices.ContainsFunc(results, func(r registry.ClaimResult) bool { return r.Holder == nil && !isDenied(r) })
	if confirm {
		// The view sees a registration whoever has written it, which no cheap condition does.
		if behind := m.seat.view.CatchUp(ctx, revision); behind != nil {
			results, err = nil, fmt.Errorf("confirm the claim: the view is %w", behind)
		}
	}
	answer := rebalance.ClaimAnswered{Number: a.Number, Revision: revision, Stale: errors.Is(err, registry.ErrStale)}
	answer.Unknown = err != nil && !answer.Stale
	m.meter.claimed(len(claims), results, answer)
	for i, r := range results {
		o := rebalance.ClaimOutcome{Mine: r.Holder == nil, Token: r.Token, Stream: a.Wants[i].Stream, Revision: r.Revision}
		if string(r.Value) != string(claims[i].Value) {
			o.Stream = -1
		}
		if r.Holder != nil {
			o.Holder = string(r.Holder.KV.Value)
		}
		if isDenied(r) {
			o = rebalance.ClaimOutcome{Denied: true}
		}
		answer.Outcomes = append(answer.Outcomes, o)
	}
	if answer.Unknown && s.Alive() {
		if n := len(m.group.Owners()) + len(m.cfg.ID); n > longOwnerBytes {
			err = fmt.Errorf("%w; group and member id take %d bytes for each partition, so try shorter names", err, n)
		}
		m.log.Warn("claim failed, trying again", "error", err)
		m.doubt(s, err)
	}
	m.post(func() {
		if confirm {
			m.takeSnapshot()
		}
		if m.session != s {
			return
		}
		for i, r := range results {
			m.noteWait(a.Wants[i].Partition, r.Holder)
		}
		if answer.Stale {
			m.log.Debug("claim was stale", "rev", a.Snapshot)
		}
		m.step(answer)
	})
	m.prune(ctx)
}

// claimPermitted is like registry.Claim, but gives an empty result for each partition that the member has no right to.
// etcd refuses a transaction as a whole, so one such topic, which a filter may match any day, would stall all others.
func (m *Membership) claimPermitted(ctx context.Context, s *registry.Session, guard registry.Guard, claims []registry.OwnerClaim, note registry.Note) ([]registry.ClaimResult, int64, error) {
	results, revision, err := registry.Claim(ctx, m.store, s.Lease(), guard, claims, note)
	if !errors.Is(err, registry.ErrPermission) {
		return results, revision, err
	}
	m.log.Warn("claim denied; the member reads its other topics, and tries again", "error", err)
	for owned := guard.LeaseKeys; len(results) < len(claims); {
		part := claims[len(results):]
		if end := slices.IndexFunc(part, func(c registry.OwnerClaim) bool { return c.Topic != part[0].Topic }); end > 0 {
			part = part[:end]
		}
		guard.LeaseKeys = owned + len(results)
		decided, at, err := registry.Claim(ctx, m.store, s.Lease(), guard, part, note)
		results, revision = append(results, decided...), max(revision, at)
		if err != nil && !errors.Is(err, registry.ErrPermission) {
			return results, revision, err
		}
		results = append(results, make([]registry.ClaimResult, len(part)-len(decided))...)
	}
	return results, revision, nil
}

func isDenied(r registry.ClaimResult) bool { return r.Holder == nil && r.Token == 0 }

// retireToken deletes the owner key of a refused token, in case it still exists. A coordinator refuses the
// owner too once somebody has sent its token with a higher sequence number, and only a new key ends that.
func (m *Membership) retireToken(o *Ownership) {
	ctx, cancel := context.WithTimeout(m.ctx, m.patience())
	defer cancel()
	// After a failure, the token is refused again.
	_, _ = registry.Release(ctx, m.store, 0, []registry.OwnerRelease{{Key: m.group.Owner(o.Partition), Token: o.Token}}, nil)
}

// propose writes the group's target record.
func (m *Membership) propose(s *registry.Session, a rebalance.Propose) {
	answer := m.writeTarget(s, a)
	m.post(func() {
		if m.session == s {
			m.step(answer)
		}
	})
}

func (m *Membership) writeTarget(s *registry.Session, a rebalance.Propose) rebalance.ProposeAnswered {
	ctx, cancel := m.callContext(s)
	defer cancel()
	guard := registry.Guard{Registration: a.Registration, IDs: m.group.IDs(), Snapshot: a.Snapshot}
	revision, err := registry.WriteTarget(ctx, m.store, guard, m.group.Target(), a.Value, a.Replace)
	stale := errors.Is(err, registry.ErrStale)
	if err != nil && !stale && s.Alive() {
		m.log.Warn("target was not written, trying again", "error", err)
	}
	return rebalance.ProposeAnswered{Number: a.Number, Revision: revision, Stale: stale, Unknown: err != nil && !stale}
}

// doubt ends the session if err says that its lease is gone, without waiting for the next
// renewal to say the same.
func (m *Membership) doubt(s *registry.Session, err error) {
	if errors.Is(err, registry.ErrLeaseNotFound) {
		s.Abandon(registry.ErrLeaseGone)
	}
}

// release deletes the member's old owner keys (step 8 of Kafka's rebalancing algorithm).
func (m *Membership) release(s *registry.Session, a rebalance.Release, note registry.Note) {
	ctx, cancel := m.callContext(s)
	defer cancel()
	list := make([]registry.OwnerRelease, len(a.Held))
	for i, h := range a.Held {
		list[i] = registry.OwnerRelease{Key: m.group.Owner(h.Partition), Token: h.Token}
	}
	_, err := registry.Release(ctx, m.store, s.Lease(), list, note)
	if errors.Is(err, registry.ErrPermission) {
		m.log.Warn("release denied; the member ends its session, which frees its partitions", "error", err)
		s.Abandon(err)
	} else if err != nil && s.Alive() {
		m.log.Warn("release failed, trying again", "error", err)
	}
	m.post(func() {
		if m.session == s {
			m.step(rebalance.ReleaseAnswered{Number: a.Number, Failed: err != nil})
		}
	})
	m.prune(ctx)
}

// wait describes a partition that is assigned to this member while another still holds it.
type wait struct {
	since  time.Duration
	holder *registry.HeldError
	warned time.Duration
}

// noteWait records that the member waits for holder to release p. A nil holder ends the wait.
func (m *Membership) noteWait(p registry.Partition, holder *registry.HeldError) {
	w := m.waits[p]
	switch {
	case holder == nil:
		delete(m.waits, p)
		return
	case w == nil:
		w = &wait{since: m.store.Now()}
		m.waits[p] = w
	}
	w.holder = holder
	m.log.Debug("waiting for the owner to release", "topic", p.Topic, "partition", p.Name(), "owner", string(holder.KV.Value))
	if f := m.cfg.Listener.Waiting; f != nil {
		m.callBack(func() { f(p, string(holder.KV.Value)) })
	}
}

// warnOfWaits logs each partition for which the member has waited longer than a dead owner's
// lease would last. The member keeps waiting.
func (m *Membership) warnOfWaits() {
	now := m.store.Now()
	for p, w := range m.waits {
		if now-w.since < m.cfg.SessionTimeout || w.warned != 0 && now-w.warned < m.cfg.ComplaintPause {
			continue
		}
		w.warned = now
		m.warnings.Waiting("the previous owner has not released the partition", "topic", p.Topic, "partition", p.Name(),
			"since", (now - w.since).Round(time.Second), "holder", w.holder)
	}
}
