package fetchcache

import (
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/messageset"
	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// A world is the machine between a model of Kafka and readers, in virtual time.
type world struct {
	t       *testing.T
	rng     *rand.Rand
	now     time.Time
	ticked  time.Time
	machine *machine
	logs    []*modelLog
	conns   []*modelConn
	readers []*modelReader
	faulty  bool

	converter  messageset.Converter
	conversion *conversion
	out        []byte
	claim      *claim

	mapped, fetched, converted int // bytes
}

func newWorld(t *testing.T, seed uint64, limit, partitions int) *world {
	w := &world{t: t, rng: rand.New(rand.NewPCG(seed, 0)), now: time.Unix(1e9, 0)}
	w.machine = newMachine(limit, func(size int) []byte { w.mapped += size; return make([]byte, size) }, func(b []byte) { w.mapped -= len(b); clear(b) })
	for range partitions {
		w.logs = append(w.logs, &modelLog{open: -1})
	}
	for _, key := range []sourceKey{{0, false}, {0, true}, {1, false}, {1, true}} {
		for _, kind := range []requestKind{forChunks, forChunks, forSession, forJoiners} {
			w.conns = append(w.conns, &modelConn{source: w.machine.source(key), kind: kind})
		}
	}
	w.refresh()
	return w
}

func (w *world) refresh() {
	topic := &upstream.Topic{Name: "orders", ID: modelID}
	for _, l := range w.logs {
		topic.Partitions = append(topic.Partitions, upstream.Route{Leader: l.leader, Epoch: l.epoch})
	}
	w.machine.setRoutes(&upstream.Routes{Brokers: map[int32]string{0: "a", 1: "b"}, Topics: map[string]*upstream.Topic{"orders": topic}})
}

// settle is what the driver does after each event. It also checks the limit.
func (w *world) settle() {
	m := w.machine
	m.settle()
	for _, holder := range m.out.drop {
		holder.Drop()
	}
	if len(m.out.stale) > 0 && (!w.faulty || w.rng.IntN(3) == 0) {
		w.refresh()
	}
	for _, s := range m.out.sources {
		s.kicked = false
	}
	m.out = actions{}
	if m.used+m.spareBytes > m.limit || w.mapped > m.limit {
		w.t.Fatalf("%d bytes used, %d spare and %d mapped, of %d", m.used, m.spareBytes, w.mapped, m.limit)
	}
}

func (w *world) pass(d time.Duration) {
	w.now = w.now.Add(d)
	if w.now.Sub(w.ticked) >= tickInterval {
		w.ticked = w.now
		w.machine.tick(w.now)
		w.settle()
	}
}

// step lets one connection, reader or converter act, and reports whether it could.
func (w *world) step(i int) bool {
	defer w.settle()
	switch {
	case i < len(w.conns):
		return w.conns[i].step(w)
	case i < len(w.conns)+len(w.readers):
		return w.readers[i-len(w.conns)].step()
	}
	return w.convert()
}

// round lets everybody act once, in random order.
func (w *world) round() (acted bool) {
	for _, i := range w.rng.Perm(len(w.conns) + len(w.readers) + 1) {
		acted = w.step(i) || acted
	}
	return acted
}

// quiesce runs until nothing can happen without time passing.
func (w *world) quiesce() {
	for rounds := 0; w.round(); rounds++ {
		if rounds > 100_000 {
			w.t.Fatal("the machine spins")
		}
	}
}

func (w *world) convert() bool {
	m := w.machine
	switch {
	case w.conversion == nil:
		jobs := len(m.conversions)
		w.conversion = m.nextConversion(w.now)
		return jobs > 0
	case w.claim == nil:
		w.out = w.conversion.run(&w.converter, w.out)
		w.converted += w.conversion.end.at - w.conversion.start.at
		m.converted(w.conversion, w.now)
		w.claim = m.claim(len(w.out), 0)
	case len(w.claim.granted) == 0:
		return false
	default:
		b := <-w.claim.granted
		copy(b.bytes, w.out)
		m.shelve(w.conversion, w.conversion.result(b), w.now)
		w.conversion, w.claim = nil, nil
	}
	return true
}

// A modelReader reads only when it is woken, so a lost wake-up leaves it behind for good.
type modelReader struct {
	world *world
	query Query
	start int64
	got   []int64
	due   bool
	at    time.Time // before which it does nothing

	slow, deaf, dropped bool
	region              *Region
	sum                 uint32
}

func (w *world) addReader(q Query) *modelReader {
	r := &modelReader{world: w, query: q, start: q.Offset, due: true}
	r.query.Topic, r.query.Epoch, r.query.Holder, r.query.Waiter = "orders", -1, r, &Waiter{Wake: func() { r.due = true }}
	w.readers = append(w.readers, r)
	return r
}

func (r *modelReader) Hurry() {}

func (r *modelReader) Drop() { r.dropped = true }

func (r *modelReader) step() bool {
	w := r.world
	switch {
	case w.now.Before(r.at) || r.region != nil && r.deaf && !r.dropped:
		return false
	case r.region != nil:
		if crc32.ChecksumIEEE(r.region.bytes) != r.sum {
			w.t.Fatal("a region has changed")
		}
		w.machine.release(r.region, w.now)
		r.region = nil
		return true
	case !r.due || r.dropped:
		return false
	}
	result := w.machine.read(&r.query, w.now)
	r.due = result.State < AtEnd
	if r.slow || result.Err != nil {
		r.at = w.now.Add(time.Duration(w.rng.IntN(300)) * time.Millisecond)
	}
	switch {
	case errors.Is(result.Err, kerr.LeaderNotAvailable):
	case result.Err != nil:
		w.t.Fatalf("%+v: %v", r.query, result.Err)
	case result.Region != nil:
		r.take(&result)
	default:
		r.query.Offset = result.Next
	}
	return true
}

func (r *modelReader) take(result *Result) {
	q, b := &r.query, result.Region.bytes
	r.region, r.sum = result.Region, crc32.ChecksumIEEE(b)
	offsets, next, err := offsetsIn(b, q.Offset, result.Aborted)
	if first, _ := entryAt(b); err != nil || next <= q.Offset || result.Next < next || len(b) > q.MaxBytes && (!q.Whole || len(b) != first) || int8(b[atMagic]) != q.Magic {
		r.world.t.Fatalf("%+v: %d bytes up to offset %d, which say %d: %v", *q, len(b), next, result.Next, err)
	}
	r.got, q.Offset = append(r.got, offsets...), next
}

// behind describes a reader that has not got exactly its log.
func (w *world) behind() string {
	for _, r := range w.readers {
		if want := w.logs[r.query.Partition].records(r.start, r.query.Committed); !r.deaf && (r.dropped || !slices.Equal(r.got, want)) {
			return fmt.Sprintf("%+v has %d of %d records; dropped: %v", r.query, len(r.got), len(want), r.dropped)
		}
	}
	return ""
}

// finish waits for the readers, and then for the machine to give back all that it has.
func (w *world) finish() {
	w.faulty = false
	for _, l := range w.logs {
		l.endTransaction(w.rng)
	}
	for began := w.now; w.behind() != ""; {
		if w.now.Sub(began) > 10*time.Minute {
			w.t.Fatal(w.behind())
		}
		for range 10 {
			w.quiesce()
			w.pass(tickInterval)
		}
	}
	for _, r := range w.readers {
		r.query.Waiter.stop()
		r.dropped = true
	}
	for began := w.now; !w.machine.idle(); w.pass(time.Second) {
		w.quiesce()
		if m := w.machine; w.now.Sub(began) > 2*keepTime {
			w.t.Fatalf("%d partitions and %d bytes are left", len(m.parts), m.used)
		}
	}
	if w.mapped != 0 || w.machine.asked != 0 {
		w.t.Errorf("%d bytes are mapped, and %d asked for", w.mapped, w.machine.asked)
	}
}

func (w *world) addRandomReader() {
	number := w.rng.IntN(len(w.logs))
	q := Query{Partition: int32(number), Offset: w.rng.Int64N(w.logs[number].end + 1), Magic: int8(min(w.rng.IntN(4), 2)), MaxBytes: 11_000 << w.rng.IntN(8)}
	q.Zstd, q.Committed = q.Magic == 2 && w.rng.IntN(2) == 0, q.Magic == 2 && w.rng.IntN(2) == 0
	q.Pieces = q.Magic < 2 && w.rng.IntN(2) == 0
	q.Whole = !q.Pieces
	r := w.addReader(q)
	r.slow, r.deaf = w.rng.IntN(4) == 0, w.rng.IntN(8) == 0
}

func TestEveryReaderGetsTheLogWithinTheLimit(t *testing.T) {
	for _, seed := range soak.Seeds(t, soak.Rounds(2, 60)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, seed, 2<<20<<(seed%2*(1+seed/2%3)), 4)
			w.faulty = true
			for range 400 {
				w.logs[w.rng.IntN(len(w.logs))].grow(w.rng)
			}
			for range 1500 {
				switch l, n := w.logs[w.rng.IntN(len(w.logs))], w.rng.IntN(200); {
				case n < 30:
					l.grow(w.rng)
				case n < 34:
					w.addRandomReader()
				case n == 34:
					l.leader, l.epoch = int32(w.rng.IntN(2)), l.epoch+1
				case n < 100:
					w.pass(time.Duration(w.rng.IntN(50)) * time.Millisecond)
				default:
					w.round()
				}
			}
			w.finish()
		})
	}
}

