package fetchcache

import (
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/registry"
)

const (
	// A reader gets a chunk of firstChunk bytes, and of nextChunk if it reads on. When memory is
	// short it gets what it has asked for, but at least minChunk.
	minChunk, firstChunk, nextChunk = 32 << 10, 1 << 20, 4 << 20
	// confirmationBytes is the limit of a job that needs only Kafka's word on an offset.
	confirmationBytes = 1
	// maxJobs bounds the partitions in one request for chunks.
	maxJobs = 512
	// coldWait is how long Kafka may take for records that it has to get from remote storage. Kafka 3.6
	// and 3.7 cancel that read when the request's wait ends, which also fails their other consumers.
	coldWait = 5 * time.Second
)

// A depth says how long Kafka may hold the request for a job. Jobs of different depths share no
// request, so that a reader at the end of a log never waits for cold records.
type depth int

const (
	mayBeAtEnd depth = iota // Kafka answers at once, unless it has to read remote storage
	belowEnd                // Kafka answers when it has records
	stuck                   // likewise, and the last answer had none
	depths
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
	barren         bool  // Kafka has had no records for it, although its offset is below the end
	failure        error // of its last attempt
}

func (j *job) depth() depth {
	switch {
	case j.offset >= j.part.visible():
		return mayBeAtEnd
	case j.barren:
		return stuck
	}
	return belowEnd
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
	// underWay counts the requests for chunks.
	underWay [depths]int
	session

	rations        [forJoiners + 1]ration // by the kind of request
	throttledUntil time.Time
	yieldUntil     time.Time // see yieldTime

	mismatch mismatch
	byName   bool // see mismatchLimit
}

// hasRoom reports whether a request for chunks may start. One connection stays free for the readers at
// the end of a log, and the jobs that are stuck take turns on one of the others.
func (s *source) hasRoom(d depth) bool {
	connectionIsFree := s.underWay[belowEnd]+s.underWay[stuck] < chunkConnections-1
	hasItsTurn := d != stuck || s.underWay[stuck] == 0
	return d == mayBeAtEnd || connectionIsFree && hasItsTurn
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
		m.noteAttempt(j, errNoLeader)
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

// noteAttempt notes what has become of an attempt to fetch a job's chunk. A nil failure is a success.
func (m *machine) noteAttempt(j *job, failure error) {
	j.failure = failure
	m.out.attempts = append(m.out.attempts, attempt{retrylog.Partition("reading", j.part.Topic, j.part.Number).At(j.offset), failure})
}

// A request is a Fetch to one broker.
type request struct {
	source         *source
	kind           requestKind
	byName         bool
	depth          depth // of a request for chunks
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
	registry.TopicPartition
	id       uuid.UUID
	epoch    int32
	offset   int64
	maxBytes int

	part       *part
	generation int
	job        *job // nil in a session
	refused    bool // the response had an error for it
}

func (p *part) want(offset int64, maxBytes int) *want {
	return &want{TopicPartition: p.TopicPartition, id: p.id, epoch: p.epoch, offset: offset, maxBytes: maxBytes, part: p, generation: p.generation}
}

func (w *want) void() bool { return w.generation != w.part.generation }

// An index finds the partitions of a response, which names topics either by name or by id.
type index struct {
	wants  map[registry.TopicPartition]*want
	topics map[uuid.UUID]string
}

func newIndex() *index { return &index{map[registry.TopicPartition]*want{}, map[uuid.UUID]string{}} }

func (r *request) add(w *want) {
	r.wants = append(r.wants, w)
	r.index.wants[w.TopicPartition], r.index.topics[w.id] = w, w.Topic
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

// nextChunks takes the oldest jobs that can go into one request.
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
		putOff := now.Before(p.retryAt) || len(j.waiters.set) == 0 && !roomy
		if j.started || putOff || !s.hasRoom(j.depth()) {
			continue
		}
		if r == nil && !m.admits() {
			m.starved = true
			return nil
		}
		if r == nil {
			r = &request{source: s, kind: forChunks, depth: j.depth(), wait: coldWait, byName: s.byName, epoch: noSession, index: newIndex(), sent: now}
		}
		size := min(j.chunkSize(roomy, most), allowed)
		isFull := len(r.wants) == maxJobs || expected > 0 && expected+size > most
		if isFull || r.index.wants[p.TopicPartition] != nil || j.depth() != r.depth {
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
		s.underWay[r.depth]++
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
	w := r.index.wants[registry.TopicPartition{Topic: a.topic, Number: a.number}]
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
		w.refused = true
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
		m.noteAttempt(w.job, nil)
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
			if f == asItCame {
				m.noteAttempt(j, nil)
			}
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
	m.noteAttempt(j, a.err)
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
	if a.err == kerr.OffsetOutOfRange {
		m.noteAttempt(j, nil) // this is the right answer, and the reader goes on elsewhere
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
	r.source.underWay[r.depth]--
	for i, w := range r.wants {
		w.job.started = false // if the response had no room for it, it keeps its place in line
		switch {
		case w.job.ended:
		case err != nil:
			m.noteAttempt(w.job, err)
			m.fail(w.part, now)
		case !r.progressed, i == 0: // the first partition always has room
			m.gotNothing(r, w, now)
		}
	}
	if first := r.wants[0].job; first.barren && !first.ended {
		// Kafka reads remote storage only for one partition of a request, so the others must get a turn.
		r.source.jobs = append(slices.DeleteFunc(r.source.jobs, func(j *job) bool { return j == first }), first)
	}
}

// gotNothing puts off a job whose response had no records. Compaction may have left none, but tiered
// storage gives the same answer, so the offsets are not skipped.
func (m *machine) gotNothing(r *request, w *want, now time.Time) {
	w.part.retryAt = now.Add(tickInterval / 2)
	w.job.barren = r.throttle == 0
	w.job.waiters.wake()
	switch {
	case w.refused:
	case r.throttle > 0, m.lifetimes[w.Topic].compacted: // Kafka moves no compacted log to remote storage
		m.noteAttempt(w.job, nil)
	default:
		m.noteAttempt(w.job, retrylog.ErrEmpty)
	}
}
