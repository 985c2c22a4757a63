package rebalance

import (
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
)

// take handles a new snapshot. It computes the share again only if the snapshot differs in
// something that the share depends on.
func (m *Member) take(now time.Duration, s Snapshot) []Action {
	if m.snapshot != nil && s.Revision < m.snapshot.Revision {
		return nil
	}
	if m.adopted != nil && s.Revision < m.adopted.Record {
		s.Target, s.TargetRecord = m.adopted, m.adopted.Record // the snapshot predates this member's record
	}
	before := m.snapshot
	m.snapshot = &s
	// A stale claim waits only for a newer snapshot, so its pause ends here.
	m.retryAt = 0
	if before == nil {
		return m.divide(now)
	}
	target, rest := before.differs(&s)
	if !target && !rest && m.considered == before {
		m.considered = m.snapshot
		if m.refused == "" {
			m.expectTarget(now) // a stale proposal can be repeated with this snapshot
		}
		return nil
	}
	var out []Action
	if !sameMap(before.Incarnations, s.Incarnations) {
		out = m.outlive()
	}
	switch {
	case !rest && m.storm.divideAt != 0:
		return out // the postponed divide will see the new target
	case !rest || m.registration == nil || m.storm.change(now, len(s.Members)):
		return append(out, m.divide(now)...)
	}
	return out
}

// outlive drops the held partitions of topics that were deleted and created again. A position
// in the old topic means nothing in the new one. The member therefore releases them without a
// commit, and claims them again if they are due.
func (m *Member) outlive() []Action {
	var old []registry.Partition
	for p, pt := range m.parts {
		if (pt.state == owned || pt.state == draining) && m.outlived(p, pt.token) {
			old = append(old, p)
		}
	}
	slices.SortFunc(old, registry.ComparePartitions)
	var out []Action
	for _, p := range old {
		pt := m.parts[p]
		pt.state, pt.why = releasing, history.About(history.TopicRecreated, p.Topic)
		m.touch(p)
		out = append(out, Lose{p, pt.token, "topic was deleted and created again"})
	}
	return out
}

// outlived reports whether an owner key is older than its topic.
func (m *Member) outlived(p registry.Partition, token int64) bool {
	return token < m.snapshot.Incarnations[p.Topic] && !m.off.Outlived
}

// divide computes this member's share. These are steps 1 to 7 of the rebalancing algorithm:
// for each subscribed topic, sort its partitions and consumers, and take the slice that
// belongs to this member's place. Assign does that by the strategy that all members agree on.
// All steps use one snapshot, so they see the partitions and consumers of one moment.
func (m *Member) divide(now time.Duration) []Action {
	if m.leaving || m.registration == nil {
		return nil
	}
	s := m.snapshot
	if s.Registered != m.registration.Revision && !m.off.Registration {
		// If the snapshot is older than the registration, a newer one will come. If it is
		// newer, somebody has deleted the registration. The member keeps its partitions,
		// because its lease is alive, and claims nothing until it has registered again.
		if s.Revision > m.registration.Revision && !m.asked {
			m.asked = true
			return []Action{Reregister{}}
		}
		return nil
	}
	m.considered = s
	if !slices.ContainsFunc(s.Members, func(x MemberInfo) bool { return x.ID == m.id }) {
		// The registration exists but cannot be read, so the other members leave this one out.
		m.frozen, m.outdated, m.expecting = false, false, false
		out := m.refuse("")
		m.setShare(nil, history.About(history.Unreadable))
		m.shared = s
		return out
	}
	sticky := Agree(s.Members) == StrategySticky
	m.outdated = sticky && !s.Target.Current(*s)
	m.frozen = m.outdated
	if m.outdated {
		// The member follows the previous target until there is a new one.
		m.expectTarget(now)
		return nil // a refusal stays in force, because the new target may not fit either
	}
	m.expecting = false
	var assignment *Assignment
	var err error
	if sticky {
		assignment = s.Target.Assignment // Assign would check again that the target is current
	} else {
		assignment, err = Assign(*s)
	}
	if err != nil && m.off.Refusal {
		assignment, err = assignRange(*s, StrategyRangeNumeric), nil
	}
	if err != nil {
		m.frozen = true
		return m.refuse(err.Error())
	}
	out := m.refuse("")
	why := history.Of(m.id, history.Joined)
	if m.shared != nil {
		why = Changes(*m.shared, *s)
	}
	m.setShare(assignment.Of(m.id), why)
	m.shared = s
	return append(out, Rebalanced{Revision: s.Revision, Strategy: assignment.Strategy,
		Members: len(s.Members), Share: len(m.share), Reason: history.Reason(m.id, why), Kind: kindOf(why)})
}

// refuse reports why the group cannot be divided. An empty reason reports that it can be
// again.
func (m *Member) refuse(reason string) []Action {
	if reason == m.refused {
		return nil
	}
	m.refused = reason
	return []Action{Refused{Reason: reason}}
}

// setShare replaces the share, and gives the causes to each partition that changes.
func (m *Member) setShare(share map[registry.Partition]int32, why []history.Cause) {
	for p := range m.share {
		if _, still := share[p]; !still {
			m.changed(p, why)
		}
	}
	for p, stream := range share {
		if before, was := m.share[p]; !was || before != stream {
			if m.parts[p] == nil {
				m.parts[p] = &part{}
			}
			m.changed(p, why)
		}
	}
	m.share = share
}

func (m *Member) changed(p registry.Partition, why []history.Cause) {
	if pt := m.parts[p]; pt != nil {
		pt.why = why
	}
	m.touch(p)
}

// leave starts to release all partitions.
func (m *Member) leave() {
	m.leaving = true
	m.storm.divideAt, m.expecting, m.frozen = 0, false, false
	// Leaving does not wait for the pause after an earlier failure.
	m.retryAt, m.retrying = 0, minRetryPause
	m.setShare(nil, history.Of(m.id, history.Left))
	for p := range m.parts {
		m.touch(p)
	}
}

// isMember reports whether a thread belongs to a member of the newest snapshot.
func (m *Member) isMember(thread string) bool {
	_, _, ok := ParseThread(thread, func(id string) bool {
		// A caller that builds its own snapshots may list the members in any order.
		return slices.ContainsFunc(m.snapshot.Members, func(x MemberInfo) bool { return x.ID == id })
	})
	return ok
}
