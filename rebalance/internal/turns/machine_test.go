package turns

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/soak"
)

// The bounds of these tests come from the package's comment, and use nothing that the Machine has computed.
const (
	mib                     = 1 << 20
	total, pool             = 64 * mib, 48 * mib
	huge                    = 64 * mib
	mostResponse            = 8 * mib
	recordBytes             = 1 << 10
	fastRecord, blockedTime = time.Microsecond, 1000 * time.Hour
)

// What a worker waits for.
const (
	forFetch = iota
	forMeasure
	forMemory
	forHandler
	forRunEnd
	forResume
)

// A worker is the model of one partition, with its log at the broker.
type worker struct {
	seat   *Partition[*worker]
	stream *handler

	batchRecords, ratio int64 // ratio is 1 without compression
	end                 int64 // of the log
	next, fetchedTo     int64 // offsets
	keptTo              int64 // the records before it are a cut's copy
	open                int64
	running             int64 // records
	waits               int
	paused, halted      bool
	read                bool

	overtakers map[*worker]bool // have got what it waits for
	turn       time.Duration    // of the handler's time since its last fetch
	overrun    int              // runs of that turn which have ended too late
}

// A handler is the model of one stream.
type handler struct {
	perRecord time.Duration
	runner    *worker
	until     time.Duration
	runs      int
	workers   []*worker
	busy      time.Duration
	wasted    int64 // fetched bytes that its cuts have dropped
}

type world struct {
	t       *testing.T
	m       *Machine[*worker]
	now     time.Duration
	workers []*worker
	streams []*handler
	woken   []*worker
	replan  bool
	bound   int64 // without what paused partitions may add
	pauses  bool
	cuts    int
}

func (w *worker) batchEnd(offset int64) int64 { return (offset/w.batchRecords + 1) * w.batchRecords }
func (w *worker) batchBytes() int64           { return w.batchRecords * recordBytes / w.ratio }

func (w *worker) fetched() int64 {
	switch {
	case w.next >= w.fetchedTo:
		return 0
	case w.next < w.keptTo:
		return (w.keptTo - w.next) * recordBytes
	}
	return (w.fetchedTo/w.batchRecords - w.next/w.batchRecords) * w.batchBytes()
}

func newWorld(t *testing.T, r *rand.Rand, speeds []time.Duration) *world {
	x := &world{t: t, m: New[*worker](Limits{Total: total, Pool: pool, Queue: mib, Huge: huge}), bound: total}
	for range 1 + r.IntN(3) {
		s := &handler{perRecord: speeds[r.IntN(len(speeds))]}
		largest := []int64{16, 1000, 8000}[r.IntN(3)]
		for range 1 + r.IntN(150) {
			x.add(s, 1+r.Int64N(largest), []int64{1, 1, 4, 50}[r.IntN(4)], r.Int64N(4))
		}
		x.streams = append(x.streams, s)
		x.bound += mostResponse + largest*recordBytes
	}
	return x
}

func (x *world) add(s *handler, batchRecords, ratio, batches int64) *worker {
	w := &worker{stream: s, batchRecords: batchRecords, ratio: ratio, end: batches * batchRecords, overtakers: map[*worker]bool{}}
	w.seat = x.m.Add(w, s)
	x.m.SetBlocked(w.seat, false)
	x.startFetch(w)
	x.workers, s.workers = append(x.workers, w), append(s.workers, w)
	return w
}

func (x *world) startFetch(w *worker) {
	w.fetchedTo, w.keptTo = w.next, 0
	w.read, w.halted = true, false
	x.m.Reads(w.seat, true)
	x.replan = true
}

func (x *world) takeActions() {
	x.replan = x.m.TakeActions(func(w *worker) { x.woken = append(x.woken, w) }) || x.replan
}

// settle carries out the Machine's actions, and checks the bound on memory.
func (x *world) settle() {
	for {
		x.takeActions()
		if len(x.woken) == 0 {
			break
		}
		w := x.woken[0]
		x.woken = x.woken[1:]
		x.admit(w)
	}
	var held int64
	for _, w := range x.workers {
		held += w.fetched() + w.open
	}
	bound := x.bound
	if x.pauses {
		bound += pool
	}
	if held > bound {
		x.t.Fatalf("the partitions hold %d MiB, want at most %d", held/mib, bound/mib)
	}
}

// notePass checks that w overtakes no partition twice in the wait for one thing.
func (x *world) notePass(w *worker, waits func(*worker) bool) {
	for _, other := range w.stream.workers {
		if other != w && waits(other) {
			if other.overtakers[w] {
				x.t.Fatalf("a partition has overtaken another twice in the wait %d", other.waits)
			}
			other.overtakers[w] = true
		}
	}
	clear(w.overtakers)
}

func (w *worker) awaitsFetch() bool {
	return w.waits == forFetch && w.read && !w.paused && w.fetchedTo < w.end
}

func (w *worker) awaitsMemory() bool { return w.waits == forMeasure || w.waits == forMemory }

