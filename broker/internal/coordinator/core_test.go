package coordinator

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// coreRun drives a core with random events, and keeps beside it what a log would hold.
type coreRun struct {
	t   *testing.T
	rng *rand.Rand
	c   *core[*toy]
	now time.Time

	log     []kmsg.Record // all that was appended
	appends []int         // offset at which each append ended
	ops     map[*Call]*coreOp
	last    int // id of the newest operation
	timers  map[string]time.Time
	due     map[string]bool // fire in this turn; true once they have
	trace   []func()        // what this turn does to timers, in order
	seen    map[string]int  // how often each kind of event has happened
}

// coreOp is an operation and what is known about it.
type coreOp struct {
	id      int
	records int
	large   bool
	barrier bool
	needs   string // only if this key is there are records written
	timer   Timer

	wrote  int    // by the run that counts
	at     int64  // what the machine had seen then
	saw    string // its state then
	runs   int
	result error
	ended  bool
}

const coreMaxBatch = 600

func newCoreRun(t *testing.T, seed uint64) *coreRun {
	r := &coreRun{
		t: t, rng: rand.New(rand.NewPCG(seed, 0)), now: time.UnixMilli(1_700_000_000_000),
		ops: map[*Call]*coreOp{}, timers: map[string]time.Time{}, seen: map[string]int{},
	}
	r.c = r.newCore()
	r.c.startLoad(0)
	return r
}

func (r *coreRun) newCore() *core[*toy] {
	c := &core[*toy]{
		machine: newToy(0), commitTimeout: time.Second, maxBatchBytes: coreMaxBatch,
		onTimer: func(m *toy, key string, now time.Time) Result {
			if _, ok := r.due[key]; !ok {
				r.t.Errorf("timer %q fires at %s, it is set for %s", key, now, r.timers[key])
			}
			r.due[key] = true
			r.seen["fired"]++
			if key == "t0" {
				return Result{}
			}
			return Result{Records: []Record{{Key: []byte(key), Value: []byte("fired")}}}
		},
	}
	c.load.bad = func(offset int64, why error) { r.t.Errorf("offset %d is bad: %v", offset, why) }
	return c
}

func fold(log []kmsg.Record) string {
	state := map[string]string{}
	for _, rec := range log {
		if rec.Value == nil {
			delete(state, string(rec.Key))
		} else {
			state[string(rec.Key)] = string(rec.Value)
		}
	}
	return print(state)
}

func print(state map[string]string) string {
	var b strings.Builder
	for _, k := range slices.Sorted(maps.Keys(state)) {
		fmt.Fprintf(&b, "%s=%s ", k, state[k])
	}
	return b.String()
}

func (r *coreRun) submission() *operation[*toy] {
	r.last++
	op := &coreOp{id: r.last}
	switch n := r.rng.IntN(10); {
	case n < 5:
		op.records = 1 + r.rng.IntN(3)
	case n == 5:
		op.records = 50 // more than a batch
	case n == 6:
		op.records, op.large = 2, true
	case n == 7:
		op.barrier = true
	}
	if r.rng.IntN(3) == 0 {
		op.needs = fmt.Sprint("k", r.rng.IntN(5))
	}
	if r.rng.IntN(4) == 0 {
		op.timer.Key = fmt.Sprint("t", r.rng.IntN(4))
		if r.rng.IntN(3) > 0 {
			op.timer.At = r.now.Add(time.Duration(r.rng.IntN(3000)) * time.Millisecond)
		}
	}
	call := &Call{}
	r.ops[call] = op
	deleted, key := r.rng.IntN(4) == 0, r.rng.IntN(5)
	return &operation[*toy]{call: call, run: func(m *toy, now time.Time) Result {
		if op.ended {
			r.t.Errorf("operation %d is run after its answer", op.id)
		}
		op.runs++
		op.at, op.saw, op.wrote = m.next, print(m.state), 0
		res := Result{Barrier: op.barrier}
		if op.timer.Key != "" {
			res.Timers = []Timer{op.timer}
			r.setTimer(op)
		}
		if _, ok := m.state[op.needs]; op.needs != "" && !ok {
			return res
		}
		op.wrote = op.records
		for i := range op.records {
			rec := Record{Key: fmt.Append(nil, "k", (key+i)%5), Value: fmt.Append(nil, op.id, ".", i)}
			switch {
			case op.large && i == 1:
				rec.Value = make([]byte, coreMaxBatch)
			case deleted && i == 0 && op.records > 1:
				rec.Value = nil
			}
			res.Records = append(res.Records, rec)
		}
		return res
	}}
}

