package produce

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

const (
	// maxFlightBytes bounds a request to Kafka, unless it has only one batch. Kafka closes the
	// connection at 100 MiB by default.
	maxFlightBytes = 16 << 20

	// maxJoinBytes bounds a batch that is made of several. It is well below Kafka's default limit.
	maxJoinBytes = 256 << 10

	// The timeout of a request to Kafka lies between these.
	minFlightTimeout, maxFlightTimeout = time.Second, time.Minute

	// maxRepeatableWait bounds Kafka's wait for the followers of a batch that can be sent again. The
	// lane's other batches for that broker wait as long.
	maxRepeatableWait = 2 * time.Second

	// maxStrictWait bounds how long a batch asks for more than its client did. Kafka needs up to
	// 10 s to notice that a follower was killed.
	maxStrictWait = 15 * time.Second

	// producerMemory is how old a batch may be for Kafka to recognize it again. Kafka forgets a
	// producer a day after the timestamp of its last batch; an hour is left for wrong clocks.
	producerMemory = 23 * time.Hour

	// slowFlight is when a broker is suspected to be gone, and how long it may take to answer once
	// it has lost the lead.
	slowFlight = time.Second

	// maxMisses is how often a lane asks again about a topic that the routes refuse, which takes
	// about 2 s. Another daemon may have mirrored a new topic of which this one has not heard yet.
	maxMisses = 12

	// minSweep is the number of queues from which on a lane forgets the empty ones.
	minSweep = 4096
)

// router returns the leader of a partition, or an error that wraps a *kerr.Error.
type router func(Partition) (broker int32, err error)

// producer is a producer id of Kafka with an epoch.
type producer struct {
	id    int64
	epoch int16
}

var noProducer = producer{id: -1, epoch: -1}

// entry is a batch in a queue.
type entry struct {
	batch
	part  *Part
	alone bool // it must not be joined with others
}

// queue has the batches of a lane for one partition.
type queue struct {
	Partition
	entries []entry
	head    head

	producer producer // of the last stamp
	sequence int32    // the first that Kafka has not acknowledged

	retryAt        time.Time
	delay          time.Duration // before retryAt
	failedAt       int32         // the broker that caused the delay; another leader is tried at once
	misses         int           // see maxMisses
	lastCode       int16         // of Kafka's last answer
	joinBytes      int           // maxJoinBytes, or less if the topic takes less
	relaxedUntil   time.Time     // until then the partition is taken to lack in-sync replicas
	noStamps       bool          // the topic has an old message format, without sequences
	checking       *Part         // it is not sent until its check has a verdict
	throttledUntil time.Time     // the end of the queue's last wait for a quota
}

// deadline returns when a request in the queue fails. Kafka does not read from a throttled
// connection, so the timeout of a request that waits there begins afterwards.
func (q *queue) deadline(r *Request) time.Time {
	if q.throttledUntil.After(r.Received) {
		return r.Deadline.Add(q.throttledUntil.Sub(r.Received))
	}
	return r.Deadline
}

// head is the batch that is being sent. It does not change until it is stored or given up.
type head struct {
	bytes      []byte
	count      int  // it has the records of so many entries; 0 if there is no head
	stamped    bool // by this lane
	repeatable bool // Kafka would recognize it if it came again
	doubt      bool // Kafka may have stored it
	strict     bool // its last attempt asked for all replicas, although its clients did not
}

// flight is a request to Kafka, with the heads of its queues.
type flight struct {
	broker  int32
	acks    int16
	timeout time.Duration
	queues  []*queue // by topic and number
	bytes   int
	waited  time.Duration // the longest that a batch waited for its first attempt; -1 for none

	checkAt time.Time // see checkFlight
	deposed bool

	// These belong to the driver.
	ctx    context.Context
	cancel context.CancelFunc
	err    error // of the request as a whole; it is set before the flight lands
}

// output is what the driver must do.
type output struct {
	send     []*flight
	cancel   []*flight // they still land
	done     []*Request
	stale    []string // topics whose routes seem out of date
	resent   []reason
	askID    bool    // identified gets the answer
	checks   []check // checked gets each verdict
	delays   []delay
	attempts []attempt
}

