package storage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// compactLife is one random life of a compacted log.
type compactLife struct {
	t        *testing.T
	rng      *rand.Rand
	fs       *storage.MemFS
	opts     storage.Options
	compact  storage.CompactOptions
	log      *storage.Log
	m        *keyedModel
	now      int64
	clean    int64
	cleaned  int64 // when the last compaction was done
	last     map[int64][]byte
	at       map[int64]int64
	sequence map[int64]int32
	codecs   []int16
	buffered bool // the log has a journal, and buffers appends
}

// cheapCodecs are those that do not take megabytes for each batch, which the race
// detector makes slow. Some seeds of TestCompactionMatchesTheModel have them all.
var cheapCodecs = []int16{storage.CodecNone, storage.CodecSnappy}

func newCompactLife(t *testing.T, seed uint64) *compactLife {
	rng := rand.New(rand.NewPCG(seed, 3))
	c := &compactLife{t: t, rng: rng, fs: storage.NewMemFS(), now: 100_000,
		last: map[int64][]byte{}, at: map[int64]int64{}, sequence: map[int64]int32{}, codecs: []int16{0, 1, 2, 3, 4}}
	c.opts = storage.Options{SegmentBytes: int64(1500 + rng.IntN(6000)), IndexIntervalBytes: int64(1 + rng.IntN(900))}
	c.compact.TombstoneGrace = time.Duration(rng.IntN(3)*400) * time.Millisecond
	c.compact.MinLag = time.Duration(rng.IntN(2)*rng.IntN(500)) * time.Millisecond
	// 48 keys fit the smallest map, and there are more.
	c.compact.MaxMemory = int64(1 + rng.IntN(2)*1_000_000)
	c.m = newKeyedModel(c.compact.TombstoneGrace.Milliseconds())
	c.log, _ = open(t, c.fs, c.opts)
	return c
}

// reopen closes the log, and opens it on c.fs.
func (c *compactLife) reopen() (recovery storage.Recovery) {
	c.close()
	if c.buffered {
		var err error
		if c.opts.Journal, err = storage.OpenJournal(journalDir, storage.JournalOptions{FS: c.fs, BufferAppends: true}); err != nil {
			c.t.Fatal(err)
		}
	}
	c.log, recovery = open(c.t, c.fs, c.opts)
	return recovery
}

func (c *compactLife) close() {
	closeLog(c.t, c.log)
	if c.opts.Journal != nil {
		closeJournal(c.t, c.opts.Journal)
	}
}

func (c *compactLife) append() {
	pid := int64(c.rng.IntN(5) - 1)
	records := make([]keyed, 1+c.rng.IntN(6))
	for i := range records {
		c.now += int64(c.rng.IntN(12))
		records[i] = keyed{ts: c.now - int64(c.rng.IntN(4)), key: fmt.Sprintf("key-%d", c.rng.IntN(1+c.rng.IntN(120)))}
		switch c.rng.IntN(12) {
		case 0:
			records[i].key = ""
			fallthrough
		default:
			records[i].value = strings.Repeat("v", 1+c.rng.IntN(60)) + fmt.Sprint(len(c.m.appended)+i)
		case 1, 2:
		}
	}
	sequence := int32(-1)
	if pid >= 0 {
		sequence = c.sequence[pid]
		c.sequence[pid] += int32(len(records))
	}
	b := keyedBatch(c.codecs[c.rng.IntN(len(c.codecs))], pid, sequence, records)
	if pid >= 0 {
		c.last[pid], c.at[pid] = bytes.Clone(b), int64(len(c.m.appended))
	}
	now := c.now
	if c.buffered {
		now -= now % 200 // appends come in bursts
	}
	at, err := c.log.Append(b, 0, now)
	if err != nil || at.Base != int64(len(c.m.appended)) {
		c.t.Fatalf("append: %+v, %v; the model has %d", at, err, len(c.m.appended))
	}
	for i := range records {
		records[i].offset = at.Base + int64(i)
	}
	c.m.appended = append(c.m.appended, records...)
	await(c.t, c.log, at.Next)
}

// resend sends a producer's last batch again: it is known, whatever was compacted.
func (c *compactLife) resend() {
	for pid, b := range c.last {
		at, err := c.log.Append(bytes.Clone(b), 0, c.now)
		if err != nil || !at.Duplicate || at.Base != c.at[pid] {
			c.t.Fatalf("producer %d again: %+v, %v; it was stored at %d", pid, at, err, c.at[pid])
		}
	}
}