// turn is what a driver does: all of it, with appends that may fail.
func (r *coreRun) turn() {
	var submitted []*operation[*toy]
	for range r.rng.IntN(12) {
		submitted = append(submitted, r.submission())
	}
	r.due, r.trace = map[string]bool{}, nil
	for key, at := range r.timers {
		if !at.After(r.now) {
			r.due[key] = false
			delete(r.timers, key)
		}
	}
	r.c.begin(r.now, submitted)
	for batch := r.c.nextBatch(); batch != nil; batch = r.c.nextBatch() {
		base := int64(len(r.log))
		if r.rng.IntN(4) == 0 {
			r.seen["append failed"]++
			r.fireAgain()
			r.c.appendFailed(fmt.Errorf("full: %w", kerr.KafkaStorageError))
		} else {
			r.store(batch)
			r.c.appended(base, int64(len(r.log)))
		}
		r.answers()
		if r.rng.IntN(3) == 0 {
			r.commit()
		}
	}
	r.answers()
	for _, happen := range r.trace {
		happen()
	}
	for key, fired := range r.due {
		if !fired {
			r.t.Errorf("timer %q does not fire", key)
		}
	}
	next := time.Time{}
	for key, at := range r.timers {
		if have := r.c.timers.byKey[key]; have == nil || !have.At.Equal(at) {
			r.t.Errorf("timer %q is not set for %s", key, at)
		}
		if next.IsZero() || at.Before(next) {
			next = at
		}
	}
	if len(r.c.timers.byKey) != len(r.timers) || !r.c.timers.next().Equal(next) {
		r.t.Errorf("%d timers are set, the next for %s; want %d, %s", len(r.c.timers.byKey), r.c.timers.next(), len(r.timers), next)
	}
	r.check()
}

// fireAgain notes that timers whose records are about to be refused fire again, unless
// they are set by then.
func (r *coreRun) fireAgain() {
	for i := range r.c.unit {
		if o := &r.c.unit[i]; o.call == nil && len(o.result.Records) > 0 {
			r.seen["timer again"]++
			key, at := o.timer, r.now.Add(timerRetry)
			r.trace = append(r.trace, func() {
				if _, ok := r.timers[key]; !ok {
					r.timers[key] = at
				}
			})
		}
	}
}

// setTimer notes that an operation was run that sets a timer, unless its records are
// refused, or it is run again.
func (r *coreRun) setTimer(op *coreOp) {
	run := op.runs
	r.trace = append(r.trace, func() {
		switch {
		case op.runs != run || op.ended && op.result != nil && !errors.Is(op.result, ErrTimedOut):
		case op.timer.At.IsZero():
			delete(r.timers, op.timer.Key)
		default:
			r.timers[op.timer.Key] = op.timer.At
		}
	})
}

// store decodes with franz-go's decoder, not ours.
func (r *coreRun) store(b []byte) {
	batches := 0
	for ; len(b) > 0; batches++ {
		n := sizeOf(b)
		if n > coreMaxBatch {
			r.t.Errorf("a batch has %d bytes", n)
		}
		var batch kmsg.RecordBatch
		if err := batch.ReadFrom(b[:n]); err != nil {
			r.t.Fatal(err)
		}
		records := batch.Records
		for range batch.NumRecords {
			var rec kmsg.Record
			size := len(records)
			if err := rec.ReadFrom(records); err != nil {
				r.t.Fatal(err)
			}
			records = records[min(size, int(rec.Length)+varintSize(rec.Length)):]
			r.log = append(r.log, rec)
		}
		if len(records) > 0 {
			r.t.Errorf("%d bytes are left over in a batch", len(records))
		}
		b = b[n:]
	}
	if batches > 1 {
		r.seen["batches of one operation"]++
	}
	r.appends = append(r.appends, len(r.log))
}

func varintSize(n int32) int {
	size := 1
	for u := uint32(n) << 1; u >= 0x80; u >>= 7 {
		size++
	}
	return size
}

