package api

import (
	"math"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
)

// Incremental fetch sessions (KIP-227): the client names its partitions once, then only
// those whose offset has moved; the broker answers with those that have changed. This
// file decides, and does no I/O: what a partition has is told to it.
//
// A session keeps a queue of the partitions that are due: those that had records the
// last time, or an error, or more than fitted, those that the request names, and those
// of which the broker heard since that they have grown. The rest is idle and costs
// nothing, however many there are. Who was served goes to the end of the queue, so that
// all get their turn.

// Limits of the cache of sessions.
const (
	// maxFetchSessions is Kafka's max.incremental.fetch.session.cache.slots.
	maxFetchSessions = 1000

	// maxSessionPartitions bounds the partitions of all sessions: each takes some 400
	// bytes. Kafka has no such limit.
	maxSessionPartitions = 200_000

	// sessionEviction is Kafka's min.incremental.fetch.session.eviction.ms.
	sessionEviction = 2 * time.Minute
)

// The session epochs of requests that name all of their partitions.
const (
	sessionInitial = 0 // and make a session
	sessionFinal   = -1
)

// fetchKey names a partition as the client does: by the name of its topic up to version
// 12, by its id from then on.
type fetchKey struct {
	topic  string
	id     uuid.UUID
	number int32
}

// fetchWant is what a client wants of a partition.
type fetchWant struct {
	fetchKey
	offset   int64
	maxBytes int32
	epoch    int32 // of the leader, -1 for any
}

// sessionPart is a partition of a session.
type sessionPart struct {
	fetchWant
	highWatermark, start int64 // as last told; -1 after an error

	due  bool // it is in the queue
	gone bool // forgotten, or the session has ended

	follow partFollower // the driver's
}

// fetchSession is a session. Between begin and end it belongs to one request.
type fetchSession struct {
	id, epoch     int32 // the epoch of the next request
	byID          bool
	created, used time.Time
	parts         map[fetchKey]*sessionPart
	queue         []*sessionPart
	busy, gone    bool

	owner   rights // nobody else may use it, since its answers name its topics
	checked uint64 // the version of the rights at its last request

	wake sessionWaker // the driver's
}

// sessionCache is the cache of sessions.
type sessionCache struct {
	maxSessions, maxPartitions int

	sessions   map[int32]*fetchSession
	partitions int // of all
}

func newSessionCache() *sessionCache {
	return &sessionCache{maxSessions: maxFetchSessions, maxPartitions: maxSessionPartitions, sessions: map[int32]*fetchSession{}}
}

// create makes a session of partitions that were just looked at, if there is room, or if
// another may be evicted for it: one that was not used for sessionEviction, or has
// been there for so long and is smaller. It returns nil if there is no place. Those who
// had to go are to be released, unless a request still has them. random chooses ids.
func (c *sessionCache) create(now time.Time, byID bool, parts []*sessionPart, random func() int32) (s *fetchSession, evicted []*fetchSession) {
	if len(parts) == 0 || len(parts) > c.maxPartitions {
		return nil, nil
	}
	for len(c.sessions) >= c.maxSessions || c.partitions+len(parts) > c.maxPartitions {
		old := c.evictable(now, len(parts))
		if old == nil {
			return nil, evicted
		}
		if c.remove(old) {
			evicted = append(evicted, old)
		}
	}
	s = &fetchSession{epoch: 1, byID: byID, created: now, used: now, parts: make(map[fetchKey]*sessionPart, len(parts)), busy: true}
	for s.id <= 0 || c.sessions[s.id] != nil {
		s.id = random()
	}
	for _, p := range parts {
		s.parts[p.fetchKey] = p // the last one counts, if it is named twice
	}
	for _, p := range parts {
		if s.parts[p.fetchKey] == p {
			s.push(p)
		}
	}
	c.sessions[s.id] = s
	c.partitions += len(s.parts)
	return s, evicted
}

// evictable returns the session that has to go for one of so many partitions, or nil.
func (c *sessionCache) evictable(now time.Time, partitions int) *fetchSession {
	var stale, small *fetchSession
	for _, s := range c.sessions {
		if now.Sub(s.used) > sessionEviction && (stale == nil || s.used.Before(stale.used)) {
			stale = s
		}
		if now.Sub(s.created) > sessionEviction && len(s.parts) < partitions && (small == nil || len(s.parts) < len(small.parts)) {
			small = s
		}
	}
	if stale != nil {
		return stale
	}
	return small
}

