package windows

import (
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
)

const (
	// A reader gets a chunk of firstChunk bytes, and of nextChunk if it reads on. When memory is
	// short it gets what it has asked for, but at least minChunk.
	minChunk, firstChunk, nextChunk = 32 << 10, 1 << 20, 4 << 20
	// confirmationBytes is the limit of a job that needs only Kafka's word on an offset.
	confirmationBytes = 1
	// maxJobs bounds the partitions in one request for chunks.
	maxJobs = 512
)

type jobKey struct {
	form   form // asItCame for a fetch, and any other for a conversion
	offset int64
}

// A job makes the chunk that begins at an offset. Without waiters it runs only while memory is plenty.
type job struct {
	jobKey
	part    *part
	size    int // that a reader has asked for; 0 if only Kafka's confirmation is needed
	onward  bool
	waiters waiters
	promise promise   // of the chunk that a conversion reads
	wanted  time.Time // when a reader last had a use for it

	started, ended bool
	barren         bool // Kafka has had no records for it, although its offset is below the end
}

type sourceKey struct {
	broker    int32
	committed bool
}

// A source is a broker of Kafka at one isolation level.
type source struct {
	sourceKey
	jobs   []*job // oldest first
	kicked bool   // it is in actions.sources
	session

	rations        [forJoiners + 1]ration // by the kind of request
	throttledUntil time.Time
	yieldUntil     time.Time // see yieldTime

	mismatch mismatch
	byName   bool // see mismatchLimit
}

func (m *machine) source(key sourceKey) *source {
	s := m.sources[key]
	if s == nil {
		s = &source{sourceKey: key, session: newSession()}
		m.sources[key] = s
	}
	return s
}

func (m *machine) kick(s *source) {
	if !s.kicked {
		s.kicked = true
		m.out.sources = append(m.out.sources, s)
	}
}

func (s *source) compact() { s.jobs = slices.DeleteFunc(s.jobs, func(j *job) bool { return j.ended }) }

// want returns the job for a chunk, which it creates if need be. A conversion needs its source on
// the shelf.
func (m *machine) want(p *part, key jobKey, now time.Time) *job {
	j := p.jobs[key]
	if j != nil {
		j.wanted = now
		return j
	}
	j = &job{jobKey: key, part: p, wanted: now}
	p.jobs[key] = j
	switch {
	case key.form != asItCame:
		m.conversions, m.out.convert = append(m.conversions, j), true
		m.promise(&j.promise, p.shelves[asItCame].find(key.offset), now)
	case p.source == nil:
		m.fail(p, now)
	default:
		p.source.jobs = append(p.source.jobs, j)
		m.kick(p.source)
	}
	return j
}

func (m *machine) endJob(j *job) {
	if !j.ended {
		j.ended = true
		delete(j.part.jobs, j.jobKey)
		j.waiters.wake()
	}
}

// A request is a Fetch to one broker.
type request struct {
	source         *source
	kind           requestKind
	byName         bool
	wait           time.Duration
	maxBytes       int
	session, epoch int32
	wants, forgets []*want
	index          *index // of all partitions that the response may have
	progressed     bool   // the response had records for a job, or said that there are none
	strays         bool   // it had a partition that is not in the index

	sent     time.Time
	received int           // bytes of records in the response
	throttle time.Duration // in the response; the driver sets it
}

type requestKind int

const (
	forChunks requestKind = iota
	forSession
	forJoiners
)

// A want is one partition of a request.
type want struct {
	name
	id       uuid.UUID
	epoch    int32
	offset   int64
	maxBytes int

	part       *part
	generation int
	job        *job // nil in a session
}

func (p *part) want(offset int64, maxBytes int) *want {
	return &want{name: p.name, id: p.id, epoch: p.epoch, offset: offset, maxBytes: maxBytes, part: p, generation: p.generation}
}

func (w *want) void() bool { return w.generation != w.part.generation }

// An index finds the partitions of a response, which names topics either by name or by id.
type index struct {
	wants  map[name]*want
	topics map[uuid.UUID]string
}

func newIndex() *index { return &index{map[name]*want{}, map[uuid.UUID]string{}} }

func (r *request) add(w *want) {
	r.wants = append(r.wants, w)
	r.index.wants[w.name], r.index.topics[w.id] = w, w.topic
}