func (r *coreRun) commit() {
	r.c.highWatermark(r.c.committed + r.rng.Int64N(r.c.next-r.c.committed+1))
	r.answers()
}

// answers checks every answer at the moment it is given.
func (r *coreRun) answers() {
	r.t.Helper()
	for _, d := range r.c.takeDone() {
		op := r.ops[d.call]
		if op.ended {
			r.t.Fatalf("operation %d is answered twice", op.id)
		}
		op.ended, op.result = true, d.err
		where := r.find(op)
		switch {
		case d.err == nil:
			r.seen["done"]++
			if op.runs > 1 {
				r.seen["run again"]++
			}
			if op.wrote > 0 && (where < 0 || where+int64(op.wrote) > r.c.committed) {
				r.t.Fatalf("operation %d is answered, its records are at %d, committed is %d", op.id, where, r.c.committed)
			}
			if op.barrier && op.at > r.c.committed {
				r.t.Fatalf("barrier %d at %d is answered, committed is %d", op.id, op.at, r.c.committed)
			}
			if op.saw != fold(r.log[:op.at]) || op.wrote > 0 && where != op.at {
				r.t.Fatalf("operation %d at %d has seen %q, the log holds %q, its records are at %d", op.id, op.at, op.saw, fold(r.log[:op.at]), where)
			}
		case errors.Is(d.err, ErrTimedOut):
			r.seen["timed out"]++
			if op.wrote > 0 && where < 0 || op.wrote == 0 && !op.barrier {
				r.t.Fatalf("operation %d has timed out, its records are at %d", op.id, where)
			}
		case errors.Is(d.err, ErrTooLarge):
			r.seen["too large"]++
			if !op.large || where >= 0 {
				r.t.Fatalf("operation %d is said to be too large", op.id)
			}
		case errors.Is(d.err, kerr.NotCoordinator):
			r.seen["failed"]++
			if where >= 0 {
				r.t.Fatalf("operation %d has failed, its records are at %d", op.id, where)
			}
		default:
			r.t.Fatalf("operation %d: %v", op.id, d.err)
		}
	}
}

// find returns the offset of an operation's records: they are all in one append, in
// order, or none is anywhere.
func (r *coreRun) find(op *coreOp) int64 {
	name, first, count := strconv.Itoa(op.id), int64(-1), 0
	for offset, rec := range r.log {
		id, number, _ := bytes.Cut(rec.Value, []byte("."))
		if string(id) == name {
			i, _ := strconv.Atoi(string(number))
			if first < 0 {
				first = int64(offset - i) // a tombstone has no name
			}
			if int64(offset) != first+int64(i) {
				r.t.Fatalf("record %d of operation %d is at %d", i, op.id, offset)
			}
			count++
		}
	}
	if count == 0 {
		return -1
	}
	end, _ := slices.BinarySearch(r.appends, int(first)+1)
	if op.wrote-count > 1 || int(first)+op.wrote > r.appends[end] {
		r.t.Fatalf("operation %d is torn: %d of %d records, from %d", op.id, count, op.wrote, first)
	}
	return first
}

// answersOfRead notes answers that are given before a unit is appended.
func (r *coreRun) answersOfRead() {
	for _, d := range r.c.takeDone() {
		if op := r.ops[d.call]; d.err == nil && op.wrote > 0 || op.barrier && op.at > r.c.committed {
			r.t.Fatalf("operation %d is answered before its records are appended", op.id)
		}
		r.ops[d.call].ended = true
	}
}

func (r *coreRun) check() {
	r.t.Helper()
	m := r.c.machine
	if len(m.faults) > 0 {
		r.t.Fatal(m.faults)
	}
	if r.c.next != int64(len(r.log)) || print(m.state) != fold(r.log) {
		r.t.Fatalf("at %d the state is %q; at %d the log holds %q", r.c.next, print(m.state), len(r.log), fold(r.log))
	}
	if print(m.shown) != fold(r.log[:r.c.committed]) {
		r.t.Fatalf("shown is %q, committed %q", print(m.shown), fold(r.log[:r.c.committed]))
	}
	if wake := r.c.wake(); r.c.pending.len() > 0 && wake.After(r.c.pending.first().deadline) {
		r.t.Fatalf("wakes at %s, a call waits until %s", wake, r.c.pending.first().deadline)
	}
}

