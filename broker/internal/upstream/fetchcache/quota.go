package fetchcache

import (
	"math"
	"time"
)

const (
	// minRation is the least that a request asks for. Kafka sends a larger first batch all the same.
	minRation = 4 << 10
	// rationTime is how long requests are limited after Kafka has throttled one.
	rationTime = time.Minute
	// yieldTime is how long no chunks are fetched after Kafka has throttled the session. Small chunks would
	// otherwise keep taking the room that it needs. They then get at least as much time.
	yieldTime = 1500 * time.Millisecond
)

// A ration limits one kind of request to a source. Kafka answers a fetch that would exceed a quota
// with no records, and does not count it. Smaller requests then keep taking the room that a large one
// needs, so the same request would never succeed.
type ration struct {
	bytes int
	until time.Time
}

func (r ration) applies(now time.Time) bool { return now.Before(r.until) }

func (r ration) limit(now time.Time) int {
	if r.applies(now) {
		return r.bytes
	}
	return math.MaxInt
}

// adjustRation shrinks a ration after a throttled request, and lets it grow after one that has used it.
func (s *source) adjustRation(r *request, now time.Time) {
	switch its := &s.rations[r.kind]; {
	case r.throttle > 0:
		*its = ration{max(min(r.maxBytes, firstChunk)/4, minRation), now.Add(rationTime)}
		if r.kind == forSession && now.Sub(s.yieldUntil) >= yieldTime {
			s.yieldUntil = now.Add(yieldTime)
		}
		if until := now.Add(max(r.throttle, s.yieldUntil.Sub(now)) + tickInterval); until.After(s.throttledUntil) {
			s.throttledUntil = until
		}
	case r.received >= its.bytes/2:
		its.bytes = min(2*its.bytes, maxPollBytes)
	}
}
