package groups

import (
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

const (
	// stallAfter is how long an owned partition must wait for a commit to count as stalled.
	// It must also wait twice as long as it usually does, and for its owner's next commit.
	stallAfter = 30 * time.Second
	// stillAfter is the same for the trend of the whole group. It is twice the commit interval
	// of Kafka's clients.
	stillAfter = 10 * time.Second
	// trendWindow is how far back the trend looks, unless that holds fewer than trendPoints.
	trendWindow = 20 * time.Second
	trendPoints = 3
	// behindAfter is how old a backlog must be to count as falling behind. A rebalance leaves a younger one.
	behindAfter = 3 * time.Second
	// usualOf is how many waits make the usual one, which is their median.
	usualOf = 5
)

// progress follows the offsets of one group. It is a state machine: times and Descriptions
// go in. A commit counts only if it changes the offset.
type progress struct {
	observed, at time.Time // of the first and the latest step
	lastCommit   time.Time
	partitions   map[registry.Partition]*pace
	cadence      cadence
	lag          int64         // of the partitions that count
	behindSince  time.Time     // since when the group has had lag and no commit
	lastWait     time.Duration // for how long it had, before a job's last commit
	consumed     int64         // records, since the first step
	points       []point       // the first step and those with a commit
	silence      silence
	habit        habit

	growth         growth
	history        []LagPoint
	inflowsShifted time.Time
}

type point struct {
	at            time.Time
	consumed, lag int64
}

// step takes in the facts at a time. inTopic has the times of the commits in the topic.
func (g *progress) step(now time.Time, f *Facts, inTopic map[groupapi.Partition]groupapi.Offset) {
	first := g.observed.IsZero()
	if first {
		g.observed, g.at, g.partitions = now, now, map[registry.Partition]*pace{}
	}
	g.cadence.follow(now, f)
	committed, known, rows := false, false, f.Description.Partitions
	var shift, backlog int64
	g.lag = 0
	trailing := g.habit.step(f, g.partitions)
	for i := range rows {
		r := &rows[i]
		p := g.partitions[r.partition()]
		fresh := p == nil || !p.uncommitted && r.lacksOffset() // its offset may have been deleted
		if fresh {
			if p = newPace(r); p == nil {
				continue
			}
			g.partitions[r.partition()] = p
		}
		before := p.offset
		p.trailing = trailing
		moved := p.step(now, now.Sub(g.at), r) || fresh && r.Offset != nil
		if f.Members > 0 || moved {
			p.unread, p.dropped = r.Unsubscribed, false
		}
		if p.waiting && (p.stall != nil || p.waited >= stallAfter && p.waited >= g.patience(p)) {
			p.stall = p.stallOf(r)
		}
		shift += p.count(now, r, moved)
		p.followLag(now, g.at, r, p.offset-before)
		if p.counts {
			g.lag, backlog, known = g.lag+max(*p.lag(r), 0), backlog+p.backlog, true
		}
		if moved && !p.unread {
			g.consumed, committed = g.consumed+max(p.offset-before, 0), true
			if r.Share == nil {
				g.noteCommit(now, p, inTopic[onBroker(r.partition())], first)
			} else if at := r.Share.FinishedAt; !at.IsZero() { // a reset or a first fetch finishes nothing
				g.noteCommit(now, p, groupapi.Offset{Offset: p.offset, At: &at}, first)
			}
		}
	}
	g.at = now
	g.forget(f)
	g.shiftInflows()
	g.history = withLag(g.history, now, f)
	if committed && g.cadence.hasJob() {
		g.dropIdleTopics()
	}
	g.silence = g.findSilence(f)
	for i := range g.points {
		g.points[i].lag = max(g.points[i].lag+shift, 0)
	}
	g.notePoint(backlog, known, committed)
	g.growth.step(now, g.points, committed)
}

// noteCommit takes in a partition's new offset. At the first step, only the topic knows its time.
func (g *progress) noteCommit(now time.Time, p *pace, inTopic groupapi.Offset, first bool) {
	at := now
	if inTopic.At != nil && inTopic.Offset == p.offset {
		at = slices.MinFunc([]time.Time{now, *inTopic.At}, time.Time.Compare) // a time in the future would hide all later commits
	} else if first {
		return
	}
	if at.After(g.lastCommit) {
		g.lastCommit = at
	}
	if !first {
		g.cadence.commit(now, p.member)
	}
}

// interrupt keeps a time in which nothing could be observed from counting as a wait.
func (g *progress) interrupt() {
	if !g.growth.lasting {
		g.growth = growth{}
	}
	for _, p := range g.partitions {
		p.waiting = false
		p.arrivals.lose()
	}
}

// forgetTopics drops what it knows of deleted topics, whose names may return.
func (g *progress) forgetTopics(deleted map[string]bool) {
	known := len(g.partitions)
	maps.DeleteFunc(g.partitions, func(p registry.Partition, _ *pace) bool { return deleted[p.Topic] })
	if len(g.partitions) < known {
		g.points, g.behindSince, g.silence = nil, time.Time{}, silence{}
		g.growth = growth{}
	}
}

func (g *progress) notePoint(backlog int64, known, committed bool) {
	if !known {
		g.points, g.behindSince = nil, time.Time{}
		return
	}
	if committed {
		g.lastWait = 0
		if g.cadence.hasJob() { // a wait before a job's start says nothing of its interval
			g.lastWait = g.behind()
		}
	}
	if committed || g.lag == 0 || g.behindSince.IsZero() {
		g.behindSince = time.Time{}
		if g.lag > 0 {
			g.behindSince = g.at
		}
	}
	if g.lag == 0 {
		g.points = g.points[:0]
	}
	if committed || len(g.points) == 0 {
		g.points = append(g.points, point{g.at, g.consumed, backlog})
	}
	for len(g.points) > trendPoints && g.at.Sub(g.points[0].at) > trendWindow {
		g.points = g.points[1:]
	}
}

func (g *progress) behind() time.Duration {
	if g.behindSince.IsZero() {
		return 0
	}
	return g.at.Sub(g.behindSince)
}

// report returns the Progress at the latest step, for the owners in f.
func (g *progress) report(f *Facts) Progress {
	out := Progress{LastCommit: unlessZero(g.lastCommit), Observed: unlessZero(g.observed), Stalls: []Stall{},
		byJob: f.State == StateEmpty && f.Kind != KindShare && g.cadence.byJob(g.lastCommit), silence: g.silence}
	for i := range f.Description.Partitions {
		r := &f.Description.Partitions[i]
		if r.Owner == nil || r.Lag != nil && *r.Lag <= 0 {
			continue
		}
		p := g.partitions[r.partition()]
		if p == nil || p.stall == nil || r.Offset != nil && (p.uncommitted || p.offset != r.reached()) {
			continue
		}
		if s := p.stallOf(r); s != nil {
			out.Stalls = append(out.Stalls, *s)
		}
	}
	out.silence.stalls = stillBehind(g.silence.stalls, f.Description)
	out.Trend = g.trend(f, &out)
	g.reportAges(f, &out)
	g.reportFallingBehind(f, &out)
	if out.Trend == TrendCatchingUp {
		out.CaughtUpAt = g.caughtUpAt()
	}
	return out
}

// patience is how long the partition may wait for its owner's commit.
func (g *progress) patience(p *pace) time.Duration {
	if p.lock > 0 { // after one lock, another member gets its turn
		return 2 * max(p.usual(), p.lock)
	}
	if p.interval > 0 {
		return max(2*p.usual(), p.interval*3/2)
	}
	return max(2*p.usual(), g.cadence.patience(p.member))
}

// trend compares only steps that saw a commit, because the lag always grows between two. While
// a broker does not answer, it is the trend of the other partitions.
func (g *progress) trend(f *Facts, found *Progress) Trend {
	if f.caughtUp() && len(found.Stalls) == 0 {
		return TrendCaughtUp
	}
	if g.lag == 0 && f.Lag != nil && f.longestWait() != nil {
		return TrendStandingStill
	}
	if len(g.points) == 0 || f.Lag == nil || g.lag == 0 && (f.LagPartial || f.Members == 0 || *f.Lag == 0) { // the layout may have changed since the latest step
		return ""
	}
	if g.standsStill(found) {
		return TrendStandingStill
	}
	last := g.points[len(g.points)-1]
	if len(g.points) == 1 && (last.lag > 0 || f.Members == 0 || g.lastCommit.IsZero()) {
		return ""
	}
	if g.growth.lasting {
		return TrendFallingBehind
	}
	return trendOf(g.points)
}

// trendOf returns the trend of the group's sum over the points, of which there is at least one.
func trendOf(points []point) Trend {
	last := points[len(points)-1]
	for _, first := range points {
		consumed, grown := last.consumed-first.consumed, last.lag-first.lag
		switch {
		case first.lag <= consumed: // that backlog is gone
			continue
		case grown > consumed/10 && last.at.Sub(first.at) >= behindAfter:
			return TrendFallingBehind
		case -grown > consumed/10:
			return TrendCatchingUp
		}
		break
	}
	return TrendKeepingUp
}

func (g *progress) standsStill(found *Progress) bool {
	behind := g.behind()
	if behind < stillAfter || found.byJob && behind < max(2*g.lastWait, g.cadence.patience("")) {
		return false
	}
	for _, p := range g.partitions {
		if p.waiting && p.stall == nil && behind < g.patience(p) {
			return false
		}
	}
	return true
}
