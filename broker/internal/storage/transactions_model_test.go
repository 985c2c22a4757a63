package storage_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// TestTransactionsAgainstAModel runs random producers, rolls, deletions and compactions. It
// cuts the power before every change to a file, sometimes damages the indexes and snapshots
// that are left, and compares what a read_committed client gets with the history.
func TestTransactionsAgainstAModel(t *testing.T) {
	runs := soak.Rounds(8, 400)
	if race.Enabled {
		runs /= 8
	}
	crashes := 0
	for _, seed := range soak.Seeds(t, runs) {
		bubble.Test(t, func(t *testing.T) {
			r := newTxnRun(t, seed)
			defer func() { _ = r.log.Drop() }()
			for r.step = range 100 {
				crashes += r.takeStep()
			}
		})
	}
	t.Logf("%d runs, %d crashes", runs, crashes)
}

// txnEntry is what was written at one offset.
type txnEntry struct {
	keyed
	storage.Marker // of a record only the producer, which is -1 outside transactions
	isMarker       bool
}

// txnHistory is the model: every offset of a log.
type txnHistory []txnEntry

// fate tells what has become of the record at an offset.
func (h txnHistory) fate(offset int64) (committed, open bool) {
	e := h[offset]
	if e.isMarker || e.ProducerID < 0 {
		return !e.isMarker, false
	}
	for i := range h[offset:] {
		if later := &h[offset:][i]; later.isMarker && later.ProducerID == e.ProducerID {
			return later.Commit, false
		}
	}
	return false, true
}

// firstOpen returns the first open record from an offset on, or the end.
func (h txnHistory) firstOpen(from int64) int64 {
	for ; from < int64(len(h)); from++ {
		if _, open := h.fate(from); open {
			break
		}
	}
	return from
}

// txnProducer is what a producer and its coordinator know.
type txnProducer struct {
	epoch            int16
	sequence, number int32
	open             bool
}

func (h txnHistory) producer(id int64) (p txnProducer) {
	for _, e := range h {
		if e.ProducerID != id {
			continue
		}
		if e.ProducerEpoch > p.epoch {
			p.epoch, p.sequence = e.ProducerEpoch, 0
		}
		p.open = !e.isMarker
		if e.isMarker {
			p.number = max(p.number, e.Number+1)
		} else {
			p.sequence++
		}
	}
	return p
}

type txnRun struct {
	t       *testing.T
	seed    uint64
	step    int
	rng     *rand.Rand // chooses the steps; checks have their own, so that their number changes no step
	opts    storage.Options
	deletes bool
	keys    int
	mem     *storage.MemFS
	log     *storage.Log
	history txnHistory
	synced  int64 // no crash may lose what is below it
	// forgetful is set once the log may have lost all snapshots that knew of deleted batches.
	forgetful bool
	// lostSnapshots is set once a restart may have lost snapshots, even before any deletion.
	lostSnapshots bool

	mu      sync.Mutex
	crashes []*storage.MemFS // of this step
}

func newTxnRun(t *testing.T, seed uint64) *txnRun {
	r := &txnRun{t: t, seed: seed, rng: rand.New(rand.NewPCG(seed, 1)), deletes: seed&2 != 0}
	r.opts = storage.Options{SegmentBytes: 600 + r.rng.Int64N(1500), IndexIntervalBytes: 200, Compacted: seed&1 != 0, FlushMessages: int64(seed&4) * 1000}
	r.keys = []int{3, 15, 150}[r.rng.IntN(3)]
	r.openOn(storage.NewMemFS())
	return r
}

func (r *txnRun) require(ok bool, format string, args ...any) {
	if !ok {
		r.t.Helper()
		r.t.Fatalf("SEED=%d, step %d: %s", r.seed, r.step, fmt.Sprintf(format, args...))
	}
}

func (r *txnRun) noError(err error) {
	if err != nil {
		r.t.Helper()
		r.require(false, "%v", err)
	}
}

func (r *txnRun) openLog(fs storage.FS) *storage.Log {
	opts := r.opts
	opts.FS = fs
	l, _, err := storage.Open(testDir, opts, 0)
	r.noError(err)
	return l
}

func (r *txnRun) openOn(mem *storage.MemFS) {
	rng := rand.New(rand.NewPCG(r.rng.Uint64(), 2))
	r.mem = mem
	r.log = r.openLog(&storage.FaultFS{FS: mem, Before: func(op storage.Op, _ string) error {
		if op != storage.OpRead && op != storage.OpReadDir && op != storage.OpSize && op != storage.OpOpen {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.crashes = append(r.crashes, mem.CrashClone(rng.Uint64()))
		}
		return nil
	}})
}