func TestReadersShareWhatIsFetchedAndConverted(t *testing.T) {
	w := newWorld(t, 1, 128<<20, 1)
	l := w.logs[0]
	for range 50 {
		w.addReader(Query{MaxBytes: 1 << 20, Whole: true})
	}
	w.quiesce()
	size := 0
	for range 20 {
		l.add(w.rng, 0, 10, 1000)
		size += len(l.batches[len(l.batches)-1].bytes)
		w.quiesce()
		w.pass(pollWait)
		w.quiesce()
	}
	// The first batch may also come by the connection of the joiners.
	if w.behind() != "" || w.fetched > size+size/20 || w.converted != size {
		t.Errorf("of %d bytes, %d were fetched and %d converted; %s", size, w.fetched, w.converted, w.behind())
	}
}

func TestAPartitionThatJoinsDoesNotWaitForTheLongPoll(t *testing.T) {
	w := newWorld(t, 1, 128<<20, 4)
	for number := range int32(4) {
		w.addReader(Query{Partition: number, Magic: 2, MaxBytes: 1000})
		w.quiesce()
		w.pass(joinWait)
		w.quiesce()
		if number > 0 {
			w.logs[number].add(w.rng, 0, 1, 0)
			w.quiesce()
		}
		if behind := w.behind(); behind != "" {
			t.Fatal(behind)
		}
	}
}

