package fetchcache

import (
	"errors"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
	"github.com/muster-io/muster/registry"
)

const (
	// tickInterval is also the pause before a request that has failed is sent again.
	tickInterval = 100 * time.Millisecond
	// lingerTime is how long a partition stays in a session without a reader at its end. It is also
	// the time between two sweeps.
	lingerTime = time.Second
	// placeTime is how long a job keeps its place in line for a reader that is between two requests.
	placeTime = 5 * time.Second
	// trustTime is how long chunks are served after Kafka's last word on their partition. It bounds
	// how late readers learn of deleted records and withdrawn rights.
	trustTime = time.Second
	// failureTime is how long readers are spared the errors of a partition, so that they do not
	// notice an orderly change of its leader.
	failureTime = 2 * time.Second
	// silentTime is how long a request must have taken to fail for its broker to count as standing still.
	silentTime = 4 * time.Second
	// recallTime is how long a response may keep its regions after others began to wait for memory.
	recallTime = 5 * time.Second
)

var errNoLeader = fmt.Errorf("no response from the leader in Kafka: %w", kerr.LeaderNotAvailable)

// ErrSilent is the error of a partition whose leader stands still. Its own clients would go on waiting.
var ErrSilent = fmt.Errorf("the leader in Kafka makes no progress: %w", kerr.LeaderNotAvailable)

// Bounds are the offsets of a partition. Each is -1 if it is not known.
type Bounds struct {
	Start, Stable, End int64
}

var noBounds = Bounds{-1, -1, -1}

type partKey struct {
	registry.TopicPartition
	committed bool
}

// A part is a partition at one isolation level.
type part struct {
	partKey
	id     uuid.UUID
	epoch  int32
	source *source // nil while there is no leader
	// generation changes with the route, and makes the responses to earlier requests void.
	generation int

	Bounds
	heard     time.Time // of Kafka's last response without an error
	failing   time.Time // since when requests have failed; zero if the last one has not
	silent    bool      // the last failure was a request without a response in time
	asked     time.Time // when the last job that Kafka has answered was sent
	outgrown  time.Time // when a client last learned of an offset beyond Bounds
	retryAt   time.Time
	batchSize int // of the first batch that Kafka has sent last

	shelves [forms]shelf
	jobs    map[jobKey]*job

	following bool
	tail      int64     // the offset from which the session goes on
	valid     int64     // the highest offset for which Kafka had neither records nor an error
	atEnd     waiters   // for the session
	attended  time.Time // when a reader was last at the end
	ahead     int       // bytes that the session has brought since
}

// visible returns the offset up to which readers get records.
func (p *part) visible() int64 {
	if p.committed {
		return p.Stable
	}
	return p.End
}

// actions are what the machine asks of its driver.
type actions struct {
	sources     []*source // have new work
	convert     bool
	stale       []string // topics whose routes are in doubt
	drop        []Holder
	askSettings bool     // see dueTopics
	leaderless  []string // topics whose readers have been told that there is no leader
	attempts    []attempt
}

// An attempt is the outcome of a fetch, for upstream.Cluster.NoteAttempt.
type attempt struct {
	subject retrylog.Subject
	failure error
}

// A machine decides what is fetched, converted, served and evicted. It is not safe for concurrent use.
type machine struct {
	buffer
	routes      *upstream.Routes
	parts       map[partKey]*part
	sources     map[sourceKey]*source
	conversions []*job
	failingNow  map[*part]struct{}
	regions     map[*Region]struct{}
	lifetimes   map[string]lifetime // by topic
	starved     bool                // a fetch job waits for memory
	swept       time.Time
	out         actions
}

func newMachine(limit int, mapMemory func(int) []byte, unmap func([]byte)) *machine {
	return &machine{
		buffer: buffer{limit: limit, spare: map[int][][]byte{}, mapMemory: mapMemory, unmap: unmap},
		routes: &upstream.Routes{}, parts: map[partKey]*part{}, sources: map[sourceKey]*source{},
		failingNow: map[*part]struct{}{}, regions: map[*Region]struct{}{}, lifetimes: map[string]lifetime{},
	}
}

func (m *machine) part(key partKey) *part {
	p := m.parts[key]
	if p == nil {
		p = &part{partKey: key, Bounds: noBounds, valid: -1, epoch: -1, jobs: map[jobKey]*job{}}
		m.parts[key] = p
		m.reroute(p)
	}
	return p
}

func (m *machine) setRoutes(routes *upstream.Routes) {
	if routes == m.routes {
		return
	}
	m.routes = routes
	for _, p := range m.parts {
		m.reroute(p)
	}
}

// reroute keeps the chunks of a partition without a leader. A new leader may have truncated the log,
// so a new epoch drops them.
func (m *machine) reroute(p *part) {
	id, epoch := p.id, p.epoch
	if t := m.routes.Topics[p.Topic]; t != nil {
		id = t.ID
	}
	var to *source
	route, err := m.routes.Route(p.Topic, uuid.Nil, p.Number)
	if err == nil {
		to, epoch = m.source(sourceKey{route.Leader, p.committed}), route.Epoch
	}
	switch {
	case id != p.id || epoch != p.epoch || err != nil && !errors.Is(err, kerr.LeaderNotAvailable):
		m.forget(p)
	case to != p.source:
		m.detach(p)
	}
	p.id, p.epoch, p.source = id, epoch, to
}

