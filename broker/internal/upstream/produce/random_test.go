package produce

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// While brokers and leaders change, an old producer with any acks sees no error, and each of its
// records is stored once and in order.
func TestOldProducersSurviveChangesOfLeader(t *testing.T) {
	t.Parallel()
	for _, seed := range soak.Seeds(t, soak.Rounds(100, 2000)) {
		newWorld(t, seed, false).run()
	}
}

// Whatever Kafka does, each request is answered in time, no record is stored twice or out of
// order, and the answers are true.
func TestAnswersAreTrueWhateverKafkaDoes(t *testing.T) {
	t.Parallel()
	for _, seed := range soak.Seeds(t, soak.Rounds(100, 2000)) {
		newWorld(t, seed, true).run()
	}
}

// world is a machine, its clients, a network and a Kafka.
type world struct {
	t     *testing.T
	seed  uint64
	rand  *rand.Rand
	harsh bool // outages outlast the clients' time, and Kafka refuses things
	mixed bool // some batches have no sequence
	calm  bool // the faults are over
	now   time.Time

	m       *machine
	logs    []*modelLog // by partition number
	routes  []modelLog  // what the daemon knows of them
	trips   []*trip
	ghosts  []*trip // requests that arrive after their connection has ended
	checks  []check
	askedID bool
	noIDs   bool
	lastID  int64

	sent     []*written
	open     map[*Request]bool
	keys     int
	unsafe   map[string]bool // keys that were acknowledged before all replicas had them
	unfenced bool            // a batch had no sequence, or the lane has changed its id
}

// trip is a flight in the network.
type trip struct {
	*flight
	to       []Partition
	batches  [][]byte
	outcomes []outcome // once Kafka has it
	stuck    bool      // its broker is dead and silent
}

// written is a part as its client knows it.
type written struct {
	*Part
	keys      []string // ascending over all parts
	converted bool
}

func newWorld(t *testing.T, seed uint64, harsh bool) *world {
	w := &world{t: t, seed: seed, rand: rand.New(rand.NewPCG(seed, 1)), harsh: harsh, now: time.Unix(1_700_000_000, 0),
		m: newMachine(new(memory)), open: map[*Request]bool{}, unsafe: map[string]bool{}}
	w.mixed = harsh && w.chance(2)
	w.noIDs = w.mixed && w.chance(5)
	for i := range 4 {
		l := &modelLog{id: uuid.UUID{byte(i + 1)}, leader: w.rand.Int32N(3), maxBytes: 1 << 20, noStamps: w.mixed && w.chance(5), wary: harsh && w.chance(3)}
		if w.chance(3) {
			l.maxBytes = 250
		}
		w.logs, w.routes = append(w.logs, l), append(w.routes, *l)
	}
	return w
}

func (w *world) chance(n int) bool { return w.rand.IntN(n) == 0 }

func (w *world) fail(format string, args ...any) {
	w.t.Helper()
	w.t.Fatalf("seed %d: %s", w.seed, fmt.Sprintf(format, args...))
}

func (w *world) route(p Partition) (int32, error) {
	switch known := &w.routes[p.Number]; {
	case known.id != p.ID:
		return 0, kerr.UnknownTopicID
	case known.leader < 0:
		return 0, kerr.LeaderNotAvailable
	default:
		return known.leader, nil
	}
}

func (w *world) run() {
	for range 600 {
		w.step()
	}
	w.calm = true
	for steps := 0; w.m.busy(); steps++ {
		if steps > 100_000 {
			w.fail("the machine is still busy")
		}
		w.step()
	}
	if len(w.open) > 0 {
		w.fail("%d requests have no answer", len(w.open))
	}
	for len(w.ghosts) > 0 {
		w.haunt()
	}
	w.check()
}

func (w *world) step() {
	switch n := w.rand.IntN(20); {
	case n < 3 && !w.calm:
		w.produce()
	case n < 11 && len(w.trips) > 0:
		w.advance(w.rand.IntN(len(w.trips)))
	case n == 11 && !w.calm:
		w.disturb(w.logs[w.rand.IntN(len(w.logs))])
	case n == 12 && len(w.ghosts) > 0 && w.chance(3):
		w.haunt()
	case n == 13 && w.askedID:
		w.identify()
	case n == 16 && len(w.checks) > 0:
		w.judge()
	case n == 14 || n == 15:
		w.recover(w.rand.IntN(len(w.logs)))
	default:
		w.tick()
	}
	w.m.dispatch(w.route, w.now)
	w.take()
}

func (w *world) tick() {
	w.now = w.now.Add(tickInterval)
	if w.harsh && w.chance(10) {
		w.now = w.now.Add(time.Second)
	}
	w.m.tick(w.route, w.now)
	for r := range w.open {
		if r.open > 0 && !w.now.Before(r.Deadline) {
			w.fail("a request is open after its deadline")
		}
	}
}