func TestTheNextChunkIsFetchedWhileOneIsSent(t *testing.T) {
	w := newWorld(t, 1, 128<<20, 1)
	for range 100 {
		w.logs[0].add(w.rng, 0, 1, 100_000)
	}
	r := w.addReader(Query{Magic: 2, MaxBytes: 1 << 20})
	for len(r.got) < 11 { // into the second chunk
		w.round()
	}
	r.deaf = true
	w.quiesce()
	if w.fetched != firstChunk+2*nextChunk {
		t.Errorf("%d bytes were fetched", w.fetched)
	}
}

// The readers' positions are far more than the buffer has room for.
func TestAShortBufferServesReadersInTurn(t *testing.T) {
	w := newWorld(t, 1, 4<<20, 1)
	l := w.logs[0]
	for range 2000 {
		l.add(w.rng, 0, 1, 16_000)
	}
	for i := range 200 {
		w.addReader(Query{Offset: l.batches[10*i].BaseOffset, Magic: int8(i % 3), MaxBytes: 64 << 10})
	}
	for slices.ContainsFunc(w.readers, func(r *modelReader) bool { return len(r.got) < 8 }) {
		if !w.round() {
			w.pass(tickInterval)
		}
		for _, r := range w.readers {
			r.dropped = r.dropped || len(r.got) >= 8
		}
	}
	if needed := 200 * 8 * 16_000; w.fetched > 3*needed || w.now.Sub(time.Unix(1e9, 0)) > recallTime {
		t.Errorf("%d bytes were fetched for %d, until %v", w.fetched, needed, w.now)
	}
}

func TestOneRequestConfirmsManyPartitions(t *testing.T) {
	w := newWorld(t, 1, 128<<20, 20)
	for _, l := range w.logs {
		l.add(w.rng, 0, 1, 1000)
	}
	for range 2 {
		w.fetched = 0
		for number := range int32(len(w.logs)) {
			w.addReader(Query{Partition: number, Magic: 2, MaxBytes: 2000}).step()
		}
		w.quiesce()
		for _, r := range w.readers {
			r.query.Waiter.stop()
			r.due = false
		}
		for range 5 {
			w.pass(trustTime)
			w.quiesce()
		}
	}
	if w.behind() != "" || w.fetched != len(w.logs[0].batches[0].bytes) {
		t.Errorf("%d bytes were fetched again; %s", w.fetched, w.behind())
	}
}

func TestABatchThatCannotBeConvertedFailsOnlyItsOffsets(t *testing.T) {
	w := newWorld(t, 1, 128<<20, 1)
	l := w.logs[0]
	for range 3 {
		l.add(w.rng, 0, 1, 100)
	}
	l.batches[1].bytes[100] ^= 1
	for i, want := range []error{nil, kerr.CorruptMessage, nil} {
		q := Query{Topic: "orders", Epoch: -1, Offset: l.batches[i].BaseOffset, MaxBytes: 1000, Waiter: &Waiter{Wake: func() {}}}
		r := w.machine.read(&q, w.now)
		for ; r.State == Coming; r = w.machine.read(&q, w.now) {
			w.quiesce()
		}
		if !errors.Is(r.Err, want) || want == nil && r.Next != l.batches[i].Next() {
			t.Errorf("batch %d: %+v", i, r)
		}
	}
}