func (c *compactLife) run(ctx context.Context) error {
	c.now += int64(c.rng.IntN(300))
	c.compact.Now = c.now
	c.m.try(c.now, c.compact.MinLag.Milliseconds())
	done, err := c.log.Compact(ctx, c.compact)
	if err == nil && done.Passes > 0 {
		if done.Clean < c.clean {
			c.t.Fatalf("clean went from %d to %d", c.clean, done.Clean)
		}
		c.clean, c.cleaned = done.Clean, c.now
		c.m.finish(c.clean, c.now)
	}
	return err
}

func (c *compactLife) check() {
	c.t.Helper()
	if err := c.m.check(c.log, c.clean, c.now, c.cleaned); err != nil {
		c.t.Fatal(err)
	}
}

func (c *compactLife) step() {
	switch n := c.rng.IntN(100); {
	case n < 70:
		c.append()
	case n < 74:
		c.resend()
	case n < 78:
		if err := c.log.Roll(); err != nil {
			c.t.Fatal(err)
		}
	case n < 88:
		if err := c.run(c.t.Context()); err != nil {
			c.t.Fatal(err)
		}
		c.check()
	case n < 91:
		ctx, cancel := context.WithCancel(c.t.Context())
		cancel()
		if err := c.run(ctx); !errors.Is(err, context.Canceled) {
			c.t.Fatalf("cancelled: %v", err)
		}
		c.check()
	case n < 95:
		if recovery := c.reopen(); !recovery.Clean {
			c.t.Fatal(recovery)
		}
		c.check()
	default:
		c.fs = c.fs.CrashClone(c.rng.Uint64())
		c.reopen()
		if c.log.End() != int64(len(c.m.appended)) {
			c.t.Fatalf("ends at %d, not %d", c.log.End(), len(c.m.appended))
		}
		c.check()
	}
}

func TestCompactionMatchesTheModel(t *testing.T) {
	t.Parallel()
	for seed := range soak.Size[uint64](1, 5, 20) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Parallel()
			c := newCompactLife(t, seed)
			c.buffered = seed%5 >= 3
			if seed%3 != 0 || race.Enabled && seed > 0 {
				c.codecs = cheapCodecs
			}
			c.opts.Listener.Repaired = func(i storage.Repaired) { t.Error(i) }
			c.reopen()
			for range 250 {
				c.step()
			}
			c.check()
			everyOffset(t, c.log)
			c.resend()
			c.opts.VerifyAll = true
			c.reopen()
			c.check()
			c.resend()
			c.close()
		})
	}
}

