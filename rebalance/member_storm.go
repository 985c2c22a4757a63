package rebalance

import "time"

// The member rebalances at once after a single change of the group. In a storm of changes, as
// when many members join, it skips snapshots, because claims based on them would be outdated
// before they reach etcd. It then rebalances at most once per pause. The pause doubles while
// changes keep coming, and is reset after stormCalm pauses without a change.
const (
	minStormPause = 5 * time.Millisecond
	stormCalm     = 4 // pauses without a change that end a storm
)

// longestPause returns the longest time for which a member delays a rebalance or a claim while
// its group changes rapidly. The delay spares etcd claims that it would refuse as outdated. A
// larger group sends more of those, so it waits longer; a small group does not wait.
func longestPause(members int) time.Duration {
	const each, most = 500 * time.Microsecond, 200 * time.Millisecond
	if longest := time.Duration(members) * each; longest >= minStormPause {
		return min(longest, most)
	}
	return 0
}

// storm limits how often a member recomputes its assignment while the group changes rapidly.
type storm struct {
	pause     time.Duration
	longest   time.Duration // bounds pause
	changedAt time.Duration // when the group last changed
	dividedAt time.Duration // when the assignment was last computed
	divideAt  time.Duration // when a postponed computation will run; 0 if there is none
	// joinsUntil is set while the computation waits for more joins, and is when it stops waiting.
	joinsUntil time.Duration
}

// maxJoinPauses bounds how long joins can postpone a rebalance: 2 s in the largest groups. A
// consumer of Kafka 0.8 gives up if it does not get its partitions within 6 s.
const maxJoinPauses = 10

// join notes a join, and postpones the computation until joins have paused.
func (s *storm) join(now time.Duration, members int) {
	s.longest, s.changedAt = longestPause(members), now
	pause := max(s.longest, minStormPause)
	if s.divideAt == 0 {
		s.joinsUntil = now + maxJoinPauses*pause
	}
	if s.joinsUntil != 0 { // otherwise another change is waiting, which must not wait longer
		s.divideAt = min(now+pause, s.joinsUntil)
	}
}

// cancel drops a postponed computation.
func (s *storm) cancel() { s.divideAt, s.joinsUntil = 0, 0 }

// change notes a change in a group with that many members. It reports whether to recompute the
// assignment at once; if not, that is postponed until s.divideAt.
func (s *storm) change(now time.Duration, members int) bool {
	s.longest = longestPause(members)
	if now-s.changedAt >= stormCalm*max(s.pause, minStormPause) {
		s.pause = 0
	}
	s.changedAt = now
	if s.joinsUntil != 0 {
		s.cancel() // this change may have left partitions without an owner
	}
	if s.divideAt != 0 {
		return false
	}
	if at := s.dividedAt + s.pause; s.pause != 0 && now < at {
		s.divideAt = at
		return false
	}
	s.dividedAt, s.pause = now, min(max(s.pause/2, minStormPause), s.longest)
	return true
}

// over reports whether it is time for a postponed rebalance. If so, it doubles the pause before
// the next one.
func (s *storm) over(now time.Duration) bool {
	if s.divideAt == 0 || now < s.divideAt {
		return false
	}
	s.cancel()
	s.dividedAt = now
	s.pause = min(2*s.pause, s.longest)
	return true
}