// remove ends a session. It is to be released by the caller if nobody has it; else by
// who ends with it.
func (c *sessionCache) remove(s *fetchSession) (release bool) {
	if s.gone {
		return false
	}
	s.gone = true
	delete(c.sessions, s.id)
	c.partitions -= len(s.parts)
	return !s.busy
}

// begin gives a session to the request that goes on with it. Two at once have
// the same epoch, or the second one has one that is not due yet.
func (c *sessionCache) begin(now time.Time, id, epoch int32, byID bool) (*fetchSession, *kerr.Error) {
	s := c.sessions[id]
	switch {
	case s == nil:
		return nil, kerr.FetchSessionIDNotFound
	case s.busy || s.epoch != epoch:
		return nil, kerr.InvalidFetchSessionEpoch
	case s.byID != byID:
		return nil, kerr.FetchSessionTopicIDError
	}
	s.busy, s.used = true, now
	if s.epoch == math.MaxInt32 {
		s.epoch = 0
	}
	s.epoch++
	return s, nil
}

// update takes in what the request says of its partitions, and returns those that are
// forgotten. ok is false if the session has become too large, and so has ended.
func (c *sessionCache) update(s *fetchSession, wants []fetchWant, forget []fetchKey) (forgotten []*sessionPart, ok bool) {
	before := len(s.parts)
	for _, w := range wants {
		p := s.parts[w.fetchKey]
		if p == nil {
			p = &sessionPart{highWatermark: -1, start: -1}
			s.parts[w.fetchKey] = p
		}
		p.fetchWant = w
		s.push(p)
	}
	for _, key := range forget {
		if p := s.parts[key]; p != nil {
			delete(s.parts, key)
			p.gone = true
			forgotten = append(forgotten, p)
		}
	}
	if s.gone {
		return forgotten, true // evicted meanwhile; this request still gets its answer
	}
	c.partitions += len(s.parts) - before
	if c.partitions > c.maxPartitions || len(s.parts) == 0 {
		c.remove(s)
		return forgotten, len(s.parts) == 0
	}
	return forgotten, true
}

// end gives a session back. It is to be released if it has ended meanwhile.
func (c *sessionCache) end(s *fetchSession) (release bool) {
	s.busy = false
	return s.gone
}

// push puts a partition at the end of the queue, unless it is there.
func (s *fetchSession) push(p *sessionPart) {
	if !p.due && !p.gone {
		p.due = true
		s.queue = append(s.queue, p)
	}
}

// next takes the next partition to look at out of the queue; nil if there is none.
func (s *fetchSession) next() *sessionPart {
	for len(s.queue) > 0 {
		p := s.queue[0]
		s.queue[0] = nil
		s.queue = s.queue[1:]
		p.due = false
		if !p.gone {
			return p
		}
	}
	s.queue = nil
	return nil
}

// lookedAt is what was found of a partition for an answer.
type lookedAt struct {
	part                 *sessionPart
	highWatermark, start int64
	next                 int64 // offset after the records that it gets
	records, failed      bool
	unsure               bool // there may be more than highWatermark says
	tell                 bool // set by settle: the answer has to have it
}

// settle decides which of the partitions looked at the answer names, and when they are
// looked at again.
func (s *fetchSession) settle(all []lookedAt) {
	var first []*sessionPart // they got nothing, though there is something
	for i := range all {
		l := &all[i]
		p := l.part
		l.tell = l.records || l.failed || l.highWatermark != p.highWatermark || l.start != p.start
		p.highWatermark, p.start = l.highWatermark, l.start
		if l.failed {
			p.highWatermark = -1 // so that it is told when the error is over
		}
		switch {
		case p.gone || p.due:
		case l.records || l.failed:
			s.push(p) // until the client goes on from another offset
		case l.highWatermark > l.next || l.unsure:
			p.due = true
			first = append(first, p)
		}
	}
	if len(first) > 0 {
		s.queue = append(first, s.queue...)
	}
}