// take carries out the machine's output.
func (w *world) take() {
	out := w.m.out
	w.m.out = output{}
	w.askedID = w.askedID || out.askID
	w.checks = append(w.checks, out.checks...)
	for _, r := range out.done {
		if !w.open[r] {
			w.fail("a request is done twice")
		}
		delete(w.open, r)
	}
	for _, f := range out.send {
		if slices.ContainsFunc(w.trips, func(t *trip) bool { return t.broker == f.broker }) {
			w.fail("two requests are under way to broker %d", f.broker)
		}
		t := &trip{flight: f}
		for _, q := range f.queues {
			if q.entries[0].part.request.Acks == AcksAll && f.acks != AcksAll {
				w.fail("a batch goes with fewer acks than its client asked for")
			}
			t.to, t.batches = append(t.to, q.Partition), append(t.batches, slices.Clone(q.head.bytes))
		}
		w.trips = append(w.trips, t)
	}
	for _, t := range w.trips {
		t.stuck = t.stuck && !slices.Contains(out.cancel, t.flight)
	}
}

func (w *world) produce() {
	timeout := 5 * time.Minute
	if w.harsh {
		timeout = time.Duration(1+w.rand.IntN(10)) * time.Second
	}
	r := &Request{Acks: int16(w.rand.IntN(3) - 1), Received: w.now, Deadline: w.now.Add(timeout), ClientDeadline: w.now.Add(timeout), sender: &sender{}}
	var parts []*written
	for range 1 + w.rand.IntN(3) {
		number := w.rand.IntN(len(w.logs))
		p := &written{converted: !w.mixed || !w.chance(4)}
		b := batch{bytes: w.newBatch(p), converted: p.converted}
		if err := r.add(Partition{Topic: fmt.Sprint("t", number), ID: w.logs[number].id, Number: int32(number)}, b); err != nil {
			w.fail("%v", err)
		}
		parts = append(parts, p)
	}
	for i, p := range parts {
		p.Part = &r.Parts[i]
	}
	w.sent, w.open[r] = append(w.sent, parts...), true
	if w.chance(30) {
		w.m.sweepAt = 0
	}
	w.m.submit(r)
}

func (w *world) newBatch(p *written) []byte {
	at := w.now
	if w.harsh && w.chance(10) {
		at = at.Add(-48 * time.Hour)
	}
	plain, out := recordbatch.Builder{MaxBytes: math.MaxInt}, recordbatch.Builder{}
	for range 1 + w.rand.IntN(6) {
		value := make([]byte, w.rand.IntN(80))
		if w.harsh && w.chance(40) {
			value = []byte("bad")
		}
		w.keys++
		p.keys = append(p.keys, fmt.Sprintf("%06d", w.keys))
		plain.Add(at.UnixMilli(), []byte(p.keys[len(p.keys)-1]), value)
	}
	codec := int8(recordbatch.None)
	if w.chance(5) {
		codec = recordbatch.Snappy
	}
	if err := out.AddCompressed(codec, &plain); err != nil {
		w.fail("%v", err)
	}
	return out.Finish()
}

// judge gives the verdict of the oldest check.
func (w *world) judge() {
	c := w.checks[0]
	w.checks = w.checks[1:]
	s := upstream.Settings{Values: map[string]string{"max.message.bytes": fmt.Sprint(w.logs[c.part.Number].maxBytes)}}
	if w.chance(5) {
		s.Err = kerr.RequestTimedOut
	}
	w.m.checked(c, c.verdict(s, w.now), w.now)
}

func (w *world) identify() {
	w.askedID = false
	switch {
	case w.noIDs:
		w.m.identified(noProducer, kerr.ClusterAuthorizationFailed, w.now)
	case w.chance(3):
		w.m.identified(noProducer, kerr.CoordinatorLoadInProgress, w.now)
	default:
		w.lastID++
		w.m.identified(producer{id: w.lastID}, nil, w.now)
		if w.chance(5) {
			w.m.producer.epoch = math.MaxInt16 - 3
		}
	}
}

// advance moves a request to Kafka, or its answer back.
func (w *world) advance(i int) {
	t, faulty := w.trips[i], !w.calm && w.chance(6)
	switch {
	case t.stuck && w.now.Before(t.checkAt.Add(time.Minute)) && !w.chance(200):
		return
	case t.outcomes == nil && !faulty:
		w.deliver(t)
		return
	case t.outcomes == nil && w.chance(2):
		t.outcomes = slices.Repeat([]outcome{{ErrorCode: notSent}}, len(t.to))
	case t.outcomes == nil:
		w.ghosts = append(w.ghosts, t)
		fallthrough
	case faulty && w.chance(2):
		t.outcomes = slices.Repeat([]outcome{{ErrorCode: noAnswer}}, len(t.to))
	default:
		w.replicate(t, faulty)
	}
	w.trips = slices.Delete(w.trips, i, i+1)
	w.m.landed(t.flight, t.outcomes, 0, w.now)
}

