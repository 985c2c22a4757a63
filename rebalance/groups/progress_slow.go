package groups

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// Slowest is the partition that is furthest behind in a group that is falling behind.
type Slowest struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Member    string `json:"member"` // that owns it; empty for none
	Lag       int64  `json:"lag"`
	Cause     string `json:"cause"` // SlowPartition, SlowMember, SlowTopic or SlowGroup
}

// Causes of falling behind.
const (
	SlowPartition = "partition" // it gets more records than the others of its topic, which are read in time
	SlowMember    = "member"    // other members read their partitions of the topic in time
	SlowTopic     = "topic"     // the group reads its other topics in time
	SlowGroup     = "group"
)

const (
	// A partition is hot if it gets hotShare times the records of those that are read in time.
	hotShare = 1.5
	// The records of partitions are compared over one to two times inflowSpan.
	inflowSpan = 3 * time.Minute
)

// Two rules find a group that is falling behind. That of growth is faster for even traffic, but sees only the
// sum of the last seconds. That of troughs sees each partition, over minutes.

// lastingGrowth is how long the sum must grow to be a problem.
const lastingGrowth = time.Minute

// growth follows the trend of a group's sum from commit to commit.
type growth struct {
	since   time.Time // zero unless the sum grows
	lasting bool
	doubted bool // the latest commit has shown no growth, which may be chance if records are few
}

func (w *growth) step(now time.Time, points []point, committed bool) {
	n := len(points)
	switch {
	case n < 2:
		*w = growth{}
	case !committed:
	case trendOf(points) == TrendFallingBehind:
		w.since = cmp.Or(w.since, now)
		w.doubted = false
		// If commits are rare, one burst stays among the points for minutes.
		stillGrows := points[n-1].lag > points[n-2].lag
		w.lasting = w.lasting || stillGrows && now.Sub(w.since) >= lastingGrowth
	case w.lasting && !w.doubted:
		w.doubted = true
	default:
		*w = growth{}
	}
}

// reportFallingBehind adds the verdict of both rules to a Progress that has the trend of the sum.
func (g *progress) reportFallingBehind(f *Facts, out *Progress) {
	if out.Trend == TrendFallingBehind && g.growth.lasting {
		out.fallingSince = g.growth.since
	}
	rising := g.risingSince()
	out.troughsRise = !rising.IsZero() && f.Lag != nil && !f.caughtUp()
	if out.troughsRise {
		out.fallingSince = earlier(out.fallingSince, rising)
		// The trend outlasts a rebalance, in which the whole group stands still.
		deserted := f.Members == 0 && out.Trend == TrendStandingStill
		if len(out.Stalls) == 0 && !deserted {
			out.Trend = TrendFallingBehind
		}
	}
	if out.troughsRise || out.Trend == TrendFallingBehind {
		out.Slowest = g.slowest(out.troughsRise)
	}
}

// earlier returns the earlier of two times, of which the first may be zero.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || b.Before(a) {
		return b
	}
	return a
}

func findFallingBehind(f *Facts) (what, why string) {
	if f.fallingSince.IsZero() || len(f.Stalls) > 0 {
		return "", ""
	}
	overdue := func(r *Row) bool {
		_, found := slices.BinarySearchFunc(f.silence.overdue, r.partition(), registry.ComparePartitions)
		return found
	}
	why = "records arrive faster than it commits them"
	if names := rowNames(f, overdue); names != "" {
		why = "nobody commits " + names
	} else if f.Slowest != nil {
		why = f.Slowest.text()
	}
	return "is falling behind", why + "; " + lagText(*f.Lag)
}

func sinceFalling(t *Trouble, f *Facts, _ time.Time) { t.Since = earlier(t.Since, f.fallingSince) }

// followLag judges the lag of a partition after its step, in which it has consumed records since the
// previous poll.
func (p *pace) followLag(now, previous time.Time, r *Row, consumed int64) {
	if r.Lag == nil || r.LogEnd == nil {
		p.arrivals.lose()
		return
	}
	if p.end == 0 && !p.arrivals.watched {
		p.earlierEnds = [2]int64{*r.LogEnd, *r.LogEnd}
	}
	p.end = *r.LogEnd
	oldest := *r.LogEnd - *r.Lag
	if r.Share != nil && r.Offset != nil && *r.Lag > 0 { // its lag omits the finished records after the oldest
		oldest = *r.Offset
	}
	hadNoLag := p.arrivals.watched && p.arrivals.sightings == nil
	p.arrivals.step(now, oldest, *r.LogEnd)

	// A reserved place keeps its troughs, or each deploy would end the alarm.
	lag := *p.lag(r)
	if lag <= 0 || consumed < 0 || p.unread || r.Paused {
		p.troughs = nil
		return
	}
	if p.troughs == nil && !hadNoLag {
		p.troughs = newTroughs(now, lag)
		return
	}
	if p.troughs == nil {
		p.troughs = newTroughs(previous, 0)
	}
	if since, _ := p.arrivals.oldest(); consumed > 0 {
		p.troughs.commit(commitSeen{at: now, lag: lag, consumed: consumed, age: now.Sub(since), blur: now.Sub(previous)})
	}
}