// poll follows the plan, and takes one response. It reports whether there was one.
func (x *world) poll() bool {
	if x.replan {
		x.plan()
	}
	wanted := slices.DeleteFunc(slices.Clone(x.workers), func(w *worker) bool { return !w.read || w.halted || w.fetchedTo >= w.end })
	if len(wanted) == 0 {
		return false
	}
	slices.SortStableFunc(wanted, func(a, b *worker) int { return cmp.Compare(a.seat.Rank(), b.seat.Rank()) })
	room := x.m.ResponseBytes(len(x.workers), mib, mostResponse)
	for i, w := range wanted {
		batches := min(room, mib) / w.batchBytes()
		if i == 0 {
			batches = max(batches, 1)
		}
		if batches == 0 {
			continue
		}
		room = max(room-batches*w.batchBytes(), 0)
		if i == 0 { // A small batch may fill the room that a large one cannot use.
			x.notePass(w, (*worker).awaitsFetch)
		}
		w.fetchedTo = min(w.batchEnd(w.fetchedTo)+(batches-1)*w.batchRecords, w.end)
		w.turn, w.overrun = 0, 0
		x.report(w)
		if w.waits == forFetch {
			clear(w.overtakers)
			x.proceed(w)
		}
		x.settle()
	}
	x.plan()
	return true
}

func (x *world) plan() {
	x.replan = false
	plan := x.m.Plan()
	for _, w := range plan.Halt {
		w.halted = true
	}
	for _, w := range plan.Resume {
		w.halted = false
	}
	if !plan.Poll && slices.ContainsFunc(x.workers, func(w *worker) bool { return w.read && !w.halted }) {
		x.t.Fatal("a partition is fetched, and never polled")
	}
}

// report counts the current batch as in hand, and the others as queued.
func (x *world) report(w *worker) {
	inHand := min(w.fetched(), w.batchBytes())
	x.m.Holds(w.seat, w.fetched()-inHand, inHand)
}

// proceed takes the worker to its next wait.
func (x *world) proceed(w *worker) {
	if w.next >= w.fetchedTo && !w.read && !w.paused {
		x.startFetch(w)
	}
	compressed := w.ratio > 1 && w.next >= w.keptTo
	switch {
	case w.next >= w.fetchedTo:
		w.waits = forFetch
	case w.paused:
		w.waits = forResume
		x.close(w, true)
		x.m.SetBlocked(w.seat, true)
		if x.m.MustDrop(w.seat) {
			w.fetchedTo, w.keptTo, w.read = w.next, 0, false
			x.m.Reads(w.seat, false)
			x.report(w)
		}
	case compressed && w.open == 0:
		if w.waits = forMeasure; x.m.AskToMeasure(w.seat) {
			x.admit(w)
		}
	default:
		if w.waits = forHandler; x.m.AskToRun(w.seat) {
			x.admit(w)
		}
	}
}

func (x *world) close(w *worker, early bool) {
	if w.open > 0 {
		w.open = 0
		x.m.Close(w.seat, early)
	}
}

// admit gives the worker what it has waited for.
func (x *world) admit(w *worker) {
	s := w.stream
	switch w.waits {
	case forMeasure:
		if w.waits = forMemory; x.m.AskToOpen(w.seat, w.batchRecords*recordBytes) {
			x.admit(w)
		}
	case forMemory:
		x.takeActions()
		x.notePass(w, func(other *worker) bool {
			granted := other.waits == forMemory && slices.Contains(x.woken, other) // before w, but it has not run since
			return other.awaitsMemory() && !granted && other.batchRecords*recordBytes <= huge
		})
		w.open = w.batchRecords * recordBytes
		x.proceed(w)
	case forHandler:
		if s.runner != nil {
			x.t.Fatal("two partitions have the handler")
		}
		if s.perRecord == fastRecord && s.runs > 0 && !x.pauses && x.m.MustCopy(w.seat) {
			x.t.Fatal("a fast stream copies")
		}
		if s.perRecord > fastRecord && !x.m.MustCopy(w.seat) {
			x.t.Fatal("a slow stream does not copy")
		}
		x.notePass(w, func(other *worker) bool { return other.waits == forHandler })
		w.running = min(64, int64(5*time.Millisecond/s.perRecord)+1, w.batchEnd(w.next)-w.next, w.fetchedTo-w.next)
		w.waits = forRunEnd
		s.runner, s.until = w, x.now+time.Duration(w.running)*s.perRecord
	default:
		x.t.Fatalf("a worker is woken in the wait %d", w.waits)
	}
}

func (x *world) endRun(s *handler) {
	w, took := s.runner, time.Duration(s.runner.running)*s.perRecord
	s.runner = nil
	s.runs++
	s.busy += took
	w.turn += took
	keep, cut := x.m.EndRun(w.seat, w.running*recordBytes, took)
	if !cut {
		x.checkTurn(w)
	}
	held := w.fetched()
	w.next += w.running
	switch {
	case cut:
		if s.perRecord == fastRecord {
			x.t.Fatal("a fast stream drops")
		}
		x.cuts++
		s.wasted += held
		w.fetchedTo = min(w.next+keep/recordBytes, w.fetchedTo)
		w.keptTo, w.open, w.read = w.fetchedTo, 0, false
		x.m.Kept(w.seat, max(w.fetched(), 1))
		x.m.Reads(w.seat, false)
	case w.next%w.batchRecords == 0:
		x.close(w, false)
	}
	x.report(w)
	x.proceed(w)
}