// attempt is the outcome of a write, for upstream.Cluster.NoteAttempt.
type attempt struct {
	Partition
	failure error
}

// delay says why the batches for a topic wait.
type delay struct {
	cause upstream.Cause
	topic string
}

// machine decides what one lane sends and answers. After each event the driver calls dispatch,
// and takes out.
type machine struct {
	memory *memory
	out    output

	queues  map[Partition]*queue
	waiting []*queue // those with entries that are in no flight, oldest first
	flights map[int32]*flight
	sweepAt int

	throttledUntil    map[int32]time.Time // by broker
	smallFlightBytes  int                 // replaces maxFlightBytes until smallFlightsUntil
	smallFlightsUntil time.Time

	producer  producer
	askingID  bool
	askIDAt   time.Time
	refusedID bool // converted batches do not wait for an id
}

func newMachine(m *memory) *machine {
	return &machine{
		memory:         m,
		queues:         map[Partition]*queue{},
		flights:        map[int32]*flight{},
		throttledUntil: map[int32]time.Time{},
		sweepAt:        minSweep,
		producer:       noProducer,
	}
}

// busy reports whether the machine needs ticks.
func (m *machine) busy() bool { return len(m.waiting) > 0 || len(m.flights) > 0 }

// submit queues the parts of a request, which has at least one.
func (m *machine) submit(r *Request) {
	m.sweep()
	r.open = len(r.Parts)
	for i := range r.Parts {
		p := &r.Parts[i]
		q := m.queues[p.Partition]
		if q == nil {
			q = &queue{Partition: p.Partition, producer: noProducer, joinBytes: maxJoinBytes}
			m.queues[p.Partition] = q
		}
		if len(q.entries) == 0 {
			m.waiting = append(m.waiting, q)
		}
		q.entries = append(q.entries, entry{batch: p.batch, part: p})
		p.batch, p.request, p.pieces = batch{}, r, 1
	}
}

// sweep forgets empty queues, such as those of deleted topics. Their sequences go with them, so
// the lane needs a new epoch.
func (m *machine) sweep() {
	if len(m.queues) < m.sweepAt {
		return
	}
	maps.DeleteFunc(m.queues, func(_ Partition, q *queue) bool { return len(q.entries) == 0 })
	m.sweepAt = 2*len(m.queues) + minSweep
	m.raiseEpoch()
}

// raiseEpoch makes each queue begin at sequence 0 with its next head. Once Kafka has that, it
// refuses whatever still arrives with the old epoch.
func (m *machine) raiseEpoch() {
	if m.producer == noProducer || m.producer.epoch == math.MaxInt16-1 {
		m.producer = noProducer
		return
	}
	m.producer.epoch++
}

// dispatch starts a flight to each idle broker that has a head to take.
func (m *machine) dispatch(route router, now time.Time) {
	first := len(m.out.send)
	m.waiting = slices.DeleteFunc(m.waiting, func(q *queue) bool {
		broker, ok := m.leader(q, route, now)
		m.dropAnswered(q)
		return len(q.entries) == 0 || ok && m.board(q, broker, m.out.send[first:], now)
	})
	for _, f := range m.out.send[first:] {
		slices.SortFunc(f.queues, func(a, b *queue) int { return compareQueue(a, b.Partition) })
	}
}

// leader returns the broker to which a queue may send now.
func (m *machine) leader(q *queue, route router, now time.Time) (broker int32, ok bool) {
	broker, err := route(q.Partition)
	if err == nil {
		q.misses = 0
		return broker, broker != q.failedAt || !now.Before(q.retryAt)
	}
	if now.Before(q.retryAt) {
		return 0, false
	}
	if !errors.Is(err, kerr.LeaderNotAvailable) {
		q.misses++
	}
	if q.misses > maxMisses {
		q.misses = 0
		if q.head.doubt && errors.Is(err, kerr.TopicAuthorizationFailed) {
			m.failHead(q, errorOf(&outcome{ErrorCode: noAnswer}))
		}
		m.failAll(q, err)
		return 0, false
	}
	m.out.delays = append(m.out.delays, delay{upstream.NoLeader, q.Topic})
	m.out.attempts = append(m.out.attempts, attempt{q.Partition, err})
	m.postpone(q, -1, now)
	return 0, false
}

