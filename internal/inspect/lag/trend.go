package lag

import (
	"cmp"
	"time"
)

const (
	// StillAfter is how long a group must at least have lag and no commit to stand still. It is twice the
	// commit interval of Kafka's clients.
	StillAfter = 10 * time.Second
	// trendSpan is how far back the trend looks, unless that holds fewer than trendPoints.
	trendSpan   = 20 * time.Second
	trendPoints = 3
	// behindAfter is how old a backlog must be to count as falling behind. A rebalance leaves a younger one.
	behindAfter = 3 * time.Second
	// lastingGrowth is how long the sum must grow until the group is falling behind for good.
	lastingGrowth = time.Minute
)

// A tally adds up the partitions of one sample.
type tally struct {
	known        bool // some partition counts
	lag, backlog int64
	shift        int64 // see countBacklog
	committed    bool
	consumed     int64
}

func (t *tally) addPartition(lag, backlog int64) {
	t.known = true
	t.lag += lag
	t.backlog += backlog
}

func (t *tally) addCommit(consumed int64) {
	t.committed = true
	t.consumed += consumed
}

// sum follows the partitions that count, all together.
type sum struct {
	lag         int64
	consumed    int64         // records, since the first sample
	points      []point       // the first sample with lag, and those with a commit
	behindSince time.Time     // since when the group has had lag and no commit
	lastWait    time.Duration // for how long it had, before a job's last commit
	growth      growth
}

// A point has the sums that a commit has left.
type point struct {
	at                time.Time
	consumed, backlog int64
}

func (s *sum) step(now time.Time, t tally, hasJob bool) {
	s.lag = t.lag
	s.consumed += t.consumed
	if t.known {
		s.followWait(now, t.committed, hasJob)
		s.addPoint(now, t)
	} else {
		s.forgetPoints()
	}
	s.growth.step(now, s.points, t.committed)
}

func (s *sum) forgetPoints() {
	s.points = nil
	s.behindSince = time.Time{}
}

func (s *sum) followWait(now time.Time, committed, hasJob bool) {
	if committed {
		s.lastWait = 0
		if hasJob { // a wait before a job's start says nothing of its interval
			s.lastWait = s.behind(now)
		}
	}
	switch {
	case s.lag == 0:
		s.behindSince = time.Time{}
	case committed, s.behindSince.IsZero():
		s.behindSince = now
	}
}

func (s *sum) addPoint(now time.Time, t tally) {
	for i := range s.points {
		s.points[i].backlog = max(s.points[i].backlog+t.shift, 0)
	}
	if s.lag == 0 {
		s.points = s.points[:0]
	}
	if t.committed || len(s.points) == 0 {
		s.points = append(s.points, point{now, s.consumed, t.backlog})
	}
	for len(s.points) > trendPoints && now.Sub(s.points[0].at) > trendSpan {
		s.points = s.points[1:]
	}
}

// behind returns for how long the group has had lag and no commit.
func (s *sum) behind(now time.Time) time.Duration {
	if s.behindSince.IsZero() {
		return 0
	}
	return now.Sub(s.behindSince)
}

// trend returns the trend of the sum. While a broker does not answer, it is that of the other partitions.
func (j *Judge) trend(s *Sample, stalled, byJob bool) Trend {
	points, nothingCounts := j.sum.points, j.sum.lag == 0
	switch {
	case s.caughtUp() && !stalled:
		return CaughtUp
	case s.Lag == nil:
		return ""
	case nothingCounts && s.AwaitsTransaction:
		return StandingStill
	}
	// The sample may be newer than the last step, and have other partitions.
	mayKeepUp := s.HasMembers && !s.LagPartial && *s.Lag != 0
	unknown := nothingCounts && !mayKeepUp
	if unknown || len(points) == 0 {
		return ""
	}
	// A single point has nothing to be compared with, unless its commit has left no backlog.
	clearedByCommit := points[0].backlog == 0 && s.HasMembers && !j.lastCommit.IsZero()
	switch {
	case j.standsStill(byJob):
		return StandingStill
	case len(points) == 1 && !clearedByCommit:
		return ""
	case j.sum.growth.lasting:
		return FallingBehind
	}
	return trendOf(points)
}

// trendOf compares the last point with the first one whose backlog has not been read since.
func trendOf(points []point) Trend {
	last := points[len(points)-1]
	for _, first := range points {
		consumed, grown := last.consumed-first.consumed, last.backlog-first.backlog
		switch {
		case first.backlog <= consumed:
			continue
		case grown > consumed/10 && last.at.Sub(first.at) >= behindAfter:
			return FallingBehind
		case -grown > consumed/10:
			return CatchingUp
		}
		break
	}
	return KeepingUp
}

func (j *Judge) standsStill(byJob bool) bool {
	behind := j.sum.behind(j.at)
	jobHasTime := byJob && behind < max(2*j.sum.lastWait, j.cadence.patience(noMember))
	if behind < StillAfter || jobHasTime {
		return false
	}
	for _, p := range j.partitions {
		if p.waiting && p.stall == nil && !p.failing && behind < p.patience(&j.cadence) {
			return false
		}
	}
	return true
}

// growth follows the trend of the sum from commit to commit.
type growth struct {
	since   time.Time // zero unless the sum grows
	lasting bool
	doubted bool // the latest commit has shown no growth, which may be chance if records are few
}

func (g *growth) step(now time.Time, points []point, committed bool) {
	n := len(points)
	switch {
	case n < 2:
		*g = growth{}
	case !committed:
	case trendOf(points) == FallingBehind:
		g.since = cmp.Or(g.since, now)
		g.doubted = false
		// If commits are rare, one burst stays among the points for minutes.
		stillGrows := points[n-1].backlog > points[n-2].backlog
		if stillGrows && now.Sub(g.since) >= lastingGrowth {
			g.lasting = true
		}
	case g.lasting && !g.doubted:
		g.doubted = true
	default:
		*g = growth{}
	}
}