// reload crashes: what is not committed may be gone, the rest comes back.
func (r *coreRun) reload() {
	r.seen["reload"]++
	// In the middle of a turn, when calls are everywhere.
	r.due = map[string]bool{}
	for key := range r.timers {
		r.due[key] = true
	}
	r.c.begin(r.now, []*operation[*toy]{r.submission(), r.submission(), r.submission(), r.submission()})
	r.c.nextBatch()
	r.answersOfRead()
	next := min(r.c.next, int64(len(r.log)))
	r.c.fail(ErrNotCoordinator)
	r.c.begin(r.now, []*operation[*toy]{r.submission()})
	for _, d := range r.c.takeDone() {
		if op := r.ops[d.call]; op.ended || !errors.Is(d.err, kerr.NotCoordinator) {
			r.t.Fatalf("resigned: operation %d, answered before %v: %v", op.id, op.ended, d.err)
		}
		r.ops[d.call].ended = true
	}
	for _, op := range r.ops {
		if !op.ended {
			r.t.Fatalf("operation %d has no answer though the partition is resigned", op.id)
		}
	}
	keep := r.c.committed + r.rng.Int64N(next-r.c.committed+1)
	r.log = r.log[:keep]
	r.appends = slices.DeleteFunc(r.appends, func(end int) bool { return end > int(keep) })
	if n := len(r.appends); int(keep) > 0 && (n == 0 || r.appends[n-1] < int(keep)) {
		r.appends = append(r.appends, int(keep))
	}
	clear(r.ops)
	clear(r.timers)
	r.c = r.newCore()
	r.c.startLoad(0)
	for int(r.c.next) < len(r.log) {
		n := min(1+r.rng.IntN(20), len(r.log)-int(r.c.next))
		batch := batchOf(r.log[r.c.next : int(r.c.next)+n]...)
		setBase(batch, r.c.next)
		if !r.c.loadChunk(batch) {
			r.t.Fatal("a chunk brings nothing")
		}
	}
	r.check()
}

func TestCoreAgainstAModel(t *testing.T) {
	seeds := 60
	if testing.Short() {
		seeds = 20
	}
	seen := map[string]int{}
	for seed := range uint64(seeds) {
		r := newCoreRun(t, seed)
		for range 60 {
			switch n := r.rng.IntN(20); {
			case n < 10:
				r.turn()
			case n < 15:
				r.commit()
			case n < 19:
				r.now = r.now.Add(time.Duration(r.rng.IntN(700)) * time.Millisecond)
				r.c.expire(r.now)
				r.answers()
			default:
				r.reload()
			}
			r.check()
		}
		r.c.highWatermark(r.c.next)
		r.answers()
		for _, op := range r.ops {
			if !op.ended {
				t.Fatalf("operation %d has no answer", op.id)
			}
		}
		for what, n := range r.seen {
			seen[what] += n
		}
		if t.Failed() {
			t.Fatalf("with seed %d", seed)
		}
	}
	for _, what := range []string{"done", "run again", "timed out", "too large", "failed", "append failed", "timer again", "fired", "batches of one operation", "reload"} {
		if seen[what] == 0 {
			t.Errorf("never seen: %s", what)
		}
	}
	t.Log(seen)
}

// A timer that was set anew while its records waited to be appended is not fired early
// because they could not be.
func TestFailedTimerLeavesTheNewerOne(t *testing.T) {
	now := time.UnixMilli(0)
	later := now.Add(time.Hour)
	c := &core[*toy]{machine: newToy(0), maxBatchBytes: 200, onTimer: func(_ *toy, key string, now time.Time) Result {
		res := put(key, string(make([]byte, 100)))(nil, now)
		if key == "a" {
			res.Timers = []Timer{{Key: "b", At: later}}
		}
		return res
	}}
	c.timers.set(Timer{Key: "a", At: now})
	c.timers.set(Timer{Key: "b", At: now})
	c.begin(now, nil)
	if c.nextBatch() == nil {
		t.Fatal("nothing of a")
	}
	c.appended(0, 1)
	if c.nextBatch() == nil {
		t.Fatal("nothing of b")
	}
	c.appendFailed(errFull)
	if at := c.timers.next(); !at.Equal(later) {
		t.Errorf("b fires at %s, not %s", at, later)
	}
}