// board adds the head of a queue to the flight to a broker, if that is one of those that have
// not left yet, or starts a flight. It reports whether the head goes.
func (m *machine) board(q *queue, broker int32, boarding []*flight, now time.Time) bool {
	f := m.flights[broker]
	if f != nil && !slices.Contains(boarding, f) {
		return false
	}
	if until := m.throttledUntil[broker]; now.Before(until) {
		if q.head.count == 0 || q.lastCode == notTried { // a batch that keeps failing gets no more time
			q.throttledUntil = until
		}
		return false
	}
	if q.checking == q.entries[0].part {
		return false
	}
	if q.head.count == 0 && !m.seal(q, now) {
		return false
	}
	acks, until := m.terms(q, now)
	if f == nil {
		f = &flight{broker: broker, acks: acks, timeout: minFlightTimeout, waited: -1, checkAt: now.Add(slowFlight)}
		m.flights[broker] = f
		m.out.send = append(m.out.send, f)
	} else if f.acks != acks || f.bytes+len(q.head.bytes) > m.flightBytes(now) {
		return false
	}
	r := q.entries[0].part.request
	q.head.strict = acks == AcksAll && r.Acks != AcksAll
	if q.lastCode == notTried {
		f.waited = max(f.waited, now.Sub(r.Received))
	}
	f.queues, f.bytes = append(f.queues, q), f.bytes+len(q.head.bytes)
	wait := min(until.Sub(now), maxFlightTimeout)
	if q.head.repeatable {
		wait = min(wait, maxRepeatableWait)
	}
	f.timeout = max(f.timeout, wait) // a timeout fails any other batch, although Kafka has stored it
	return true
}

func (m *machine) flightBytes(now time.Time) int {
	if now.Before(m.smallFlightsUntil) {
		return m.smallFlightBytes
	}
	return maxFlightBytes
}

// terms returns the acks for the head of a queue, and until when Kafka may wait for replicas.
//
// Kafka can lose what only the leader has, and the defaults of old producers ask for no more.
// Their batches therefore ask for all replicas at first. Because such a client expects to write
// while replicas are missing, the lane then settles for the leader.
func (m *machine) terms(q *queue, now time.Time) (acks int16, until time.Time) {
	r := q.entries[0].part.request
	switch relaxAt := relaxAt(r); {
	case r.Acks == AcksAll:
		return AcksAll, q.deadline(r)
	case q.head.stamped && q.head.repeatable && now.Before(relaxAt) && !now.Before(q.relaxedUntil):
		return AcksAll, relaxAt
	}
	return AcksLeader, q.deadline(r)
}

// relaxAt is when a request stops waiting for what its client did not ask for: a producer id,
// and the followers.
func relaxAt(r *Request) time.Time {
	return r.Received.Add(min(r.Deadline.Sub(r.Received)/2, maxStrictWait))
}

// seal makes the head of a queue. It reports false if the queue must wait.
func (m *machine) seal(q *queue, now time.Time) bool {
	first := q.entries[0]
	if first.converted && m.producer == noProducer && !q.noStamps {
		if !m.askingID && !now.Before(m.askIDAt) {
			m.askingID, m.out.askID = true, true
		}
		if !m.refusedID && now.Before(relaxAt(first.part.request)) {
			return false
		}
	}
	q.head, q.lastCode = head{bytes: first.bytes, count: 1}, notTried
	if first.converted {
		if count, size := joinable(q); count > 1 {
			q.head.bytes, q.head.count = join(m.memory.get(size), q.entries[:count]), count
		}
		m.stampHead(q)
	}
	h := headerOf(q.head.bytes)
	q.head.repeatable = h.ProducerID >= 0 && h.MaxTimestamp > now.Add(-producerMemory).UnixMilli()
	return true
}

// stampHead gives a converted head the lane's producer, or none.
func (m *machine) stampHead(q *queue) {
	if m.producer == noProducer || q.noStamps {
		stamp(q.head.bytes, noProducer, -1) // it may have had a stamp before
		return
	}
	if q.producer != m.producer {
		q.producer, q.sequence = m.producer, 0
	}
	stamp(q.head.bytes, q.producer, q.sequence)
	q.head.stamped = true
}

