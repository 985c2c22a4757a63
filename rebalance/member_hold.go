package rebalance

import (
	"cmp"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
)

// reconcile compares each partition that changed in this Step with the member's assignment. It
// returns the actions that give up the partitions no longer assigned to the member, and then
// those that claim the newly assigned ones (steps 8 and 9 of Kafka 0.8's rebalancing
// algorithm).
func (m *Member) reconcile(now time.Duration) []Action {
	touched := m.touched
	m.touched = nil
	if m.registration == nil {
		return nil
	}
	var out []Action
	slices.SortFunc(touched, registry.ComparePartitions)
	for _, p := range slices.Compact(touched) {
		delete(m.wanting, p)
		delete(m.giving, p)
		pt := m.parts[p]
		if pt == nil {
			continue
		}
		stream, due := m.share[p]
		switch {
		case pt.state == owned && (!due || stream != pt.stream):
			// A partition is also revoked when it moves between two streams of this member, because
			// its owner key names the stream.
			pt.state = draining
			out = append(out, Revoke{p, pt.token})
		case pt.state == releasing:
			m.giving[p] = struct{}{}
		case pt.state == idle && due:
			m.wanting[p] = struct{}{}
		case pt.state == idle && !due && pt.doubt:
			// The partition is no longer assigned to this member, but a claim whose reply was lost
			// may have created its owner key. Delete the key if it is this member's.
			pt.state, pt.token = releasing, 0
			m.giving[p] = struct{}{}
		case (pt.state == idle || pt.state == waiting) && !due && !pt.suspect:
			out = append(out, m.forget(p, pt)...)
		}
	}
	out = append(out, m.sendRelease(now)...)
	out = append(out, m.sendClaim(now)...)
	return append(out, m.sayLeft()...)
}

// maxGather is the longest time for which a release or a claim waits for further partitions.
const maxGather = 20 * time.Millisecond

// gathers reports whether a request waits for the partitions that are still in the given state, and
// keeps its deadline in by. In a large group most members move several partitions at once. Their events
// come one by one, and a request for the first alone would double etcd's writes.
func (m *Member) gathers(now time.Duration, by *time.Duration, pending partState) bool {
	deadline := cmp.Or(*by, now+maxGather)
	*by = 0
	if now >= deadline || m.snapshot == nil || !m.inLargeGroup() {
		return false
	}
	for _, pt := range m.parts {
		if pt.state == pending {
			*by = deadline
			return true
		}
	}
	return false
}

// sendRelease asks the driver to delete the owner keys of the partitions that the member has
// given up and stopped processing (step 8 of Kafka 0.8's rebalancing algorithm).
func (m *Member) sendRelease(now time.Duration) []Action {
	if len(m.giving) == 0 || m.release != nil || m.retryAt != 0 {
		m.releaseBy = 0
		return nil
	}
	if m.gathers(now, &m.releaseBy, draining) {
		return nil
	}
	m.number++
	m.release = &Release{Number: m.number}
	var why reasons
	for p := range m.giving {
		m.release.Held = append(m.release.Held, Held{p, m.parts[p].token})
	}
	clear(m.giving)
	slices.SortFunc(m.release.Held, func(a, b Held) int { return registry.ComparePartitions(a.Partition, b.Partition) })
	for _, h := range m.release.Held {
		why.add(m.parts[h.Partition].why)
	}
	m.release.Causes, m.release.Reason = history.Join(m.id, why)
	return []Action{*m.release}
}

// sendClaim asks the driver to create the owner keys of the partitions that are assigned to the
// member and may be free (step 9 of Kafka 0.8's rebalancing algorithm). It sends nothing while
// the assignment is about to change, because a rebalance is postponed or a new sticky
// assignment is awaited.
func (m *Member) sendClaim(now time.Duration) []Action {
	if len(m.wanting) == 0 || m.claim != nil || m.retryAt != 0 || m.claimAt != 0 ||
		m.frozen || m.snapshot == nil || m.considered != m.snapshot {
		m.claimBy = 0
		return nil
	}
	if m.gathers(now, &m.claimBy, waiting) {
		return nil
	}
	m.number++
	m.claim = &Claim{Number: m.number, Registration: *m.registration, Snapshot: m.snapshot.Revision,
		Incarnations: m.snapshot.Incarnations, Paused: m.snapshot.PausedRecord}
	if followsTarget(m.snapshot.Members) && !m.off.Target {
		m.claim.Target = m.snapshot.Target.Record
	}
	m.claim.Confirm = m.inLargeGroup()
	for p := range m.wanting {
		m.claim.Wants = append(m.claim.Wants, Want{p, m.share[p]})
	}
	clear(m.wanting)
	slices.SortFunc(m.claim.Wants, func(a, b Want) int { return registry.ComparePartitions(a.Partition, b.Partition) })
	var why reasons
	for _, w := range m.claim.Wants {
		pt := m.parts[w.Partition]
		pt.state, pt.stream = claiming, w.Stream
		why.add(pt.why)
	}
	m.claim.Causes, m.claim.Reason = history.Join(m.id, why)
	return []Action{*m.claim}
}

// sayLeft returns Left once a leaving member holds nothing and has no request under way.
func (m *Member) sayLeft() []Action {
	if !m.leaving || m.left || m.claim != nil || m.release != nil {
		return nil
	}
	for _, pt := range m.parts {
		if pt.held() || pt.state == claiming || pt.doubt {
			return nil
		}
	}
	m.left = true
	return []Action{Left{}}
}

func (m *Member) drained(e Drained) []Action {
	pt := m.parts[e.Partition]
	if pt == nil || pt.state != draining || pt.token != e.Token && !m.off.Token {
		return nil
	}
	if stream, due := m.share[e.Partition]; due && stream == pt.stream && !m.leaving {
		// The partition was assigned back to this stream while it was being revoked. Its owner key
		// still exists, so delivery resumes.
		pt.state = owned
		return []Action{Deliver{Want{e.Partition, stream}, pt.token}}
	}
	pt.state = releasing
	m.touch(e.Partition)
	return nil
}

func (m *Member) watch(p registry.Partition, pt *part, after int64) []Action {
	if pt.watched {
		return nil
	}
	pt.watched = true
	return []Action{Watch{p, after}}
}

func (m *Member) forget(p registry.Partition, pt *part) []Action {
	delete(m.parts, p)
	if pt.watched {
		return []Action{Unwatch{p}}
	}
	return nil
}

// reasons collects, for the group's history, the distinct reasons why the partitions of one
// Claim or Release move.
type reasons [][]history.Cause

func (r *reasons) add(why []history.Cause) {
	const most = 3 // a longer reason is hard to read
	same := func(other []history.Cause) bool { return slices.EqualFunc(why, other, history.Equal) }
	if len(why) > 0 && len(*r) < most && !slices.ContainsFunc(*r, same) {
		*r = append(*r, why)
	}
}