func (w *world) deliver(t *trip) {
	t.outcomes = nil
	for i, p := range t.to {
		t.outcomes = append(t.outcomes, w.logs[p.Number].write(t.broker, p.ID, t.acks, t.batches[i]))
		w.unfenced = w.unfenced || headerOf(t.batches[i]).ProducerID != 1
	}
}

// replicate completes the answers to the batches that Kafka has appended.
func (w *world) replicate(t *trip, slow bool) {
	for i, p := range t.to {
		l, o := w.logs[p.Number], &t.outcomes[i]
		switch {
		case o.ErrorCode != 0:
		case t.acks == AcksLeader:
			b, _, _ := recordbatch.Cut(t.batches[i])
			keys, _ := keysOf(&b)
			for _, key := range keys {
				w.unsafe[key] = true
			}
		case l.fewISR:
			o.ErrorCode = kerr.NotEnoughReplicasAfterAppend.Code
		case slow && w.harsh:
			o.ErrorCode = kerr.RequestTimedOut.Code
		default:
			l.safe = len(l.batches)
		}
	}
}

func (w *world) haunt() {
	i := w.rand.IntN(len(w.ghosts))
	w.deliver(w.ghosts[i])
	w.ghosts = slices.Delete(w.ghosts, i, i+1)
}

func (w *world) disturb(l *modelLog) {
	switch n := w.rand.IntN(8); {
	case n < 4 || !w.harsh:
		w.depose(l)
	case n < 6:
		l.fewISR, l.denied = true, w.chance(4)
	case n == 6 && len(l.batches) > 0 && w.now.UnixMilli()-l.batches[len(l.batches)-1].MaxTimestamp > (24*time.Hour).Milliseconds():
		l.known, l.safe, w.ghosts = len(l.batches), len(l.batches), nil // no request is under way for 10 minutes
	case n == 7 && w.chance(3):
		w.depose(l)
		l.id[1]++
		l.batches, l.safe, l.known = nil, 0, 0
	}
}

// depose starts an election. The next leader has a part of what was not on all replicas.
func (w *world) depose(l *modelLog) {
	silent := w.chance(4)
	for _, t := range w.trips {
		t.stuck = t.stuck || silent && t.broker == l.leader
		for i := range t.outcomes {
			if w.logs[t.to[i].Number] == l && t.outcomes[i].ErrorCode == 0 && t.acks == AcksAll {
				t.outcomes[i].ErrorCode = kerr.NotLeaderForPartition.Code
			}
		}
	}
	l.leader, l.batches = -1, l.batches[:l.safe+w.rand.IntN(len(l.batches)-l.safe+1)]
}

// recover ends the troubles of a partition, or tells the daemon about it.
func (w *world) recover(number int) {
	l := w.logs[number]
	if w.chance(2) {
		w.routes[number] = *l
		return
	}
	l.fewISR, l.denied = false, false
	if l.leader < 0 {
		l.leader = w.rand.Int32N(3)
	}
}

// check compares the logs with the answers.
func (w *world) check() {
	offsets, failed := map[string]int64{}, map[string]bool{}
	for _, p := range w.sent {
		for _, key := range p.keys {
			failed[key] = p.Result.Err != nil
		}
	}
	for _, l := range w.logs {
		last := ""
		for _, b := range l.batches {
			for i, key := range b.keys {
				if _, twice := offsets[key]; twice {
					w.fail("record %s is stored twice", key)
				}
				offsets[key] = b.BaseOffset + int64(i)
				if (failed[key] || w.unsafe[key]) && w.unfenced { // only a new epoch keeps a late request out
					continue
				}
				if key < last {
					w.fail("record %s is stored after %s", key, last)
				}
				last = key
			}
		}
	}
	for _, p := range w.sent {
		if p.ID == w.logs[p.Number].id {
			w.checkAnswer(p, offsets)
		}
	}
}

func (w *world) checkAnswer(p *written, offsets map[string]int64) {
	err := p.Result.Err
	refused := slices.ContainsFunc([]error{kerr.NotEnoughReplicas, kerr.InvalidRecord, kerr.MessageTooLarge, kerr.TopicAuthorizationFailed},
		func(e error) bool { return errors.Is(err, e) })
	for i, key := range p.keys {
		offset, stored := offsets[key]
		switch {
		case err != nil && !w.harsh:
			w.fail("record %s failed: %v", key, err)
		case err == nil && !stored && (!w.unsafe[key] || !w.harsh):
			w.fail("record %s is lost", key)
		case err == nil && stored && i == 0 && offset != p.Result.Offset && !w.unsafe[key]:
			w.fail("record %s is at offset %d, but its client was told %d", key, offset, p.Result.Offset)
		case stored && refused:
			w.fail("record %s is stored, but its client was told %v", key, err)
		}
	}
	if errors.Is(err, kerr.MessageTooLarge) && p.converted {
		w.fail("records %v were refused as too large, although each fits", p.keys)
	}
}
