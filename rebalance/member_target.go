package rebalance

import "time"

// With the sticky strategy, all members follow one assignment stored in etcd, the target, and
// any of them may write the next. They take turns, so that a change of the group costs one
// write. The member with the lowest id writes at once, and each other member only if no new
// target exists when its turn comes.
const (
	firstTurn = 50 * time.Millisecond
	nextTurn  = 25 * time.Millisecond
	lastTurn  = 2 * time.Second
)

// turn returns how long a member waits for others to write a new sticky assignment before it
// writes one itself. rank is the number of members with lower ids.
func turn(rank int) time.Duration {
	if rank == 0 {
		return 0
	}
	return min(firstTurn+time.Duration(rank-1)*nextTurn, lastTurn)
}

// record returns the mod-revision of the key that stores the group's sticky assignment, even if
// its value is unreadable. It returns 0 if the key does not exist.
func (s *Snapshot) record() int64 {
	if s.Target != nil {
		return s.Target.Record
	}
	return s.TargetRecord
}

// expectTarget schedules this member's write of a new sticky assignment, if the stored one is
// outdated. Further changes of the group do not postpone the write. A change of the stored
// assignment does, even if the new one is outdated too, because it shows that another member is
// writing.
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

// propose computes the next sticky assignment and asks the driver to store it, once this member
// has waited long enough for others to do so.
func (m *Member) propose(now time.Duration) []Action {
	if !m.expecting || now < m.proposeAt || m.proposal != nil {
		return nil
	}
	m.expecting = false
	if m.considered != m.snapshot {
		return nil // a rebalance is already scheduled, and will set proposeAt again
	}
	target := NextTarget(*m.snapshot)
	value, err := target.Encode()
	if err != nil {
		// The assignment cannot be stored, usually because it is too large. Every other member
		// would fail alike, so report the error and wait: a later change of the group may make the
		// assignment small enough.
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
			// Back off, because writing an assignment computed from the same snapshot would probably
			// fail again.
			m.proposeAt = max(m.proposeAt, now+m.retrying)
			m.retrying = min(2*m.retrying, maxRetryPause)
		}
		return nil
	}
	m.retrying = minRetryPause
	if m.snapshot.Revision >= e.Revision {
		m.expectTarget(now)
		return nil // the snapshot already has the assignment just written, or a later one
	}
	written := *p.Target
	written.Record = e.Revision
	m.adopted = &written
	s := *m.snapshot
	s.Target, s.TargetRecord = m.adopted, e.Revision
	m.snapshot = &s
	if m.storm.divideAt != 0 {
		return nil // a rebalance is already scheduled, and will use the assignment just written
	}
	return m.divide(now)
}
