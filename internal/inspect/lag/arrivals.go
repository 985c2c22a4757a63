package lag

import (
	"slices"
	"time"
)

// maxSightings bounds what is remembered of the log of a partition with lag.
const maxSightings = 24

// A sighting says that a log had the records below end at a time, in Unix milliseconds.
type sighting struct{ end, at int64 }

// arrivals knows since when a partition has had the records that its group has not committed. It gives a
// lower bound of their age without reading them; records of Kafka 0.8 have no time anyway.
type arrivals struct {
	sightings []sighting // oldest first; nil without lag
	offset    int64
	watched   bool  // the previous sample has seen the log's end
	seenFrom  int64 // the records from this offset on were seen to arrive
}

// step takes in a sample in which the records from offset to end were unread.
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
		a.sightings = AppendThinned(a.sightings, sighting{end, now.UnixMilli()}, maxSightings, func(s sighting) int64 { return s.at })
	}
}

// lose notes a sample that has not seen the log's end. The sightings stay, because its broker may return.
func (a *arrivals) lose() { a.watched = false }

// oldest returns since when the oldest unread record has been seen, or zero if there is none.
func (a *arrivals) oldest() (since time.Time, atLeast bool) {
	if len(a.sightings) == 0 {
		return time.Time{}, false
	}
	return time.UnixMilli(a.sightings[0].at), a.offset < a.seenFrom
}

// AppendThinned appends to a list in the order of time. If the list is full, it first drops the inner element that
// leaves the smallest gap.
func AppendThinned[T any](list []T, next T, limit int, at func(T) int64) []T {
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

// unreadRecords returns Verdict.Unread and Verdict.Oldest.
func (j *Judge) unreadRecords(s *Sample) (list []Unread, oldest int) {
	oldest = -1
	for i := range s.Partitions {
		r := &s.Partitions[i]
		p := j.partitions[r.ID]
		if p == nil || !r.hasLag() {
			continue
		}
		since, atLeast := p.arrivals.oldest()
		if since.IsZero() {
			continue
		}
		isOldest := oldest < 0 || since.Before(list[oldest].Since)
		if isOldest && !r.Unsubscribed {
			oldest = len(list)
		}
		list = append(list, Unread{r.ID.Topic, r.ID.Number, since, atLeast})
	}
	return list, oldest
}
