package rebalance

import "time"

// The member reacts to a single change at once. When changes follow each other fast, as when
// many members join, it skips snapshots, because their claims would be stale on arrival. It
// then computes its share at most once per pause. The pause doubles while changes keep coming,
// and is reset after stormCalm pauses without a change.
const (
	minStormPause = 5 * time.Millisecond
	stormCalm     = 4 // pauses
)

// longestPause bounds that pause, and the pause after stale claims. The pauses save more the
// more members would claim in vain, so a small group does not pause at all.
func longestPause(members int) time.Duration {
	const each, most = 500 * time.Microsecond, 200 * time.Millisecond
	if longest := time.Duration(members) * each; longest >= minStormPause {
		return min(longest, most)
	}
	return 0
}

// storm limits how often the share is computed.
type storm struct {
	pause     time.Duration
	longest   time.Duration // bounds pause
	changedAt time.Duration // the last change
	dividedAt time.Duration // when the share was last computed
	divideAt  time.Duration // when it is computed next; 0 if nothing is postponed
}

// change notes a change in a group with that many members. It reports whether to compute the
// share at once.
func (s *storm) change(now time.Duration, members int) bool {
	s.longest = longestPause(members)
	if now-s.changedAt >= stormCalm*max(s.pause, minStormPause) {
		s.pause = 0
	}
	s.changedAt = now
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

// over reports whether it is time for a postponed computation of the share.
func (s *storm) over(now time.Duration) bool {
	if s.divideAt == 0 || now < s.divideAt {
		return false
	}
	s.divideAt, s.dividedAt = 0, now
	s.pause = min(2*s.pause, s.longest)
	return true
}