// takeStep does one thing, and checks the log and every crash on the way. It counts those.
func (r *txnRun) takeStep() int {
	synced, id := r.synced, r.rng.Int64N(3)
	switch n := r.rng.IntN(100); {
	case n < 8:
		r.produce(-1)
	case n < 42:
		r.produce(id)
	case n < 72:
		r.endTransaction(id)
	case n < 78:
		r.deliverLate(id)
	case n < 82:
		r.noError(r.log.Roll())
	case n < 85 && r.deletes:
		_, err := r.log.DeleteRecords(r.rng.Int64N(r.log.Durable() + 1))
		r.noError(err)
		_, err = r.log.RemoveSegments()
		r.noError(err)
		r.forgetful = r.forgetful || (r.lostSnapshots && r.lacksSnapshot())
	case n < 92 && r.opts.Compacted:
		_, err := r.log.Compact(r.t.Context(), storage.CompactOptions{Now: 1, MaxMemory: 1 << r.rng.IntN(14)})
		r.noError(err)
	case n >= 95:
		r.restart()
	}
	synctest.Wait()
	checks := rand.New(rand.NewPCG(r.rng.Uint64(), 3))
	r.compare(checks, r.log, r.forgetful)
	r.mu.Lock()
	crashes := r.crashes
	r.crashes = nil
	r.mu.Unlock()
	for _, mem := range crashes {
		r.checkCrash(checks, mem, synced)
	}
	r.history = r.history[:r.log.End()]
	return len(crashes)
}

func (r *txnRun) checkCrash(rng *rand.Rand, mem *storage.MemFS, synced int64) {
	lost := r.damage(rng, mem)
	l := r.openLog(mem)
	defer func() { _ = l.Drop() }()
	r.require(l.End() >= synced, "the log ends at %d after a crash, and %d was synced", l.End(), synced)
	r.compare(rng, l, r.forgetful || lost && l.Start() > 0)
}

func (r *txnRun) restart() {
	if r.rng.IntN(2) == 0 {
		r.noError(r.log.Close())
	}
	mem := r.mem.CrashClone(r.rng.Uint64())
	_ = r.log.Drop()
	lost := r.damage(r.rng, mem)
	r.openOn(mem)
	r.forgetful = r.forgetful || lost && r.log.Start() > 0
	r.lostSnapshots = r.lostSnapshots || lost
}

// lacksSnapshot reports whether segments are gone of which no snapshot knows. A log replaces lost
// snapshots only at its next roll.
func (r *txnRun) lacksSnapshot() bool {
	names, _ := r.mem.ReadDir(testDir)
	slices.Sort(names)
	names = names[slices.IndexFunc(names, func(name string) bool { return strings.HasSuffix(name, ".log") }):]
	segmentsGone := strings.TrimLeft(names[0], "0") != ".log"
	return segmentsGone && !slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, ".producers") })
}

// damage sometimes removes, shortens or changes files that can be made again. It reports
// whether snapshots may be lost, which they also are when they were not synced.
func (r *txnRun) damage(rng *rand.Rand, mem *storage.MemFS) (snapshotsLost bool) {
	names, _ := mem.ReadDir(testDir)
	kinds := rng.IntN(8) & rng.IntN(8)
	for i, suffix := range []string{".producers", ".txnindex", ".index"} {
		for _, name := range names {
			if kinds>>i&1 == 0 || !strings.HasSuffix(name, suffix) || rng.IntN(3) == 0 {
				continue
			}
			switch b, how := contents(r.t, mem, name), rng.IntN(3); {
			case how == 0 || len(b) == 0:
				r.noError(mem.Remove(path(name)))
			case how == 1:
				put(r.t, mem, name, b[:rng.IntN(len(b))/34*34]) // whole entries of a .txnindex
			default:
				b[rng.IntN(len(b))] ^= 1 << rng.IntN(8)
				put(r.t, mem, name, b)
			}
		}
	}
	return kinds&1 != 0 || r.opts.FlushMessages > 0
}