// checkTurn requires that a slow turn does not go on beyond its limit while another partition waits for memory.
func (x *world) checkTurn(w *worker) {
	s := w.stream
	price := 50*time.Millisecond + time.Duration(200*w.fetched()+32*w.open)*time.Millisecond/mib
	limit := max(price, 10*time.Second/time.Duration(len(s.workers)))
	exceedsShare := w.fetched()+w.open > total/2/int64(len(x.workers))
	if s.perRecord > fastRecord && exceedsShare && w.turn > limit+time.Millisecond && slices.ContainsFunc(s.workers, (*worker).awaitsMemory) {
		x.t.Fatalf("a turn has lasted %s while others wait for memory, want at most %s", w.turn, limit)
	}
}

// step takes a response, or ends the next run. It returns false if there is nothing to do, except for blocked streams.
func (x *world) step() bool {
	if x.poll() {
		return true
	}
	var first *handler
	for _, s := range x.streams {
		if s.runner != nil && s.perRecord < blockedTime && (first == nil || s.until < first.until) {
			first = s
		}
	}
	if first == nil {
		return false
	}
	x.now = first.until
	x.endRun(first)
	x.settle()
	return true
}

func (x *world) pause(w *worker, on bool) {
	x.pauses = true
	w.paused = on
	clear(w.overtakers)
	x.m.SetPaused(w.seat, on)
	if !on && (w.waits == forResume || w.waits == forFetch) {
		x.m.SetBlocked(w.seat, false)
		x.proceed(w)
	}
	x.settle()
}

// finish requires that each partition delivers all its records, unless it is paused or its stream is blocked.
func (x *world) finish() {
	for x.step() {
	}
	for i, w := range x.workers {
		if w.next < w.end && !w.paused && w.stream.perRecord < blockedTime {
			x.t.Fatalf("partition %d stays at offset %d of %d, in the wait %d", i, w.next, w.end, w.waits)
		}
	}
}

func TestPromisesUnderRandomEvents(t *testing.T) {
	speeds := []time.Duration{fastRecord, fastRecord, 100 * time.Microsecond, time.Millisecond, 10 * time.Millisecond, blockedTime}
	cuts := 0
	for _, seed := range soak.Seeds(t, soak.Rounds(20, 500), 21288588202738, 21288588202773, 21288588203015) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			x := newWorld(t, r, speeds)
			pauses := r.IntN(2) == 0
			for range 20 {
				from := r.IntN(len(x.workers))
				some, event := x.workers[from:from+r.IntN(len(x.workers)-from)], r.IntN(6)
				for _, w := range some {
					switch {
					case event == 0:
						w.end += w.batchRecords
					case event <= 2 && pauses:
						x.pause(w, event == 1)
					}
				}
				for n := r.IntN(300); n > 0 && x.step(); n-- {
				}
			}
			x.finish()
			for _, s := range x.streams {
				// The last cuts have not been paid for if their records are paused.
				if limit := int64(s.busy.Seconds() * 5 * mib); s.wasted > limit && !pauses {
					t.Errorf("a stream has dropped %d MiB in %s", s.wasted/mib, s.busy)
				}
			}
			cuts += x.cuts
		})
	}
	if cuts == 0 {
		t.Error("no turn was cut")
	}
}

// oneStream returns a world with so many partitions, each with a backlog.
func oneStream(t *testing.T, perRecord time.Duration, partitions int, batchRecords, ratio int64) *world {
	s := &handler{perRecord: perRecord}
	x := &world{t: t, m: New[*worker](Limits{Total: total, Pool: pool, Queue: mib, Huge: huge}), streams: []*handler{s}}
	x.bound = total + mostResponse + 2*batchRecords*recordBytes
	for range partitions {
		x.add(s, batchRecords, ratio, 2)
	}
	return x
}

func TestSlowStreamServesEachPartitionInItsFirstRounds(t *testing.T) {
	for _, ratio := range []int64{1, 50} {
		for _, batchRecords := range []int64{16, 1000, 8000} {
			const partitions = 200
			x := oneStream(t, 10*time.Millisecond, partitions, batchRecords, ratio)
			for slices.ContainsFunc(x.workers, func(w *worker) bool { return w.next == 0 }) && x.step() {
			}
			if runs := x.streams[0].runs; runs > 2*partitions {
				t.Errorf("with batches of %d records and the ratio %d, the last partition has waited for %d runs", batchRecords, ratio, runs)
			}
		}
	}
}

func TestStreamsTakeTurnsForHugeBatches(t *testing.T) {
	const records = 2 * huge / recordBytes
	x := oneStream(t, fastRecord, 2, records, 1000)
	x.streams = append(x.streams, &handler{perRecord: time.Millisecond})
	x.add(x.streams[1], records, 1000, 1)
	x.bound = total + records*recordBytes
	x.finish()
}
