package rebalance

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
)

// take handles a new snapshot of the group. It recomputes the member's assignment only if the
// snapshot differs in something that the assignment depends on.
func (m *Member) take(now time.Duration, s Snapshot) []Action {
	if m.snapshot != nil && s.Revision < m.snapshot.Revision {
		return nil
	}
	if m.adopted != nil && s.Revision < m.adopted.Record {
		s.Target, s.TargetRecord = m.adopted, m.adopted.Record // the snapshot predates the sticky assignment that this member wrote
	}
	before := m.snapshot
	m.snapshot = &s
	// Allow a retry at once: a claim that etcd refused because the group had changed was waiting
	// only for a newer snapshot.
	m.retryAt = 0
	if before == nil {
		return m.divide(now)
	}
	return append(m.followPauses(before.Paused), m.followGroup(now, before)...)
}

// followPauses applies changed pauses to the member's share. It does not wait for a rebalance,
// because a pause must hold even while the group is changing or cannot be divided.
func (m *Member) followPauses(before map[registry.Partition]bool) []Action {
	paused := m.snapshot.Paused
	if sameMap(before, paused) || m.off.Pause {
		return nil
	}
	share, changed := withoutPaused(m.assigned, paused), ""
	for p := range m.assigned {
		if before[p] == paused[p] {
			continue
		}
		changed = history.Paused
		if before[p] {
			changed = history.Resumed
		}
		m.parts[p] = cmp.Or(m.parts[p], &part{})
		m.changed(p, history.About(changed))
	}
	m.share = share
	if changed == "" {
		return nil
	}
	return []Action{Rebalanced{Revision: m.snapshot.Revision, Strategy: m.assignment.Strategy, Members: len(m.snapshot.Members),
		Share: len(share), Reason: "the pauses have changed", Kind: CauseTarget}}
}

func withoutPaused(assigned map[registry.Partition]int32, paused map[registry.Partition]bool) map[registry.Partition]int32 {
	if len(paused) == 0 {
		return assigned
	}
	share := maps.Clone(assigned)
	maps.DeleteFunc(share, func(p registry.Partition, _ int32) bool { return paused[p] })
	return share
}

// followGroup rebalances, now or later, if the members or topics have changed since before.
func (m *Member) followGroup(now time.Duration, before *Snapshot) []Action {
	s := m.snapshot
	target, rest := before.differs(s)
	if !target && !rest && m.considered == before {
		m.considered = m.snapshot
		if m.refused == "" {
			m.expectTarget(now) // a refused write of the sticky assignment can be retried with this snapshot
		}
		return nil
	}
	var out []Action
	if !sameMap(before.Incarnations, s.Incarnations) {
		out = m.outlive()
	}
	switch {
	case !rest && m.storm.divideAt != 0:
		return out // a rebalance is already scheduled, and will see any new sticky assignment
	case rest && m.inLargeGroup() && onlyJoins(before, s) && m.awaitJoins(now):
		return out
	case !rest || m.registration == nil || m.storm.change(now, len(s.Members)):
		return append(out, m.divide(now)...)
	}
	return out
}

// maxSmallGroup is the size of the largest group in which etcd checks all registrations for each
// claim, and in which a join is followed at once.
const maxSmallGroup = 32

// inLargeGroup reports whether the group is large and has no sticky assignment. A join then moves
// partitions between most of its members.
func (m *Member) inLargeGroup() bool {
	members := m.snapshot.Members
	large := len(members) > maxSmallGroup || m.off.Small
	return large && !followsTarget(members)
}

// onlyJoins reports whether new members are the only difference between two snapshots.
func onlyJoins(before, after *Snapshot) bool {
	gone, joined, resubscribed := memberChanges(before.Members, after.Members)
	return len(joined) > 0 && len(gone)+len(resubscribed)+len(topicChanges(*before, *after)) == 0
}

// awaitJoins postpones the rebalance after a join in a large group, because more may follow. It
// reports false if the member must not wait. Waiting stops no partition, because all keep theirs.
func (m *Member) awaitJoins(now time.Duration) bool {
	if m.registration == nil || m.leaving || !m.inLargeGroup() {
		return false
	}
	m.storm.join(now, len(m.snapshot.Members))
	return true
}

// outlive drops the held partitions of topics that were deleted and created again. An offset in
// the old topic means nothing in the new one. The member therefore releases the partitions
// without a commit, and claims them again if they are still assigned to it.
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

// outlived reports whether the owner key with the create revision token is older than p's
// topic, and so belongs to a deleted topic of the same name.
func (m *Member) outlived(p registry.Partition, token int64) bool {
	return token < m.snapshot.Incarnations[p.Topic] && !m.off.Outlived
}