// next returns the next request of a kind to a source, or nil. The driver must call finish with it.
func (m *machine) next(s *source, kind requestKind, now time.Time) *request {
	switch kind {
	case forSession:
		return m.nextPoll(s, now)
	case forJoiners:
		return m.nextJoiners(s, now)
	}
	return m.nextChunks(s, now)
}

// nextChunks takes the oldest jobs that can go into one request. That request never waits in Kafka.
func (m *machine) nextChunks(s *source, now time.Time) (r *request) {
	if now.Before(s.yieldUntil) {
		return nil
	}
	s.compact()
	roomy, most, expected := m.roomy(), nextChunk, 0
	for most > firstChunk && most > m.limit/24 {
		most /= 2
	}
	allowed := s.rations[forChunks].limit(now)
	most = min(most, allowed)
	for _, j := range s.jobs {
		p := j.part
		if j.started || now.Before(p.retryAt) || len(j.waiters.set) == 0 && !roomy {
			continue
		}
		if r == nil && !m.admits() {
			m.starved = true
			return nil
		}
		if r == nil {
			r = &request{source: s, kind: forChunks, byName: s.byName, epoch: noSession, index: newIndex(), sent: now}
		}
		size := min(j.chunkSize(roomy, most), allowed)
		if r.index.wants[p.name] != nil || len(r.wants) == maxJobs || expected > 0 && expected+size > most {
			m.kick(s) // for another connection
			continue
		}
		if j.offset < p.visible() { // many partitions that may well be at their end can share a request
			expected += size
		}
		w := p.want(j.offset, size)
		w.job, j.started = j, true
		r.add(w)
		r.maxBytes = min(r.maxBytes+size, most)
	}
	if r != nil {
		m.asked += r.maxBytes
	}
	return r
}

func (j *job) chunkSize(roomy bool, most int) int {
	switch {
	case j.size == 0:
		return confirmationBytes
	case !roomy: // Kafka exceeds a limit only for the first partition of a response
		return max(min(j.size, firstChunk), minChunk, j.part.batchSize)
	case j.onward:
		return most
	}
	return max(firstChunk, j.part.batchSize)
}

// An answer is one partition of Kafka's response.
type answer struct {
	topic  string
	id     uuid.UUID // in place of topic
	number int32
	err    error
	Bounds
	chunk *chunk // nil without records
}

// find returns the partition of a request that an answer is for, or nil. It reads only what belongs
// to the request's connection, so the driver may call it without a lock.
func (r *request) find(a *answer) *want {
	if a.id != uuid.Nil {
		a.topic = r.index.topics[a.id]
	}
	w := r.index.wants[name{a.topic, a.number}]
	if w == nil || a.id != uuid.Nil && a.id != w.id {
		return nil
	}
	return w
}

// answered takes in one partition of a response, and takes over its chunk.
func (m *machine) answered(r *request, w *want, a *answer, now time.Time) {
	c := a.chunk
	if c != nil && (w.void() || a.err != nil || c.to <= w.offset) {
		m.discard(c)
		c = nil
	}
	p := w.part
	switch {
	case w.void():
		return
	case a.err != nil && w.job == nil: // the readers' own jobs will meet the error, if it lasts
		m.leaveSession(p, now)
		return
	case a.err != nil:
		m.refused(w.job, a, now)
		return
	}
	p.heard, p.failing = now, time.Time{}
	p.silent = false
	delete(m.failingNow, p)
	before := p.Bounds // responses of several connections overtake each other
	p.Start, p.Stable, p.End = max(p.Start, a.Start), max(p.Stable, a.Stable), max(p.End, a.End)
	if w.job != nil && w.offset < p.Start {
		p.Start = a.Start // Kafka has just served that offset
	}
	wanted, reached := w.job != nil && len(w.job.waiters.set) > 0, w.offset
	if c != nil {
		reached, r.progressed = c.to, true
		r.received += len(c.bytes)
		c.fetched = now
		m.arrived(p, w, c, now)
	}
	if p.Bounds != before {
		p.atEnd.wake()
	}
	if w.job == nil {
		return
	}
	if r.sent.After(p.asked) {
		p.asked = r.sent
	}
	atEnd := reached >= p.visible()
	if atEnd {
		p.valid = max(p.valid, reached)
	}
	if atEnd && wanted {
		m.follow(p, now)
	}
	if atEnd || w.maxBytes == confirmationBytes {
		r.progressed = true
		m.endJob(w.job)
	}
}

