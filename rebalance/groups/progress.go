package groups

import (
	"cmp"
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
}

type point struct {
	at            time.Time
	consumed, lag int64
}

// pace is the progress of one partition.
type pace struct {
	offset      int64
	uncommitted bool // offset is where the log ended when the partition was first owned
	unread      bool // the last members did not subscribe to it, and nobody has committed since
	counts      bool // its lag is known, and it is read
	// backlog is its lag right after its last commit. Members commit at different times, so the
	// group's lag after one commit says little.
	backlog   int64
	backlogAt time.Time

	member   string
	interval time.Duration // that the member has stated, if any
	waiting  bool          // it was owned and behind at the latest step
	since    time.Time     // when it first was, after the last commit
	waited   time.Duration // for how long it has been in all, so that a crash loop counts too
	waits    []time.Duration
}

// newPace returns nil for a partition that has no offset and needs none.
func newPace(r *Row) *pace {
	switch {
	case r.Offset != nil:
		return &pace{offset: *r.Offset}
	case r.lacksOffset() && !r.commitless:
		return &pace{offset: *r.LogEnd, uncommitted: true}
	}
	return nil
}

// usual is how long the partition usually waits for a commit. Time without lag does not
// count, or a quiet topic would hide a stall.
func (p *pace) usual() time.Duration {
	if len(p.waits) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(p.waits))[(len(p.waits)-1)/2]
}

// lag is the row's, or for a partition without an offset how much its log has grown.
func (p *pace) lag(r *Row) *int64 {
	if p.uncommitted && r.lacksOffset() && !r.commitless {
		return new(*r.LogEnd - p.offset)
	}
	return r.Lag
}

func (p *pace) step(now time.Time, elapsed time.Duration, r *Row) (moved bool) {
	moved = r.Offset != nil && (*r.Offset != p.offset || p.uncommitted)
	lag := p.lag(r)
	waiting := r.Owner != nil && lag != nil && *lag > 0
	if p.waiting && (waiting || moved) {
		p.waited += elapsed
	}
	if moved {
		p.waits = append(p.waits[max(len(p.waits)-usualOf+1, 0):], p.waited)
		p.offset, p.uncommitted = *r.Offset, false
	}
	if moved || lag != nil && *lag <= 0 {
		p.since, p.waited = time.Time{}, 0
	}
	p.waiting, p.member, p.interval = waiting, r.holder(), r.interval
	if waiting && p.since.IsZero() {
		p.since = now
	}
	return moved
}

// holder returns the member that owns the partition, or its owner key if that names none.
func (r *Row) holder() string {
	if id := cmp.Or(r.Member, r.Owner); id != nil {
		return *id
	}
	return ""
}

// count updates the partition's backlog. It returns by how much earlier sums must change to stay
// comparable, if the partition has begun or ceased to count.
func (p *pace) count(now time.Time, r *Row, moved bool) (shift int64) {
	counted := p.counts
	p.counts = r.Lag != nil && !p.unread
	if !p.counts {
		shift, p.backlog = -p.backlog, 0
		return shift
	}
	lag := max(*r.Lag, 0)
	if !counted {
		shift = lag
	}
	if moved || !counted || lag == 0 {
		p.backlog, p.backlogAt = lag, now
	} else if now.Sub(p.backlogAt) > max(longestPatience, 2*p.usual()) { // no commit is to be expected
		p.backlog = lag
	}
	return shift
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
		moved := p.step(now, now.Sub(g.at), r) || fresh && r.Offset != nil
		if f.Members > 0 || moved {
			p.unread = r.Unsubscribed
		}
		shift += p.count(now, r, moved)
		if p.counts {
			g.lag, backlog, known = g.lag+max(*r.Lag, 0), backlog+p.backlog, true
		}
		if moved && !p.unread {
			g.consumed, committed = g.consumed+max(p.offset-before, 0), true
			g.noteCommit(now, p, inTopic[onBroker(r.partition())], first)
		}
	}
	g.at = now
	g.forget(f.Description)
	for i := range g.points {
		g.points[i].lag = max(g.points[i].lag+shift, 0)
	}
	g.notePoint(backlog, known, committed)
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
	for _, p := range g.partitions {
		p.waiting = false
	}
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
		byJob: f.State == StateEmpty && g.cadence.byJob(g.lastCommit)}
	for i := range f.Description.Partitions {
		r := &f.Description.Partitions[i]
		if r.Owner == nil || r.Lag != nil && *r.Lag <= 0 {
			continue
		}
		p := g.partitions[r.partition()]
		if p == nil || p.waited < stallAfter || p.waited < g.patience(p) || r.Offset != nil && (p.uncommitted || p.offset != *r.Offset) {
			continue
		}
		if lag := p.lag(r); lag != nil && *lag > 0 {
			out.Stalls = append(out.Stalls, Stall{r.Topic, r.Partition, p.offset, *lag, r.holder(), p.since, p.uncommitted})
		}
	}
	out.Trend = g.trend(f, &out)
	return out
}

// patience is how long the partition may wait for its owner's commit.
func (g *progress) patience(p *pace) time.Duration {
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

func (g *progress) standsStill(found *Progress) bool {
	behind := g.behind()
	if behind < stillAfter || found.byJob && behind < max(2*g.lastWait, g.cadence.patience("")) {
		return false
	}
	for _, p := range g.partitions {
		if p.waiting && behind < g.patience(p) {
			return false
		}
	}
	return true
}
