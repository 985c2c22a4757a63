package fetchcache

import (
	"errors"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
)

const (
	// pollWait is how long Kafka holds a request of a session.
	pollWait = 200 * time.Millisecond
	// joinWait is the same for the partitions that join meanwhile. A request cannot be changed, so
	// they are polled on a second connection until the session takes them in.
	joinWait = 10 * time.Millisecond
	// maxPollBytes bounds a response to either.
	maxPollBytes = 32 << 20

	// The epochs of requests that name all of their partitions.
	newSessionEpoch, noSession = 0, -1
)

// A session follows the partitions of a source at whose end readers wait.
type session struct {
	followed map[*part]struct{}
	changed  map[*part]struct{} // since the last request
	joiners  map[*part]struct{} // followed, but not yet in a request of the session

	id, epoch int32
	told      *index // what Kafka has in the session
	reset     bool   // the next request begins a new session
	pollAt    time.Time
	polled    time.Time // when Kafka last answered a request of the session in full
}

func newSession() session {
	return session{followed: map[*part]struct{}{}, changed: map[*part]struct{}{}, joiners: map[*part]struct{}{}, reset: true}
}

func (m *machine) follow(p *part, now time.Time) {
	p.attended = now
	if p.following {
		return
	}
	s := p.source
	p.following, p.tail, p.ahead = true, p.visible(), 0
	s.followed[p], s.changed[p], s.joiners[p] = struct{}{}, struct{}{}, struct{}{}
	m.kick(s)
}

func (m *machine) unfollow(p *part) {
	s := p.source
	p.following = false
	delete(s.followed, p)
	delete(s.joiners, p)
	s.changed[p] = struct{}{}
	if len(s.followed) == 0 {
		s.reset = true
		clear(s.changed)
	}
	p.atEnd.wake()
}

// leaveSession unfollows a partition after a failure.
func (m *machine) leaveSession(p *part, now time.Time) {
	if p.following {
		p.retryAt, p.heard = now.Add(tickInterval/2), time.Time{}
		m.out.stale = append(m.out.stale, p.Topic)
		m.unfollow(p)
	}
}

// advanced notes that the window has grown. Once all readers are further behind than the window
// reaches, the session would only bring what they have to fetch again.
func (m *machine) advanced(p *part, added *chunk, size int, now time.Time) {
	p.source.changed[p] = struct{}{}
	p.ahead += size
	for w := range p.atEnd.set {
		if c, raw := p.lookup(w.form, w.zstd, w.offset); c == nil && raw != nil {
			w.stop() // its reader would wake up only to wait for this conversion
			m.want(p, jobKey{w.form, w.offset}, now).waiters.add(w, w.offset)
		}
	}
	m.offer(&p.atEnd, added, now)
	if p.ahead > windowBytes/2 {
		m.unfollow(p)
	}
}

func (m *machine) poll(s *source, kind requestKind, wait time.Duration, now time.Time) *request {
	return &request{source: s, kind: kind, byName: s.byName, wait: wait, sent: now, maxBytes: min(m.limit/8, maxPollBytes, s.rations[kind].limit(now))}
}

func (p *part) wantTail() *want { return p.want(p.tail, max(firstChunk, p.batchSize)) }

// nextPoll returns the next request of the session. Only one may be under way.
func (m *machine) nextPoll(s *source, now time.Time) *request {
	if len(s.followed) == 0 || now.Before(s.pollAt) {
		return nil
	}
	news := s.changed
	if s.reset { // with the old id, so that Kafka frees that session
		s.reset, s.epoch, s.told, news = false, newSessionEpoch, newIndex(), s.followed
	}
	r := m.poll(s, forSession, pollWait, now)
	r.session, r.epoch, r.index = s.id, s.epoch, s.told
	for p := range news {
		if _, followed := s.followed[p]; followed {
			r.add(p.wantTail())
		}
	}
	for p := range news {
		if w := s.told.wants[p.TopicPartition]; w != nil && w.part == p && (!p.following || p.source != s) {
			r.forgets = append(r.forgets, w)
			delete(s.told.wants, p.TopicPartition)
		}
	}
	clear(s.changed)
	clear(s.joiners)
	return r
}

func (m *machine) nextJoiners(s *source, now time.Time) *request {
	if len(s.joiners) == 0 || now.Before(s.pollAt) {
		return nil
	}
	r := m.poll(s, forJoiners, joinWait, now)
	r.epoch, r.index = noSession, newIndex()
	for p := range s.joiners {
		r.add(p.wantTail())
	}
	return r
}

func (m *machine) finishPoll(r *request, id int32, err error, now time.Time) {
	s := r.source
	if r.kind == forSession && err == nil && r.throttle == 0 {
		s.polled = now
	}
	switch {
	case r.kind == forJoiners:
	case err != nil:
		s.reset = true
	case id == 0: // Kafka has no room for another session
		s.id, s.reset = 0, true
	default:
		s.id, s.epoch, s.reset = id, s.epoch%math.MaxInt32+1, s.reset || r.strays
	}
	evicted := errors.Is(err, kerr.FetchSessionIDNotFound) || errors.Is(err, kerr.InvalidFetchSessionEpoch) || errors.Is(err, kerr.FetchSessionTopicIDError)
	if err == nil || evicted && r.epoch > newSessionEpoch {
		return
	}
	s.pollAt = now.Add(tickInterval / 2)
	for _, w := range r.index.wants {
		if !w.void() {
			m.leaveSession(w.part, now)
			m.fail(w.part, now)
		}
	}
}
