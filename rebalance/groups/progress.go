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
	// It must also wait twice as long as it usually does.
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
	behindSince  time.Time // since when the group has had lag and no commit
	consumed     int64     // records, since the first step
	points       []point   // the first step and those with a commit
}

type point struct {
	at            time.Time
	consumed, lag int64
}

// pace is the progress of one partition.
type pace struct {
	offset  int64
	waiting bool          // it was owned and behind at the latest step
	since   time.Time     // when it first was, after the last commit
	waited  time.Duration // for how long it has been in all, so that a crash loop counts too
	waits   []time.Duration
}

// usual is how long the partition usually waits for a commit. Time without lag does not
// count, or a quiet topic would hide a stall.
func (p *pace) usual() time.Duration {
	if len(p.waits) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(p.waits))[(len(p.waits)-1)/2]
}

func (p *pace) step(now time.Time, elapsed time.Duration, r *Row) (moved bool) {
	waiting := r.Owner != nil && r.Lag != nil && *r.Lag > 0
	moved = r.Offset != nil && *r.Offset != p.offset
	if p.waiting && (waiting || moved) {
		p.waited += elapsed
	}
	if moved {
		p.waits = append(p.waits[max(len(p.waits)-usualOf+1, 0):], p.waited)
		p.offset = *r.Offset
	}
	if moved || r.Lag != nil && *r.Lag <= 0 {
		p.since, p.waited = time.Time{}, 0
	}
	p.waiting = waiting
	if waiting && p.since.IsZero() {
		p.since = now
	}
	return moved
}

// step takes in the facts at a time. inTopic has the times of the commits in the topic.
func (g *progress) step(now time.Time, f *Facts, inTopic map[groupapi.Partition]groupapi.Offset) {
	first := g.observed.IsZero()
	if first {
		g.observed, g.at, g.partitions = now, now, map[registry.Partition]*pace{}
	}
	committed, rows := false, f.Description.Partitions
	for i := range rows {
		r := &rows[i]
		p := g.partitions[r.partition()]
		fresh := p == nil
		if fresh && r.Offset == nil {
			continue
		} else if fresh {
			p = &pace{offset: *r.Offset}
			g.partitions[r.partition()] = p
		}
		before := p.offset
		if !p.step(now, now.Sub(g.at), r) && !fresh {
			continue
		}
		g.consumed, committed = g.consumed+max(p.offset-before, 0), true
		at := now
		if o := inTopic[onBroker(r.partition())]; o.At != nil && o.Offset == p.offset {
			at = slices.MinFunc([]time.Time{now, *o.At}, time.Time.Compare) // a time in the future would hide all later commits
		} else if first {
			continue
		}
		if at.After(g.lastCommit) {
			g.lastCommit = at
		}
	}
	g.at = now
	g.forget(f.Description)
	g.notePoint(f, committed)
}

// forget drops the partitions that are gone.
func (g *progress) forget(d *Description) {
	if len(g.partitions) <= len(d.Partitions) || d.TopicError != nil {
		return
	}
	kept := map[registry.Partition]*pace{}
	for i := range d.Partitions {
		if partition := d.Partitions[i].partition(); g.partitions[partition] != nil {
			kept[partition] = g.partitions[partition]
		}
	}
	g.partitions = kept
}

// forgetTopics drops what it knows of deleted topics, whose names may return.
func (g *progress) forgetTopics(deleted map[string]bool) {
	known := len(g.partitions)
	maps.DeleteFunc(g.partitions, func(p registry.Partition, _ *pace) bool { return deleted[p.Topic] })
	if len(g.partitions) < known {
		g.points, g.behindSince = nil, time.Time{}
	}
}

func (g *progress) notePoint(f *Facts, committed bool) {
	if f.Lag == nil || f.LagPartial { // sums over other partitions cannot be compared
		g.points, g.behindSince = nil, time.Time{}
		return
	}
	if committed || *f.Lag == 0 || g.behindSince.IsZero() {
		g.behindSince = time.Time{}
		if *f.Lag > 0 {
			g.behindSince = g.at
		}
	}
	if *f.Lag == 0 {
		g.points = g.points[:0]
	}
	if committed || len(g.points) == 0 {
		g.points = append(g.points, point{g.at, g.consumed, *f.Lag})
	}
	for len(g.points) > trendPoints && g.at.Sub(g.points[0].at) > trendWindow {
		g.points = g.points[1:]
	}
}

// report returns the Progress at the latest step, for the owners in f.
func (g *progress) report(f *Facts) Progress {
	out := Progress{LastCommit: unlessZero(g.lastCommit), Observed: unlessZero(g.observed), Stalls: []Stall{}}
	for i := range f.Description.Partitions {
		r := &f.Description.Partitions[i]
		if r.Owner == nil || r.Lag == nil || *r.Lag <= 0 {
			continue
		}
		if p := g.partitions[r.partition()]; p != nil && p.offset == *r.Offset && p.waited >= stallAfter && p.waited >= 2*p.usual() {
			member := r.Member
			if member == nil {
				member = r.Owner
			}
			out.Stalls = append(out.Stalls, Stall{r.Topic, r.Partition, *r.Offset, *r.Lag, *member, p.since})
		}
	}
	out.Trend = g.trend(f)
	return out
}

// trend compares only steps that saw a commit, because the lag always grows between two.
func (g *progress) trend(f *Facts) Trend {
	if f.caughtUp() {
		return TrendCaughtUp
	}
	if len(g.points) == 0 || f.Lag == nil || f.LagPartial { // the layout may have changed since the latest step
		return ""
	}
	if g.standsStill() {
		return TrendStandingStill
	}
	last := g.points[len(g.points)-1]
	if len(g.points) == 1 && (last.lag > 0 || f.Members == 0 || g.lastCommit.IsZero()) {
		return ""
	}
	for _, first := range g.points {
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

func (g *progress) standsStill() bool {
	behind := g.at.Sub(g.behindSince)
	if g.behindSince.IsZero() || behind < stillAfter {
		return false
	}
	for _, p := range g.partitions {
		if p.waiting && behind < 2*p.usual() {
			return false
		}
	}
	return true
}