// Without its snapshots a log learns its producers from the batches that compaction
// has kept.
func TestProducersAreKnownFromACompactedLogAlone(t *testing.T) {
	c := newCompactLife(t, 5)
	c.compact.MinLag = 0
	for range 200 {
		c.append()
	}
	if err := c.log.Roll(); err != nil {
		t.Fatal(err)
	}
	if err := c.run(t.Context()); err != nil {
		t.Fatal(err)
	}
	// Then others write the same keys: all that is left of a producer is an empty batch,
	// which is gone through again.
	for range 2 {
		records := make([]keyed, 120)
		for i := range records {
			records[i] = keyed{ts: c.now, key: fmt.Sprintf("key-%d", i), value: "v", offset: int64(len(c.m.appended) + i)}
		}
		at, err := c.log.Append(keyedBatch(0, -1, -1, records), 0, c.now)
		if err != nil {
			t.Fatal(err)
		}
		c.m.appended = append(c.m.appended, records...)
		await(t, c.log, at.Next)
		if err := c.log.Roll(); err != nil {
			t.Fatal(err)
		}
		if err := c.run(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	closeLog(t, c.log)
	names, err := c.fs.ReadDir(testDir)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if strings.HasSuffix(name, ".producers") {
			if err := c.fs.Remove(path(name)); err != nil {
				t.Fatal(err)
			}
		}
	}
	c.log, _ = open(t, c.fs, c.opts)
	c.resend()
	c.append()
	closeLog(t, c.log)
}

// Readers that go through the log again and again meet every key's newest value of the
// time at which they began, or a newer one, and no damage.
func TestReadsWhileCompacting(t *testing.T) {
	c := newCompactLife(t, 11)
	c.compact.MinLag = 0
	c.codecs = cheapCodecs
	for range 100 {
		c.append()
	}
	var readers sync.WaitGroup
	done := make(chan struct{})
	for i := range 4 {
		readers.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(i), 9))
			for {
				select {
				case <-done:
					return
				default:
				}
				if _, err := allBatches(c.log, rng.Int64N(c.log.Durable()), 1+rng.IntN(4000)); err != nil {
					t.Errorf("read: %v", err)
					return
				}
				if _, _, err := c.log.OffsetForTime(100_000 + rng.Int64N(2000)); err != nil {
					t.Errorf("look up a time: %v", err)
					return
				}
				if _, err := c.log.Dirt(); err != nil {
					t.Errorf("dirt: %v", err)
					return
				}
			}
		})
	}
	for range soak.Choose(15, 50) {
		for range 8 {
			c.append()
		}
		if err := c.log.Roll(); err != nil {
			t.Fatal(err)
		}
		if err := c.run(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	close(done)
	readers.Wait()
	c.check()
	closeLog(t, c.log)
}

// Appends, the syncs that they wait for, rolls and compactions go on at once, with a
// journal and without.
func TestAppendsWhileCompacting(t *testing.T) {
	for _, journaled := range []bool{false, true} {
		t.Run(fmt.Sprintf("journal=%v", journaled), func(t *testing.T) {
			mem := storage.NewMemFS()
			opts := storage.Options{SegmentBytes: 5000}
			if journaled {
				if err := mem.MkdirAll("data"); err != nil {
					t.Fatal(err)
				}
				j, err := storage.OpenJournal("data", storage.JournalOptions{FS: mem})
				if err != nil {
					t.Fatal(err)
				}
				defer func() {
					if err := j.Close(); err != nil {
						t.Error(err)
					}
				}()
				opts.Journal, opts.JournalID = j, storage.JournalID{Topic: storage.TopicID{1}}
			}
			l, _ := open(t, mem, opts)
			var work sync.WaitGroup
			newest := make([]int64, 4)
			for w := range newest {
				work.Go(func() {
					for i := range 300 {
						at, err := l.Append(keyedBatch(cheapCodecs[i%2], -1, -1, []keyed{{ts: int64(i), key: fmt.Sprint("k", w), value: fmt.Sprint(i)}}), 0, 0)
						if err == nil {
							err = l.AwaitDurable(t.Context(), at.Next)
						}
						if err == nil {
							_, err = l.Read(at.Base, l.Durable(), 1)
						}
						if err != nil {
							t.Errorf("append %d: %v", i, err)
							return
						}
						newest[w] = at.Base
					}
				})
			}
			done := make(chan struct{})
			go func() { work.Wait(); close(done) }()
			for compactions := 0; ; compactions++ {
				if err := l.Roll(); err != nil {
					t.Fatal(err)
				}
				if _, err := l.Compact(t.Context(), storage.CompactOptions{}); err != nil {
					t.Fatal(err)
				}
				select {
				case <-done:
				default:
					continue
				}
				if compactions > 0 {
					break
				}
			}
			<-done
			if err := l.Roll(); err != nil {
				t.Fatal(err)
			}
			if _, err := l.Compact(t.Context(), storage.CompactOptions{}); err != nil {
				t.Fatal(err)
			}
			batches, err := allBatches(l, 0, 1000)
			if err != nil {
				t.Fatal(err)
			}
			var kept []int64
			for _, b := range batches {
				for _, r := range b.records {
					kept = append(kept, r.offset)
				}
			}
			slices.Sort(newest)
			if !slices.Equal(kept, newest) {
				t.Errorf("kept %v, want %v", kept, newest)
			}
			closeLog(t, l)
		})
	}
}

// A sync that began before a compaction and ends after it shows what it has made
// durable, and does not bring back the segments of its beginning.
func TestASyncUnderWayOutlastsACompaction(t *testing.T) {
	mem := storage.NewMemFS()
	reached, goOn := make(chan struct{}), make(chan struct{})
	var hold atomic.Bool
	faults := &storage.FaultFS{FS: mem, Before: func(op storage.Op, name string) error {
		if op == storage.OpSync && strings.HasSuffix(name, logName(10)) && hold.CompareAndSwap(true, false) {
			close(reached)
			<-goOn
		}
		return nil
	}}
	l, _ := open(t, faults, storage.Options{})
	for i := range 10 {
		appendDurably(t, l, keyedBatch(0, -1, -1, []keyed{{ts: int64(i), key: "k", value: "v"}}))
	}
	if err := l.Roll(); err != nil {
		t.Fatal(err)
	}
	hold.Store(true)
	at := appendTo(t, l, keyedBatch(0, -1, -1, []keyed{{ts: 10, key: "k", value: "w"}}))
	<-reached
	done, err := l.Compact(t.Context(), storage.CompactOptions{})
	close(goOn)
	if err != nil || done.RecordsAfter != 1 {
		t.Fatalf("%+v, %v", done, err)
	}
	await(t, l, at.Next)
	batches, err := allBatches(l, 0, 1000)
	if err != nil || len(batches) != 2 || batches[0].FirstOffset != 9 || batches[1].FirstOffset != 10 {
		t.Errorf("%+v, %v", batches, err)
	}
	closeLog(t, l)
}

func TestCloseStopsACompaction(t *testing.T) {
	mem := storage.NewMemFS()
	reached, goOn := make(chan struct{}), make(chan struct{})
	var once sync.Once
	armed := false
	faults := &storage.FaultFS{FS: mem, Before: func(op storage.Op, name string) error {
		if armed && op == storage.OpCreate && strings.HasSuffix(name, ".cleaned") {
			once.Do(func() { close(reached); <-goOn })
		}
		return nil
	}}
	l, _ := open(t, faults, storage.Options{})
	for i := range 100 {
		appendDurably(t, l, keyedBatch(0, -1, -1, []keyed{{ts: int64(i), key: "k", value: "v"}}))
	}
	if err := l.Roll(); err != nil {
		t.Fatal(err)
	}
	armed = true
	result := make(chan error, 1)
	go func() {
		_, err := l.Compact(context.Background(), storage.CompactOptions{})
		result <- err
	}()
	<-reached
	closed := make(chan error, 1)
	go func() { closed <- l.Close() }()
	wait.Until(t, "the log is closed to appends", func() bool {
		_, err := l.Append(plain(1, 0, 1), 0, 0)
		return errors.Is(err, storage.ErrClosed)
	})
	select {
	case err := <-closed:
		t.Fatalf("closed under a compaction: %v", err)
	default:
	}
	close(goOn)
	if err := <-closed; err != nil {
		t.Fatal(err)
	}
	// It may have been done before it saw that it should stop.
	if err := <-result; err != nil && !errors.Is(err, storage.ErrClosed) {
		t.Fatal(err)
	}
	if _, err := l.Compact(t.Context(), storage.CompactOptions{}); !errors.Is(err, storage.ErrClosed) {
		t.Errorf("compacted after it was closed: %v", err)
	}
}

func TestSmallSegmentsAreMerged(t *testing.T) {
	mem := storage.NewMemFS()
	l, _ := open(t, mem, storage.Options{})
	for i := range 20 {
		appendDurably(t, l, keyedBatch(0, -1, -1, []keyed{{ts: int64(i), key: fmt.Sprint("k", i), value: "v"}}))
		if err := l.Roll(); err != nil {
			t.Fatal(err)
		}
	}
	done, err := l.Compact(t.Context(), storage.CompactOptions{Now: 100})
	if err != nil || done.SegmentsBefore != 20 || done.SegmentsAfter != 1 || done.BytesAfter != done.BytesBefore || done.RecordsAfter != 20 {
		t.Fatalf("%+v, %v", done, err)
	}
	if dirt, err := l.Dirt(); err != nil || dirt.DirtyBytes != 0 || dirt.CleanBytes != done.BytesAfter {
		t.Errorf("%+v, %v", dirt, err)
	}
	if again, err := l.Compact(t.Context(), storage.CompactOptions{Now: 100}); err != nil || again.Passes != 0 {
		t.Errorf("nothing to do: %+v, %v", again, err)
	}
	closeLog(t, l)
}

func TestCompactedLogRefusesRecordsWithoutAKey(t *testing.T) {
	l, _ := open(t, storage.NewMemFS(), storage.Options{Compacted: true})
	for codec := range int16(5) {
		good := keyed{key: "k", value: "v"}
		if _, err := l.Append(keyedBatch(codec, -1, -1, []keyed{good, {key: "k"}}), 0, 0); err != nil {
			t.Errorf("codec %d: %v", codec, err)
		}
		end := l.End()
		both := append(keyedBatch(codec, -1, -1, []keyed{good}), keyedBatch(codec, -1, -1, []keyed{good, {value: "v"}})...)
		_, err := l.Append(both, 0, 0)
		bad, _ := errors.AsType[*storage.BatchError](err)
		if !errors.Is(err, kerr.InvalidRecord) || bad == nil || bad.Position != len(both)/2 && codec == 0 && bad.Position == 0 {
			t.Errorf("codec %d without a key: %v", codec, err)
		}
		if l.End() != end {
			t.Errorf("codec %d: something was stored", codec)
		}
	}
	junk := makeBatch(batchSpec{times: []int64{1}, pid: -1, epoch: -1, sequence: -1, codec: 4, payload: func([]byte) []byte { return []byte("junk") }})
	if _, err := l.Append(junk, 0, 0); !errors.Is(err, kerr.CorruptMessage) {
		t.Errorf("what cannot be read: %v", err)
	}
	closeLog(t, l)
}

// Of what cannot be read nobody knows that it is not needed.
func TestUndecodableBatchesStay(t *testing.T) {
	mem := storage.NewMemFS()
	junk := makeBatch(batchSpec{times: []int64{1}, pid: -1, epoch: -1, sequence: -1, codec: 4, payload: func([]byte) []byte { return []byte("junk") }})
	writeSegment(t, mem, 0, junk)
	l, _ := open(t, mem, storage.Options{})
	for range 3 {
		appendDurably(t, l, keyedBatch(0, -1, -1, []keyed{{key: "k", value: "v"}}))
	}
	if err := l.Roll(); err != nil {
		t.Fatal(err)
	}
	done, err := l.Compact(t.Context(), storage.CompactOptions{})
	if err != nil || done.Undecodable != 1 || done.RecordsAfter != 2 {
		t.Fatalf("%+v, %v", done, err)
	}
	b, err := l.Read(0, l.Durable(), 1)
	if err != nil || !bytes.Equal(b[16:], junk[16:]) {
		t.Errorf("%x, %v", b, err)
	}
	closeLog(t, l)
}

func TestCompactionRefusesADamagedSegment(t *testing.T) {
	mem := storage.NewMemFS()
	l, _ := open(t, mem, storage.Options{})
	for range 10 {
		appendDurably(t, l, keyedBatch(0, -1, -1, []keyed{{key: "k", value: "v"}}))
	}
	if err := l.Roll(); err != nil {
		t.Fatal(err)
	}
	f, err := mem.Open(path(logName(0)))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt([]byte{0xff}, 70); err != nil {
		t.Fatal(err)
	}
	_, err = l.Compact(t.Context(), storage.CompactOptions{})
	if bad, ok := errors.AsType[*storage.CorruptionError](err); !ok || bad.Segment != 0 {
		t.Errorf("%v", err)
	}
	names, err := mem.ReadDir(testDir)
	if err != nil || slices.ContainsFunc(names, func(n string) bool { return strings.HasSuffix(n, ".cleaned") }) {
		t.Errorf("left over: %v, %v", names, err)
	}
	closeLog(t, l)
}

// The map of keys takes no more than it may; what does not fit is for another pass.
func TestKeysThatDoNotFitTakeSeveralPasses(t *testing.T) {
	const keys, rounds = 1000, 3
	l, _ := open(t, storage.NewMemFS(), storage.Options{SegmentBytes: 20_000})
	var last storage.Appended
	for round := range rounds {
		for i := range keys {
			last = appendTo(t, l, keyedBatch(0, -1, -1, []keyed{{ts: int64(i), key: fmt.Sprint("k", i), value: fmt.Sprint(round)}}))
		}
	}
	await(t, l, last.Next)
	if err := l.Roll(); err != nil {
		t.Fatal(err)
	}
	done, err := l.Compact(t.Context(), storage.CompactOptions{MaxMemory: 10_000})
	// 10,000 bytes are 256 slots of 24 bytes, with 128 beside them while it grows; three
	// of four are used.
	if want := (rounds*keys + 191) / 192; err != nil || done.Passes != want || done.Clean != rounds*keys {
		t.Fatalf("%d passes, want %d: %+v, %v", done.Passes, want, done, err)
	}
	batches, err := allBatches(l, 0, 1000)
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for _, b := range batches {
		for _, r := range b.records {
			if n++; r.value != fmt.Sprint(rounds-1) {
				t.Errorf("%+v stayed", r)
			}
		}
	}
	if n != keys {
		t.Errorf("%d records", n)
	}
	closeLog(t, l)
}

// A batch of which nothing stays is not gone through again, but its records without a
// key are told of.
func TestKeylessRecordsAreCountedWhereAllElseIsReplaced(t *testing.T) {
	l, _ := open(t, storage.NewMemFS(), storage.Options{})
	appendDurably(t, l, keyedBatch(0, -1, -1, []keyed{{key: "k", value: "1"}, {value: "2"}, {key: "l", value: "3"}}))
	appendDurably(t, l, keyedBatch(0, -1, -1, []keyed{{key: "l", value: "4"}, {key: "k", value: "5"}}))
	if err := l.Roll(); err != nil {
		t.Fatal(err)
	}
	done, err := l.Compact(t.Context(), storage.CompactOptions{})
	if err != nil || done.Keyless != 1 || done.RecordsBefore != 5 || done.RecordsAfter != 2 {
		t.Fatalf("%+v, %v", done, err)
	}
	closeLog(t, l)
}
