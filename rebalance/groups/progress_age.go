package groups

import (
	"slices"
	"time"
)

// maxSightings bounds what is remembered of the log of a partition with lag.
const maxSightings = 24

// A sighting says that a log had the records below end at a time, in Unix milliseconds.
type sighting struct{ end, at int64 }

// arrivals knows since when a partition has had the records that its group has not committed. It gives a
// lower bound of their age without reading them; records of Kafka 0.8 have no time anyway. It is a state machine.
type arrivals struct {
	sightings []sighting // oldest first; nil without lag
	offset    int64
	watched   bool  // the previous look has seen the log's end
	seenFrom  int64 // the records from this offset on were seen to arrive
}

// step takes in a look at which the records from offset to end were unread.
func (a *arrivals) step(now time.Time, offset, end int64) {
	if offset >= end {
		*a = arrivals{offset: offset, watched: true, seenFrom: offset}
		return
	}
	a.sightings = slices.DeleteFunc(a.sightings, func(s sighting) bool { return s.end <= offset || s.end > end })
	if offset < a.offset { // after a reset, the records are older than any sighting
		a.seenFrom = max(a.seenFrom, a.offset)
	}
	n := len(a.sightings)
	grown := n == 0 || a.sightings[n-1].end < end
	if !a.watched && grown {
		a.seenFrom = end
	}
	a.offset, a.watched = offset, true
	if grown {
		a.sightings = thinAppend(a.sightings, sighting{end, now.UnixMilli()}, maxSightings, func(s sighting) int64 { return s.at })
	}
}

// lose notes a look that has not seen the log's end. The sightings stay, because its broker may return.
func (a *arrivals) lose() { a.watched = false }

// oldest returns since when the oldest unread record has been seen, or zero if there is none.
func (a *arrivals) oldest() (since time.Time, atLeast bool) {
	if len(a.sightings) == 0 {
		return time.Time{}, false
	}
	return time.UnixMilli(a.sightings[0].at), a.offset < a.seenFrom
}

// thinAppend appends to a list in the order of time. If the list is full, it first drops the inner element that
// leaves the smallest gap.
func thinAppend[T any](list []T, next T, limit int, at func(T) int64) []T {
	if len(list) == limit {
		best := 1
		for i := 2; i < len(list)-1; i++ {
			if at(list[i+1])-at(list[i-1]) < at(list[best+1])-at(list[best-1]) {
				best = i
			}
		}
		list = slices.Delete(list, best, best+1)
	}
	if len(list) == cap(list) && 2*len(list) > limit { // append would double the room
		list = append(make([]T, 0, limit), list...)
	}
	return append(list, next)
}

const (
	// The history of a group's lag has at most maxLagPoints, and reaches back historySpan.
	maxLagPoints = 60
	historySpan  = 30 * time.Minute
)

// withLag returns the history after a look. It does not change history, which earlier Facts share.
func withLag(history []LagPoint, now time.Time, f *Facts) []LagPoint {
	lag := f.Lag
	if f.LagPartial {
		lag = nil
	}
	if n := len(history); n > 0 && equal(history[n-1].Lag, lag) {
		return history
	}
	for len(history) > 1 && now.Sub(history[1].Time) > historySpan {
		history = history[1:]
	}
	next := append(make([]LagPoint, 0, min(len(history)+1, maxLagPoints)), history...)
	return thinAppend(next, LagPoint{now, lag}, maxLagPoints, func(p LagPoint) int64 { return p.Time.UnixMilli() })
}

// reportAges adds the oldest unread record of each partition.
func (g *progress) reportAges(f *Facts, out *Progress) {
	oldest := -1
	for i := range f.Description.Partitions {
		r := &f.Description.Partitions[i]
		p := g.partitions[r.partition()]
		if p == nil || r.Lag == nil || *r.Lag <= 0 {
			continue
		}
		since, atLeast := p.arrivals.oldest()
		if since.IsZero() {
			continue
		}
		if out.Unread == nil {
			out.Unread = make([]Unread, 0, len(f.Description.Partitions)-i)
		}
		if !r.Unsubscribed && (oldest < 0 || since.Before(out.Unread[oldest].Since)) {
			oldest = len(out.Unread)
		}
		out.Unread = append(out.Unread, Unread{r.Topic, r.Partition, since, atLeast})
	}
	if oldest >= 0 {
		out.OldestUnread = &out.Unread[oldest]
	}
}
