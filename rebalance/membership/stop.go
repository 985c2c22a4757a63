package membership

import (
	"cmp"
	"context"
	"time"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/internal/registration"
	"github.com/muster-io/muster/registry"
)

// This file has what only a slow stop needs.

// isInTheWay reports whether a stopping member still works on some partitions, while others of its share are idle.
func (m *Membership) isInTheWay() bool {
	if len(m.owned)+len(m.late) == 0 || len(m.snapshot.Members) < 2 {
		return false
	}
	assignment, err := rebalance.Assign(m.snapshot)
	if err != nil {
		return false // no member claims anything
	}
	for p := range assignment.Of(m.cfg.ID) {
		if m.owned[p] == nil && !m.late[p] && !m.snapshot.Paused[p] {
			return true
		}
	}
	return false
}

// stopLimit returns the time after which a stop ends the ownerships.
func (m *Membership) stopLimit() time.Duration {
	var ofWork time.Duration
	if p, ok := m.work.(ParentWork); ok {
		ofWork = p.StopLimit()
	}
	return cmp.Or(m.cfg.LeaveTimeout, ofWork, DefaultLeaveTimeout)
}

// endLateStop ends all ownerships. Without a LeaveTimeout, each owner key stays until the code of its
// partition has returned, because the next owner would start beside that code.
func (m *Membership) endLateStop() {
	m.warnOfLateStop()
	if m.cfg.LeaveTimeout != 0 || len(m.owned) == 0 {
		m.advance(registration.GiveUp{Err: ErrLeftBehind})
		return
	}
	m.advance(registration.Stop{Err: ErrLeftBehind})
	m.late = map[registry.Partition]bool{}
	for _, o := range m.owned {
		await, attrs := m.followWork(o), m.attrsOf(o)
		m.late[o.Partition] = true
		m.lose(rebalance.Lose{Partition: o.Partition, Token: o.Token, Reason: "the stop has taken too long"})
		m.tasks.Go(func() {
			m.outwaitWork(o, await, attrs)
			m.post(func() {
				delete(m.late, o.Partition)
				if len(m.late) > 0 {
					m.step(rebalance.Drained{Partition: o.Partition, Token: o.Token})
				} else {
					// A release is repeated until it succeeds, whereas this ends in time whatever etcd does.
					m.advance(registration.GiveUp{Err: ErrLeftBehind})
				}
			})
		})
	}
}

// followWork returns the wait for the Drain of a revoked ownership, and for any code that outlasts that Drain.
func (m *Membership) followWork(o *Ownership) Wait {
	drain := WaitFor(o.drained)
	w, outlasts := m.work.(OutlastingWork)
	if !outlasts {
		return drain
	}
	code := w.FollowWork(o.Partition)
	return func(ctx context.Context) bool { return drain(ctx) && code(ctx) }
}

// outwaitWork returns when await is over, the ReleaseTimeout has passed, or the membership closes.
func (m *Membership) outwaitWork(o *Ownership, await Wait, attrs []any) {
	ctx := m.ctx
	if m.cfg.ReleaseTimeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, o.revokedAt.Add(m.cfg.ReleaseTimeout))
		defer cancel()
	}
	for pause := min(WarnAfter, m.cfg.ComplaintPause); ; pause = m.cfg.ComplaintPause {
		round, cancel := context.WithTimeout(ctx, pause)
		returned := await(round)
		cancel()
		if returned || ctx.Err() != nil {
			return
		}
		m.warnings.Waiting("work goes on although its context has ended; the next owner waits until it returns, or this process ends",
			append(attrs, "since", time.Since(o.revokedAt).Round(time.Second))...)
	}
}

// warnOfLateStop says what has used up the time of a stop.
func (m *Membership) warnOfLateStop() {
	attrs := []any{"timeout", m.stopLimit()}
	var failure error
	for _, o := range m.owned {
		switch due, err := m.lastCommit(o); {
		case due:
			failure = cmp.Or(failure, err)
		case m.cfg.LeaveTimeout == 0:
			m.log.Warn("work did not finish in time; ending its context, and waiting until it returns", attrs...)
			return
		default:
			m.log.Warn("work did not finish in time; leaving without it", attrs...)
			return
		}
	}
	m.log.Warn("the last commits or releases were not stored in time; leaving without them", withError(attrs, failure)...)
}