func (r *txnRun) produce(id int64) {
	records := make([]keyed, 1+r.rng.IntN(2+r.keys/12))
	for i := range records {
		records[i] = keyed{offset: int64(len(r.history) + i), ts: r.rng.Int64N(1000), key: fmt.Sprint(r.rng.IntN(r.keys)), value: fmt.Sprint(r.step)}
	}
	p := r.history.producer(id)
	var err error
	if id < 0 {
		_, err = r.log.Append(keyedBatch(0, -1, -1, records), 0, 0)
	} else {
		v := storage.Verification{Verified: !p.open || r.forgetful, Number: p.number}
		_, err = r.log.AppendInTransaction(txnBatch(id, p.epoch, p.sequence, records...), v, 0, 0)
	}
	if r.forgetful && errors.Is(err, kerr.OutOfOrderSequenceNumber) {
		return // it is known only by a marker
	}
	r.noError(err)
	for _, record := range records {
		r.history = append(r.history, txnEntry{keyed: record, Marker: storage.Marker{ProducerID: id, ProducerEpoch: p.epoch}})
	}
}

func (r *txnRun) endTransaction(id int64) {
	p := r.history.producer(id)
	m := storage.Marker{ProducerID: id, ProducerEpoch: p.epoch + int16(r.rng.IntN(2)), Commit: r.rng.IntN(2) == 0, Number: p.number}
	next, err := r.log.AppendMarker(m, 0, 5000)
	r.history = append(r.history, txnEntry{Marker: m, isMarker: true})
	r.require(err == nil && next == int64(len(r.history)), "marker %+v ends at %d: %v", m, next, err)
	synctest.Wait() // or a race with the syncer would decide when the next append is synced
	r.noError(r.log.AwaitSynced(r.t.Context(), next))
	r.synced = next
}

// deliverLate sends a marker and a batch of a transaction that has ended.
func (r *txnRun) deliverLate(id int64) {
	p := r.history.producer(id)
	if p.number == 0 || r.forgetful {
		return
	}
	number := max(p.number-1-r.rng.Int32N(2), 0)
	_, err := r.log.AppendMarker(storage.Marker{ProducerID: id, ProducerEpoch: int16(r.rng.IntN(int(p.epoch) + 1)), Number: number}, 0, 0)
	r.require(err == nil && r.log.End() == int64(len(r.history)), "a late marker is written or refused: %v", err)
	_, err = r.log.AppendInTransaction(txnBatch(id, p.epoch, p.sequence), verified(number), 0, 0)
	r.require(errors.Is(err, storage.ErrNotInTransaction), "a late batch gets %v", err)
}

// compare checks a log against the part of the history that is durable in it.
func (r *txnRun) compare(rng *rand.Rand, l *storage.Log, forgetful bool) {
	state, start := l.TransactionState(), l.Start()
	h := r.history[:state.HighWatermark]
	stable := max(h.firstOpen(0), start)
	r.require(state.Stable == stable || forgetful && state.Stable > stable && state.Stable <= h.firstOpen(start), "%+v, want stable offset %d", state, stable)
	var committed []keyed
	var markers []int64
	newest, recordsEnd := map[string]int64{}, int64(0)
	for offset := range state.HighWatermark {
		if ok, _ := h.fate(offset); ok {
			committed, recordsEnd = append(committed, h[offset].keyed), offset+1
			newest[h[offset].key] = offset
		} else if h[offset].isMarker && offset >= start {
			markers = append(markers, offset)
		}
	}
	r.require(max(state.RecordsEnd, start) >= recordsEnd, "%+v, but records end at %d", state, recordsEnd)
	if !r.opts.Compacted {
		r.require(forgetful || state.RecordsEnd == recordsEnd, "%+v, but records end at %d", state, recordsEnd)
		r.require(slices.Equal(l.Markers(start), markers), "markers %v, want %v", l.Markers(start), markers)
	}
	for _, from := range []int64{start, start + rng.Int64N(state.HighWatermark-start+1)} {
		got, err := readCommitted(l, from, 1<<(6+rng.IntN(7)))
		r.noError(err)
		for _, want := range committed {
			switch {
			case want.offset < from || want.offset >= state.Stable:
			case len(got) > 0 && got[0] == want:
				got = got[1:]
			case len(got) > 0 && got[0].offset <= want.offset: // reported below
			case !r.opts.Compacted || newest[want.key] == want.offset:
				r.require(false, "from %d: committed record %+v is lost", from, want)
			}
		}
		r.require(len(got) == 0, "from %d: the first of %+v is read as committed", from, got)
	}
}