// arrived stores a chunk from Kafka.
func (m *machine) arrived(p *part, w *want, c *chunk, now time.Time) {
	p.batchSize, _ = entryAt(c.bytes)
	p.End = max(p.End, c.to)
	if p.committed {
		p.Stable = max(p.Stable, c.to)
	}
	c.window, c.onward = w.job == nil, w.job != nil && w.job.onward
	size, advances := len(c.bytes), p.following && c.from <= p.tail && p.tail < c.to
	kept := m.store(p, asItCame, c, now)
	if advances {
		p.tail = c.to
		m.advanced(p, kept, size, now)
	}
}

// store shelves a chunk, and ends the jobs that it covers. It returns the chunk that has the records.
func (m *machine) store(p *part, f form, c *chunk, now time.Time) *chunk {
	c = p.shelves[f].insert(c, &m.buffer)
	m.requeue(c, now)
	for _, j := range p.jobs {
		if j.form == f && c.from <= j.offset && j.offset < c.to {
			m.offer(&j.waiters, c, now)
			m.endJob(j)
		}
	}
	return c
}

// mismatchLimit is how long a broker may have another id in a log than in its metadata, before its topics are
// fetched by name. That state lasts after a topic tool from before Kafka 2.8 (KAFKA-14190), and old consumers
// at Kafka do not notice it.
const mismatchLimit = 20 * time.Second

// A mismatch is a run of INCONSISTENT_TOPIC_ID for one topic.
type mismatch struct {
	id          uuid.UUID
	first, last time.Time
}

func (s *source) noteMismatch(id uuid.UUID, now time.Time) {
	if now.Sub(s.mismatch.last) >= mismatchLimit {
		s.mismatch = mismatch{id: id, first: now}
	}
	if s.mismatch.id == id {
		s.mismatch.last = now
	}
	if !s.byName && s.mismatch.last.Sub(s.mismatch.first) >= mismatchLimit {
		s.byName, s.reset = true, true
	}
}

// refused handles Kafka's error for a job.
func (m *machine) refused(j *job, a *answer, now time.Time) {
	p := j.part
	if a.err == kerr.InconsistentTopicID {
		p.source.noteMismatch(p.id, now)
	}
	switch a.err {
	case kerr.UnknownTopicID, kerr.InconsistentTopicID, kerr.UnknownTopicOrPartition:
		// Either the topic is gone or this broker lags. The routes will tell.
		m.forget(p)
		m.fail(p, now)
		return
	case kerr.NotLeaderForPartition, kerr.LeaderNotAvailable, kerr.FencedLeaderEpoch, kerr.UnknownLeaderEpoch,
		kerr.OffsetNotAvailable, kerr.ReplicaNotAvailable, kerr.KafkaStorageError, kerr.RequestTimedOut:
		m.fail(p, now)
		return
	}
	if a.err == kerr.OffsetOutOfRange && 0 <= a.Start && a.Start <= j.offset && j.offset <= a.End {
		m.fail(p, now) // the log has just grown, or this broker has not learned that it leads no more
		return
	}
	j.waiters.refuse(fmt.Errorf("fetch offset %d from Kafka: %w", j.offset, a.err), a.Bounds)
	m.endJob(j)
	switch {
	case a.err == kerr.TopicAuthorizationFailed:
		m.forget(p)
	case a.err == kerr.OffsetOutOfRange && p.Start <= j.offset && j.offset <= p.visible():
		m.forget(p) // the log is not what it was
	}
}

// finish ends a request. err is that of the whole request, if it has failed.
func (m *machine) finish(r *request, session int32, err error, now time.Time) {
	r.source.adjustRation(r, now)
	if err != nil {
		for _, w := range r.index.wants {
			w.part.silent = now.Sub(r.sent) >= silentTime
		}
	}
	if r.kind != forChunks {
		m.finishPoll(r, session, err, now)
		return
	}
	m.asked -= r.maxBytes
	for _, w := range r.wants {
		w.job.started = false // if the response had no room for it, it keeps its place in line
		switch {
		case w.job.ended:
		case err != nil:
			m.fail(w.part, now)
		case !r.progressed:
			// Compaction may have left nothing, but tiered storage gives the same answer. So
			// the offsets are not skipped.
			w.part.retryAt, w.job.barren = now.Add(tickInterval/2), r.throttle == 0
			w.job.waiters.wake()
		}
	}
}