// inflow returns how many records the partition has got lately.
func (p *pace) inflow() int64 { return p.end - p.earlierEnds[0] }

// shiftInflows moves the start of all inflows at once, so that they stay comparable.
func (g *progress) shiftInflows() {
	if g.at.Sub(g.inflowsShifted) < inflowSpan {
		return
	}
	g.inflowsShifted = g.at
	for _, p := range g.partitions {
		p.earlierEnds = [2]int64{p.earlierEnds[1], p.end}
	}
}

// isFallingBehind reports whether the partition's troughs rise. One that nobody commits any more has another problem.
func (p *pace) isFallingBehind(now time.Time) bool {
	return p.troughs.rising() && p.stall == nil && !p.overdue(now)
}

// risingSince returns when the troughs of the first partition began to rise, or zero if none do.
func (g *progress) risingSince() (since time.Time) {
	for _, p := range g.partitions {
		if p.isFallingBehind(g.at) {
			since = earlier(since, p.troughs.since)
		}
	}
	return since
}

// delay returns how long the oldest record had waited at the last commit. Between two commits, it grows for every partition.
func (p *pace) delay() time.Duration {
	if p.troughs == nil {
		return 0
	}
	return p.troughs.age
}

// slowest returns the worst partition, or nil if none has lag. If the troughs of some rise, it is one of those.
func (g *progress) slowest(someRise bool) *Slowest {
	var worst registry.Partition
	var w *pace
	for partition, p := range g.partitions {
		if p.troughs == nil || someRise != p.isFallingBehind(g.at) {
			continue
		}
		// Ages are known only roughly. Whole minutes keep the name from changing with each poll.
		if w == nil || cmp.Or(cmp.Compare(p.delay()/time.Minute, w.delay()/time.Minute), cmp.Compare(p.backlog, w.backlog), registry.ComparePartitions(worst, partition)) > 0 {
			worst, w = partition, p
		}
	}
	if w == nil {
		return nil
	}
	return &Slowest{Topic: worst.Topic, Partition: worst.Number, Member: w.member, Lag: w.end - w.arrivals.offset, Cause: g.causeOfDelay(worst.Topic, w)}
}

// causeOfDelay compares the worst partition with those that are read in time.
func (g *progress) causeOfDelay(topic string, worst *pace) string {
	var inTime []int64 // the inflows of such partitions of the topic
	var late int
	var othersLate, othersInTime, otherTopicsLate, otherTopicsInTime bool
	for partition, p := range g.partitions {
		if !p.counts {
			continue
		}
		isLate := p == worst || p.stall != nil || p.delay() > worst.delay()/4
		busyInTime := !isLate && p.inflow() > 0
		ofOther := p.member != worst.member && p.member != ""
		othersLate = othersLate || ofOther && isLate
		switch {
		case partition.Topic != topic:
			otherTopicsLate = otherTopicsLate || isLate
			otherTopicsInTime = otherTopicsInTime || busyInTime
		case isLate:
			late++
		default:
			inTime = append(inTime, p.inflow())
			othersInTime = othersInTime || ofOther && busyInTime
		}
	}
	slices.Sort(inTime)
	mostInTime := len(inTime) >= max(late, 1) // the worst does not count while it is reserved, or its broker is silent
	switch {
	case mostInTime && float64(worst.inflow()) > hotShare*float64(inTime[len(inTime)/2]):
		return SlowPartition
	case othersInTime && !othersLate && worst.member != "":
		return SlowMember
	case otherTopicsInTime && !otherTopicsLate:
		return SlowTopic
	}
	return SlowGroup
}

func (s *Slowest) text() string {
	where := safetext.Partition(s.Topic, s.Partition)
	if s.Member != "" {
		where += " of " + s.Member
	}
	switch s.Cause {
	case SlowPartition:
		return fmt.Sprintf("%s is a hot partition: it gets more records than the others, which keep up", where)
	case SlowMember:
		return fmt.Sprintf("one member is too slow, while the others keep up; the worst partition is %s", where)
	case SlowTopic:
		return fmt.Sprintf("records of one topic arrive faster than it commits them; the worst partition is %s", where)
	}
	return fmt.Sprintf("records arrive faster than it commits them; the worst partition is %s", where)
}