func TestALongReadReusesItsBlocks(t *testing.T) {
	w := newWorld(t, 1, 32<<20, 1)
	mapMemory, mapped := w.machine.mapMemory, 0
	w.machine.mapMemory = func(size int) []byte { mapped += size; return mapMemory(size) }
	for i := range 200 { // chunks from Kafka, and their converted pieces
		c := w.machine.claim([]int{nextChunk / 2, pieceBytes, pieceBytes, minChunk}[i%4], 0)
		made := &chunk{block: <-c.granted, from: int64(i), to: int64(i + 1)}
		w.machine.move(new(shelf).insert(made, &w.machine.buffer), &w.machine.spent, w.now)
	}
	if mapped > w.machine.limit/4*5 {
		t.Errorf("%d bytes were mapped for a buffer of %d", mapped, w.machine.limit)
	}
}

// A reader that lost its chunk would go to the end of the line, perhaps again and again.
func TestAChunkStaysUntilAllWhoWaitedHaveComeForIt(t *testing.T) {
	for magic := range int8(3) {
		w := newWorld(t, 1, 2<<20, 1)
		w.logs[0].add(w.rng, 0, 1, 500_000)
		quick, slow := w.addReader(Query{Magic: 2, MaxBytes: 1 << 20}), w.addReader(Query{Magic: magic, MaxBytes: 1 << 20})
		slow.step()
		slow.at = w.now.Add(promiseTime / 2)
		w.quiesce()
		w.machine.withdraw(w.machine.claim(3<<19, 0)) // evicts all that it may
		fetched := w.fetched
		w.pass(promiseTime / 2)
		w.quiesce()
		if len(quick.got) != 1 || len(slow.got) != 1 || w.fetched != fetched {
			t.Errorf("format %d: %d bytes were fetched again; %s", magic, w.fetched-fetched, w.behind())
		}
	}
}

func TestOnlyChunksOfCompactedTopicsAreFetchedAgain(t *testing.T) {
	for policy, want := range map[string]int{"compact": 1, "delete": 2} {
		for magic := range int8(3) {
			w := newWorld(t, 1, 128<<20, 1)
			l := w.logs[0]
			l.add(w.rng, 0, 1, 10)
			l.add(w.rng, 0, 1, 10)
			w.machine.setLifetime("orders", upstream.Settings{Values: map[string]string{"cleanup.policy": policy, "delete.retention.ms": "4000"}}, w.now)
			var last *modelReader
			for range 4 { // each reader uses the chunk
				last = w.addReader(Query{Magic: magic, MaxBytes: 1000})
				w.quiesce()
				l.batches = l.batches[len(l.batches)-1:]
				w.pass(time.Second)
			}
			if len(last.got) != want {
				t.Errorf("%s, format %d: a new reader got the offsets %v", policy, magic, last.got)
			}
		}
	}
}

func TestChunksAndAThrottledSessionTakeTurns(t *testing.T) {
	w := newWorld(t, 1, 128<<20, 1)
	w.logs[0].add(w.rng, 0, 1, 10)
	r, s := w.addReader(Query{Magic: 2, MaxBytes: 1000}), w.machine.source(sourceKey{})
	for want := range 2 {
		s.adjustRation(&request{kind: forSession, throttle: time.Millisecond}, w.now)
		w.quiesce()
		if len(r.got) != want {
			t.Fatalf("the reader has %d records, want %d", len(r.got), want)
		}
		w.pass(yieldTime)
	}
}

func TestPartitionsThatAreStuckDelayNoOtherReader(t *testing.T) {
	const stuckLogs = 40
	w := newWorld(t, 1, 128<<20, stuckLogs+2)
	for range chunkConnections - 2 { // the world has two
		w.conns = append(w.conns, &modelConn{source: w.machine.source(sourceKey{}), kind: forChunks})
	}
	for number, l := range w.logs {
		l.add(w.rng, 0, 1, 10)
		if l.stuck = number < stuckLogs; l.stuck {
			w.addReader(Query{Partition: int32(number), Magic: 2, MaxBytes: 1000})
		}
	}
	run := func(d time.Duration) {
		for range d / tickInterval {
			w.quiesce()
			w.pass(tickInterval)
		}
		w.quiesce()
	}
	run(time.Minute)
	r := w.addReader(Query{Partition: stuckLogs, Magic: 2, MaxBytes: 1000})
	if run(0); len(r.got) != 1 {
		t.Errorf("a reader of another partition has got %v", r.got)
	}
	// Kafka reads only one of the cold partitions of a request.
	last := w.readers[stuckLogs-1]
	w.logs[stuckLogs-1].stuck, w.logs[stuckLogs-1].cold = false, true
	if run(2 * stuckLogs * coldWait); len(last.got) != 1 {
		t.Errorf("a reader of a partition that has recovered has got %v", last.got)
	}
}
