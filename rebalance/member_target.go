package rebalance

import "time"

// With the strategy sticky, all members follow the target record, and any of them may write
// it. They take turns, so that a change costs one proposal. The member with the lowest id
// proposes at once, and each other member only if no new target exists when its turn comes.
const (
	firstTurn = 50 * time.Millisecond
	nextTurn  = 25 * time.Millisecond
	lastTurn  = 2 * time.Second
)

// turn is how long a member waits for those with lower ids.
func turn(rank int) time.Duration {
	if rank == 0 {
		return 0
	}
	return min(firstTurn+time.Duration(rank-1)*nextTurn, lastTurn)
}

// record returns the mod-revision of the snapshot's target record, even an unreadable one. It
// returns 0 if there is none.
func (s *Snapshot) record() int64 {
	if s.Target != nil {
		return s.Target.Record
	}
	return s.TargetRecord
}

// expectTarget sets the time at which this member proposes a target. The wait starts again
// only when the record changes. Such a change shows that another member is proposing, even if
// its target is already outdated.
func (m *Member) expectTarget(now time.Duration) {
	if !m.outdated || m.proposal != nil {
		return
	}
	rank := 0
	for _, x := range m.snapshot.Members {
		if x.ID < m.id {
			rank++
		}
	}
	at := now + turn(rank)
	if record := m.snapshot.record(); !m.expecting || at < m.proposeAt || record != m.awaited {
		m.expecting, m.proposeAt, m.awaited = true, at, record
	}
}

// propose sends the next target when it is this member's turn.
func (m *Member) propose(now time.Duration) []Action {
	if !m.expecting || now < m.proposeAt || m.proposal != nil {
		return nil
	}
	m.expecting = false
	if m.considered != m.snapshot {
		return nil // the postponed divide sets a new time
	}
	target := NextTarget(*m.snapshot)
	value, err := target.Encode()
	if err != nil {
		// No other member could write it either; another snapshot may make it fit.
		return m.refuse(err.Error())
	}
	m.number++
	m.proposal = &Propose{Number: m.number, Target: target, Value: value, Replace: m.snapshot.record(),
		Registration: *m.registration, Snapshot: m.snapshot.Revision}
	return append(m.refuse(""), *m.proposal)
}

func (m *Member) proposeAnswered(now time.Duration, e ProposeAnswered) []Action {
	p := m.proposal
	if p == nil || p.Number != e.Number {
		return nil
	}
	m.proposal = nil
	if e.Stale || e.Unknown {
		m.expectTarget(now)
		if m.expecting && m.snapshot.Revision == p.Snapshot {
			// A proposal from the same snapshot would probably fail again.
			m.proposeAt = max(m.proposeAt, now+m.retrying)
			m.retrying = min(2*m.retrying, maxRetryPause)
		}
		return nil
	}
	m.retrying = minRetryPause
	if m.snapshot.Revision >= e.Revision {
		m.expectTarget(now)
		return nil // the snapshot has this record or a later one
	}
	written := *p.Target
	written.Record = e.Revision
	m.adopted = &written
	s := *m.snapshot
	s.Target, s.TargetRecord = m.adopted, e.Revision
	m.snapshot = &s
	if m.storm.divideAt != 0 {
		return nil // the postponed divide will use the new target
	}
	return m.divide(now)
}