// joinable returns how many entries can go as one batch, and about its size. Without this, a
// client that sends small requests without waiting would get one through for each round trip.
func joinable(q *queue) (count, size int) {
	acks := q.entries[0].part.request.Acks
	for _, e := range q.entries {
		h := headerOf(e.bytes)
		joined := size + len(e.bytes) + int(h.NumRecords)*deltaGrowth
		if !e.converted || e.alone || h.Codec() != recordbatch.None || e.part.request.Acks != acks || joined > q.joinBytes {
			break
		}
		count, size = count+1, joined
	}
	return count, size
}

// deltaGrowth is what a record usually gains in a longer batch. If it gains more, a buffer grows.
const deltaGrowth = 4

// tick answers the requests whose time is over, and checks the flights.
func (m *machine) tick(route router, now time.Time) {
	for _, q := range m.waiting {
		m.expire(q, false, now)
	}
	for _, f := range m.flights {
		for _, q := range f.queues {
			m.expire(q, true, now)
		}
		if !now.Before(f.checkAt) {
			m.checkFlight(f, route, now)
		}
	}
}

func (m *machine) expire(q *queue, flying bool, now time.Time) {
	for i, e := range q.entries {
		if r := e.part.request; e.part.answered || now.Before(q.deadline(r)) && !r.abandoned(now) {
			continue
		}
		// Any code but a timeout says that the records are not stored, and never will be.
		err := kerr.RequestTimedOut
		uncertain := i < q.head.count && (flying || q.head.doubt || q.head.count > 1)
		if q.lastCode == kerr.NotEnoughReplicas.Code && !uncertain {
			err = kerr.NotEnoughReplicas
		}
		m.answer(e.part, err)
	}
	behind := slices.DeleteFunc(q.entries[q.head.count:], func(e entry) bool { return e.part.answered })
	q.entries = q.entries[:q.head.count+len(behind)]
}

// checkFlight cancels a slow flight to a broker that has lost the lead. A broker whose machine
// has died neither answers nor closes the connection.
func (m *machine) checkFlight(f *flight, route router, now time.Time) {
	moved := false
	for _, q := range f.queues {
		broker, err := route(q.Partition)
		moved = moved || err == nil && broker != f.broker
	}
	if moved && f.deposed {
		m.out.cancel = append(m.out.cancel, f)
	}
	m.out.stale = append(m.out.stale, f.queues[0].Topic)
	f.deposed, f.checkAt = moved, now.Add(slowFlight)
}

// stop fails every request. The driver dispatches no more.
func (m *machine) stop(err error) {
	for _, q := range m.queues {
		m.failAll(q, err)
	}
}

func (m *machine) failAll(q *queue, err error) {
	for _, e := range q.entries {
		m.answer(e.part, err)
	}
}

// answer ends a part, unless it has ended before.
func (m *machine) answer(p *Part, err error) {
	if p.answered {
		return
	}
	if err != nil && p.placed {
		err = fmt.Errorf("only some of the records are stored (%v): %w", err, kerr.RequestTimedOut)
	}
	p.answered, p.Result.Err = true, err
	p.request.open--
	if p.request.open == 0 {
		m.out.done = append(m.out.done, p.request)
	}
}

// dropAnswered removes the leading entries for which nobody waits any more. A head goes only
// as a whole, because its bytes must not change.
func (m *machine) dropAnswered(q *queue) {
	open := slices.IndexFunc(q.entries, func(e entry) bool { return !e.part.answered })
	if open < 0 {
		open = len(q.entries)
	}
	if open == 0 || open < q.head.count {
		return
	}
	m.unseal(q)
	q.entries = slices.Delete(q.entries, 0, open)
}

// unseal gives up a head that Kafka has not acknowledged. Its sequence is not used again, or
// Kafka might take the next head for a repetition of it.
func (m *machine) unseal(q *queue) {
	if q.head.stamped && q.producer == m.producer {
		m.raiseEpoch()
	}
	q.head = head{}
}