// detach ends all that is under way for a partition. Its readers are woken, and ask again.
func (m *machine) detach(p *part) {
	if p.following {
		p.source.reset = true // by name, a request could not both forget a partition and add it again
		m.unfollow(p)
	}
	for _, j := range p.jobs {
		m.endJob(j)
	}
	p.generation++
	p.retryAt = time.Time{}
}

// forget also drops what is known of the partition's log.
func (m *machine) forget(p *part) {
	m.detach(p)
	for i := range p.shelves {
		p.shelves[i].clear(&m.buffer)
	}
	p.Bounds, p.valid, p.heard = noBounds, -1, time.Time{}
}

// fail notes a failure that may pass.
func (m *machine) fail(p *part, now time.Time) {
	p.retryAt = now.Add(tickInterval / 2) // the next tick or the one after it
	m.out.stale = append(m.out.stale, p.Topic)
	m.failingNow[p] = struct{}{}
	if !p.failing.IsZero() {
		return
	}
	p.failing = now
	for _, j := range p.jobs {
		j.waiters.wake() // their chunks need no confirmation any more
	}
}

// trimmed notes that a partition's records before start were deleted.
func (m *machine) trimmed(n registry.TopicPartition, start int64) {
	for _, committed := range []bool{false, true} {
		if p := m.parts[partKey{n, committed}]; p != nil {
			p.Start = max(p.Start, start)
			p.atEnd.wake()
		}
	}
}

// listed has readers at the end of a partition ask Kafka, if the session has yet to reach an offset.
// The bounds stay as they are, because the offset may be that of a former leader.
func (m *machine) listed(n registry.TopicPartition, end int64, now time.Time) {
	for _, committed := range []bool{false, true} {
		if p := m.parts[partKey{n, committed}]; p != nil && end > p.visible() {
			p.outgrown = now
			p.atEnd.wake()
		}
	}
}

// settle hands out the memory that an event has freed. It follows every event.
func (m *machine) settle() {
	m.grant()
	if m.starved && m.admits() {
		m.starved = false
		m.kickAll()
	}
}

func (m *machine) kickAll() {
	for _, s := range m.sources {
		if len(s.jobs) > 0 || len(s.followed) > 0 {
			m.kick(s)
		}
	}
}

// idle reports whether the machine needs no ticks.
func (m *machine) idle() bool { return len(m.parts) == 0 && m.used == 0 && m.spareBytes == 0 }

func (m *machine) tick(now time.Time) {
	m.age(now)
	m.grant()
	m.recall(now)
	for p := range m.failingNow {
		m.giveUp(p, now)
	}
	if now.Sub(m.swept) >= lingerTime {
		m.swept = now
		m.sweep(now)
	}
	m.kickAll()
}

// giveUp tells the readers of a partition that has failed for too long.
func (m *machine) giveUp(p *part, now time.Time) {
	if p.source == nil && len(p.jobs) > 0 {
		m.out.stale = append(m.out.stale, p.Topic)
	}
	if now.Sub(p.failing) < failureTime {
		return
	}
	err := errNoLeader
	if p.silent {
		err = ErrSilent
	}
	for _, j := range p.jobs {
		if j.form == asItCame && len(j.waiters.set) > 0 {
			j.waiters.refuse(err, noBounds)
			if _, tooOld := errors.AsType[*upstreaminfo.VersionError](j.failure); !tooOld {
				m.out.leaderless = append(m.out.leaderless, p.Topic)
			}
		}
	}
}

// recall gets regions back while others wait for their memory. A long poll responds early. A client
// that does not take its response then loses its connection.
func (m *machine) recall(now time.Time) {
	if len(m.claims) == 0 && (!m.starved || m.pinned.bytes < m.limit/4) {
		return
	}
	for r := range m.regions {
		if r.recalled.IsZero() {
			r.recalled = now
			r.holder.Hurry()
		} else if now.Sub(r.recalled) >= recallTime {
			m.out.drop = append(m.out.drop, r.holder)
			delete(m.regions, r)
		}
	}
}

// sweep ends the jobs, the following and the partitions that no reader needs any more.
func (m *machine) sweep(now time.Time) {
	for key, p := range m.parts {
		for _, j := range p.jobs {
			if len(j.waiters.set) > 0 {
				j.wanted = now
				if j.failure != nil { // without a leader, or behind other jobs that are stuck, it gets no further attempt
					m.noteAttempt(j, j.failure)
				}
			} else if !j.started && now.Sub(j.wanted) >= placeTime {
				m.endJob(j)
			}
		}
		if len(p.atEnd.set) > 0 {
			p.attended = now.Add(lingerTime) // the reader may wait until just before the next sweep
		} else if p.following && now.Sub(p.attended) >= lingerTime {
			m.unfollow(p)
		}
		m.dropOldChunks(p, now)
		empty := !p.following && len(p.jobs) == 0 && now.Sub(p.heard) >= trustTime
		for i := range p.shelves {
			empty = empty && len(p.shelves[i].chunks) == 0
		}
		if empty {
			m.forget(p)
			delete(m.parts, key)
			delete(m.failingNow, p)
		}
	}
	for _, s := range m.sources {
		s.compact()
	}
	if len(m.parts) == 0 {
		m.shed(0)
	}
}

// close frees all memory but that of the regions, which is freed with them.
func (m *machine) close() {
	m.limit = 0
	for _, p := range m.parts {
		m.forget(p)
	}
	m.shed(0)
}