// divide computes which partitions are assigned to this member. These are steps 1 to 7 of Kafka
// 0.8's rebalancing algorithm: for each subscribed topic, sort its partitions and consumers,
// and take the slice at this member's position. Assign does that by the strategy that all
// members agree on. All steps use one snapshot, so they see the partitions and consumers of one
// moment.
func (m *Member) divide(now time.Duration) []Action {
	if m.leaving || m.registration == nil {
		return nil
	}
	s := m.snapshot
	if s.Registered != m.registration.Revision && !m.off.Registration {
		// The snapshot does not show this member's registration. If the snapshot is older than the
		// registration, a newer one will come. Otherwise somebody has deleted the registration. The
		// member keeps its partitions, because its lease is alive, and claims nothing until it has
		// registered again.
		if s.Revision > m.registration.Revision && !m.asked {
			m.asked = true
			return []Action{Reregister{}}
		}
		return nil
	}
	m.considered = s
	if !slices.ContainsFunc(s.Members, func(x MemberInfo) bool { return x.ID == m.id }) {
		// This member's registration exists but cannot be read, so the other members assign it no
		// partitions.
		m.frozen, m.outdated, m.expecting = false, false, false
		out := m.refuse("")
		m.setShare(nil, history.About(history.Unreadable))
		m.shared = s
		return out
	}
	sticky := followsTarget(s.Members)
	m.outdated = sticky && !s.Target.Current(*s)
	m.frozen = m.outdated
	if m.outdated {
		// The stored sticky assignment no longer fits the group. The member keeps its partitions
		// until some member has written a new one.
		m.expectTarget(now)
		return nil // an earlier Refused stands, because the next assignment may be too large to store too
	}
	m.expecting = false
	var assignment *Assignment
	var err error
	if sticky {
		assignment = s.Target.Assignment // Assign would check again that the stored assignment fits the group
	} else {
		assignment, err = Assign(*s)
	}
	if err != nil && m.off.Refusal {
		assignment, err = newLineup(*s).divideByRange(strategyOf(StrategyRangeNumeric)), nil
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
	if m.inLargeGroup() {
		out = append(out, m.lookFirst(now)...)
	}
	m.shared, m.assignment = s, assignment
	return append(out, Rebalanced{Revision: s.Revision, Strategy: assignment.Strategy,
		Members: len(s.Members), Share: len(m.share), Reason: history.Reason(m.id, why), Kind: kindOf(why)})
}

// lookPatience is how long a member waits for a new watch to tell who holds a partition. After
// that it claims, because a driver need not report a key that has not changed.
const lookPatience = time.Second

// lookFirst watches the newly assigned partitions that another member probably holds, instead of
// claiming them. Such a claim would nearly always come before the release, and a refused claim is
// a write to etcd, which the watch is not.
func (m *Member) lookFirst(now time.Duration) []Action {
	var out []Action
	slices.SortFunc(m.touched, registry.ComparePartitions)
	for _, p := range m.touched {
		pt := m.parts[p]
		if _, due := m.share[p]; !due || pt.state != idle || pt.watched {
			continue
		}
		if m.assignment != nil {
			if former, ok := m.assignment.Owner(p); !ok || !m.isMember(former) || m.isSelf(former) {
				continue
			}
		}
		pt.state, pt.token = waiting, 0
		out = append(out, m.watch(p, pt, 0)...)
		m.lookUntil = cmp.Or(m.lookUntil, now+lookPatience)
	}
	return out
}

// stopLooking claims the partitions of lookFirst whose watches have said nothing.
func (m *Member) stopLooking() {
	m.lookUntil = 0
	for p, pt := range m.parts {
		if pt.state == waiting && pt.seen == 0 {
			pt.state = idle
			m.touch(p)
		}
	}
}

// isSelf reports whether a thread is one of this member's.
func (m *Member) isSelf(thread string) bool {
	_, _, ok := ParseThread(thread, func(id string) bool { return id == m.id })
	return ok
}

// refuse returns a Refused action with the reason why the group's partitions cannot be
// assigned, unless that reason was the last one reported. An empty reason says that they can be
// assigned again.
func (m *Member) refuse(reason string) []Action {
	if reason == m.refused {
		return nil
	}
	m.refused = reason
	return []Action{Refused{Reason: reason}}
}

// setShare replaces the set of partitions assigned to the member, and records why as the cause
// for each partition that is added, removed or moved to another stream.
func (m *Member) setShare(assigned map[registry.Partition]int32, why []history.Cause) {
	share := assigned
	if len(assigned) > 0 {
		share = withoutPaused(assigned, m.snapshot.Paused)
	}
	m.assigned = assigned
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
	m.storm.cancel()
	m.expecting, m.frozen = false, false
	// Release the partitions at once, even if an earlier failure has started a pause before the
	// next retry.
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
