package storage_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// txnBatch is a transactional batch. Without records it gets one.
func txnBatch(id int64, epoch int16, sequence int32, records ...keyed) []byte {
	if len(records) == 0 {
		records = []keyed{{key: "k", value: "v"}}
	}
	b := keyedBatch(0, id, sequence, records)
	b[22] |= 0x10
	binary.BigEndian.PutUint16(b[51:], uint16(epoch))
	fixCRC(b)
	return b
}

func verified(number int32) storage.Verification {
	return storage.Verification{Verified: true, Number: number}
}

// readCommitted returns what franz-go's consumer makes of a log from an offset on.
func readCommitted(l *storage.Log, from int64, maxBytes int) (records []keyed, _ error) {
	for {
		r, c, err := l.CommittedRegion(from, maxBytes)
		if r == nil {
			return records, err
		}
		resp := kmsg.FetchResponseTopicPartition{RecordBatches: make([]byte, r.Size())}
		_, err = r.ReadAt(resp.RecordBatches, 0)
		r.Release()
		for _, a := range c.Aborted {
			if a.First >= r.Next() || a.Marker < from {
				return nil, fmt.Errorf("%+v is listed for offsets %d to %d", a, from, r.Next())
			}
			resp.AbortedTransactions = append(resp.AbortedTransactions, kmsg.FetchResponseTopicPartitionAbortedTransaction{ProducerID: a.ProducerID, FirstOffset: a.First})
		}
		got, next := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{Offset: from, IsolationLevel: kgo.ReadCommitted()}, &resp, nil, nil)
		if err = errors.Join(err, got.Err); err != nil || next <= from {
			return nil, fmt.Errorf("the client gets from %d to %d: %v", from, next, err)
		}
		for _, rec := range got.Records {
			records = append(records, keyed{rec.Offset, rec.Timestamp.UnixMilli(), string(rec.Key), string(rec.Value)})
		}
		from = next
	}
}

// txnLog is a log whose methods fail the test.
type txnLog struct {
	*storage.Log
	t   *testing.T
	now int64
}

func openTxnLog(t *testing.T, fs storage.FS, opts storage.Options) *txnLog {
	t.Helper()
	l, _ := open(t, fs, opts)
	t.Cleanup(func() { _ = l.Drop() })
	return &txnLog{Log: l, t: t}
}

func (l *txnLog) expect(err, want error) {
	l.t.Helper()
	if !errors.Is(err, want) {
		l.t.Fatalf("got %v, want %v", err, want)
	}
}

func (l *txnLog) send(batch []byte, v storage.Verification, want error) {
	l.t.Helper()
	_, err := l.AppendInTransaction(batch, v, 0, l.now)
	l.expect(err, want)
}

func (l *txnLog) mark(m storage.Marker, want error) int64 {
	l.t.Helper()
	next, err := l.AppendMarker(m, 0, l.now)
	l.expect(err, want)
	return next
}

func (l *txnLog) finish(id int64, number int32, commit bool) {
	l.t.Helper()
	l.expect(l.AwaitSynced(l.t.Context(), l.mark(storage.Marker{ProducerID: id, Number: number, Commit: commit}, nil)), nil)
}

func (l *txnLog) compactAll() {
	l.t.Helper()
	l.expect(l.Roll(), nil)
	_, err := l.Compact(l.t.Context(), storage.CompactOptions{Now: 1, KeepLast: true})
	l.expect(err, nil)
}

// wantCommitted checks the last stable offset, and the offsets that a client gets.
func (l *txnLog) wantCommitted(stable int64, want ...int64) {
	l.t.Helper()
	got, err := readCommitted(l.Log, l.Start(), 1000)
	state := l.TransactionState()
	if err != nil || state.Stable != stable || !slices.EqualFunc(got, want, func(r keyed, offset int64) bool { return r.offset == offset }) {
		l.t.Fatalf("%+v with %+v, want stable offset %d and records %v: %v", state, got, stable, want, err)
	}
}

// withOldestSnapshots opens a copy of the log that has only so many of its snapshots.
func (l *txnLog) withOldestSnapshots(mem *storage.MemFS, keep int) *txnLog {
	mem = mem.CrashClone(1)
	for _, name := range filesWith(mem, ".producers")[keep:] {
		l.expect(mem.Remove(path(name)), nil)
	}
	return openTxnLog(l.t, mem, storage.Options{})
}

func filesWith(fs storage.FS, suffix string) []string {
	names, _ := fs.ReadDir(testDir)
	return slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, suffix) })
}

func TestTransactionRefusesBatches(t *testing.T) {
	l := openTxnLog(t, storage.NewMemFS(), storage.Options{})
	l.send(txnBatch(1, 0, 0), storage.Verification{}, storage.ErrNotInTransaction)
	l.send(txnBatch(-1, 0, 0), verified(0), kerr.InvalidRecord)
	l.send(idempotent(1, 0, 0, 1), verified(0), kerr.InvalidRecord)
	l.send(txnBatch(1, 0, 1), storage.Verification{Verified: true, FromZero: true}, kerr.OutOfOrderSequenceNumber)
	l.Missed(nil)
	l.Missed(txnBatch(1, 0, 0))
	l.send(txnBatch(1, 0, 1), verified(0), kerr.OutOfOrderSequenceNumber)

	l.finish(1, math.MaxInt32, false) // it overtakes the first batch
	l.send(txnBatch(1, 0, 0), verified(math.MaxInt32), storage.ErrNotInTransaction)
	l.send(txnBatch(1, 0, 0), verified(0), nil)
	l.send(txnBatch(1, 0, 0), storage.Verification{}, nil) // a duplicate
	if !l.InTransaction(1, 0) || l.InTransaction(1, 1) || l.InTransaction(2, 0) {
		t.Fatal("only producer 1 with epoch 0 is in a transaction")
	}
	l.send(txnBatch(1, 1, 0), verified(1), storage.ErrNotInTransaction)
	_, err := l.Append(idempotent(1, 0, 1, 1), 0, 0)
	l.expect(err, kerr.InvalidTxnState)

	await(t, l.Log, l.mark(storage.Marker{ProducerID: 1, ProducerEpoch: 1, Commit: true}, nil))
	l.send(txnBatch(1, 0, 1), storage.Verification{}, kerr.InvalidProducerEpoch)
	l.send(txnBatch(1, 1, 1), verified(1), kerr.OutOfOrderSequenceNumber)
	l.wantCommitted(3, 1)
}

func TestTransactionAndStrayMarkers(t *testing.T) {
	l := openTxnLog(t, storage.NewMemFS(), storage.Options{})
	l.send(txnBatch(1, 3, 0), verified(8), nil)
	l.finish(1, 7, true) // this log has never seen transaction 7
	l.mark(storage.Marker{ProducerID: -1}, kerr.InvalidRequest)
	l.mark(storage.Marker{ProducerID: 1, ProducerEpoch: 3, Number: storage.NoNumber, Commit: true}, kerr.InvalidRequest)
	l.mark(storage.Marker{ProducerID: 1, ProducerEpoch: 2, Number: storage.NoNumber}, kerr.InvalidProducerEpoch)
	l.wantCommitted(0)
	l.mark(storage.Marker{ProducerID: 1, ProducerEpoch: 3, Number: storage.NoNumber}, nil)
	l.send(txnBatch(1, 3, 1), verified(7), storage.ErrNotInTransaction)
	l.finish(1, 8, true)
	l.send(txnBatch(1, 2, 0), verified(9), kerr.InvalidProducerEpoch)
	l.wantCommitted(3)
}

func TestTransactionIsNeverForgotten(t *testing.T) {
	mem, opts := storage.NewMemFS(), storage.Options{MaxProducers: 2, ProducerExpiry: time.Second}
	l := openTxnLog(t, mem, opts)
	l.now = 7
	l.send(txnBatch(1, 0, 0), verified(0), nil)
	l.send(txnBatch(2, 0, 0), verified(0), nil)
	l.now = 1e6
	l.send(txnBatch(3, 0, 0), verified(0), kerr.PolicyViolation)
	l.finish(3, 0, false)
	appendDurably(t, l.Log, idempotent(4, 0, 0, 1))
	l.expect(l.Roll(), nil)
	_, err := l.DeleteRecords(4)
	l.expect(err, nil)
	_, err = l.RemoveSegments()
	l.expect(err, nil)
	appendDurably(t, l.Log, plain(1, 0, 1))

	opts.MaxProducers = 1
	l = openTxnLog(t, mem.CrashClone(1), opts)
	if got, want := l.TransactionState(), (storage.TransactionState{Used: true, HighWatermark: 5, Stable: 4, RecordsEnd: 5, OpenProducer: 1, OpenSince: 7}); got != want {
		t.Fatalf("%+v, want %+v", got, want)
	}
	l.finish(1, 0, true)
	l.wantCommitted(4)
	l.finish(2, 0, true)
	l.wantCommitted(7, 4)
}

// onLogSync calls f before each sync of a segment, once armed is set.
func onLogSync(mem storage.FS, armed *atomic.Bool, f func() error) storage.FS {
	return &storage.FaultFS{FS: mem, Before: func(op storage.Op, name string) error {
		if armed.Load() && op == storage.OpSync && strings.HasSuffix(name, ".log") {
			return f()
		}
		return nil
	}}
}

func TestTransactionEndsWithTheSync(t *testing.T) {
	for _, flush := range []int64{0, 1000} {
		bubble.Test(t, func(t *testing.T) {
			var slow atomic.Bool
			fs := onLogSync(storage.NewMemFS(), &slow, func() error { <-t.Context().Done(); return nil })
			l := openTxnLog(t, fs, storage.Options{FlushMessages: flush})
			l.send(txnBatch(1, 0, 0), verified(0), nil)
			l.send(txnBatch(1, 0, 1), verified(0), nil)
			l.expect(l.Roll(), nil)
			l.expect(l.AwaitSynced(t.Context(), 2), nil)
			synctest.Wait()
			slow.Store(true)
			soon := func() context.Context {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				t.Cleanup(cancel)
				return ctx
			}
			for range 2 { // the repetition waits too
				l.expect(l.AwaitSynced(soon(), l.mark(storage.Marker{ProducerID: 1, Commit: true}, nil)), context.DeadlineExceeded)
			}
			if done, _ := l.Compact(soon(), storage.CompactOptions{}); done.Passes > 0 {
				t.Fatal("compaction relies on a marker that is not synced")
			}
			if flush == 0 {
				l.wantCommitted(0)
			}
		})
	}
}

func TestTransactionOutlastsAFailedSync(t *testing.T) {
	var broken atomic.Bool
	mem := storage.NewMemFS()
	l := openTxnLog(t, onLogSync(mem, &broken, func() error { return syscall.EIO }), storage.Options{FlushMessages: 1000})
	l.send(txnBatch(1, 0, 0), verified(0), nil)
	l.expect(l.AwaitSynced(t.Context(), 1), nil)
	broken.Store(true)
	l.send(txnBatch(1, 0, 1), verified(0), nil)
	l.expect(l.AwaitSynced(t.Context(), 2), syscall.EIO)
	l.mark(storage.Marker{ProducerID: 1}, syscall.EIO)
	l.expect(l.Close(), syscall.EIO)

	l = openTxnLog(t, mem, storage.Options{After: l.Log})
	l.send(txnBatch(1, 0, 2), verified(0), kerr.OutOfOrderSequenceNumber)
	l.finish(1, 0, false)
	l.wantCommitted(2)
}

func TestTransactionOnAFullDisk(t *testing.T) {
	for failing := int64(1); ; failing++ {
		var left atomic.Int64
		mem := storage.NewMemFS()
		l := openTxnLog(t, &storage.FaultFS{FS: mem, Before: func(op storage.Op, _ string) error {
			if (op == storage.OpWrite || op == storage.OpCreate) && left.Add(-1) == 0 {
				return syscall.ENOSPC
			}
			return nil
		}}, storage.Options{SegmentBytes: 250})
		l.send(txnBatch(1, 0, 0), verified(0), nil)
		l.finish(1, 0, false)
		l.send(txnBatch(1, 0, 1), verified(1), nil)
		left.Store(failing)
		_, err := l.AppendMarker(storage.Marker{ProducerID: 1, Number: 1, Commit: true}, 0, 0) // it rolls
		if err == nil && failing > 2 {
			return
		}
		l.expect(err, storage.ErrDiskFull)
		l.finish(1, 1, true)
		l.expect(l.Trouble(), nil)
		l.wantCommitted(4, 2)
		openTxnLog(t, mem.CrashClone(1), storage.Options{}).wantCommitted(4, 2)
	}
}

func TestTransactionInAJournal(t *testing.T) {
	mem := storage.NewMemFS()
	openOn := func(fs storage.FS) *txnLog {
		j := openJournal(t, fs, storage.JournalOptions{})
		t.Cleanup(func() { _ = j.Close() })
		return openTxnLog(t, fs, storage.Options{Journal: j})
	}
	l := openOn(mem)
	for n := range int32(2) {
		l.send(txnBatch(1, 0, n), verified(n), nil)
		l.finish(1, n, n == 1)
	}
	l.wantCommitted(4, 2)
	for seed := range uint64(4) {
		openOn(mem.CrashClone(seed)).wantCommitted(4, 2)
	}
}

func TestTransactionMarkerIgnoresSettings(t *testing.T) {
	l := openTxnLog(t, storage.NewMemFS(), storage.Options{SegmentBytes: 61, MaxBatchBytes: 61, Compacted: true,
		Compression: &storage.Compression{Codec: storage.CodecGzip}, Times: storage.Times{LogAppend: true}})
	l.finish(1, 4, false)
	l.finish(1, 5, true)
	b, err := l.Read(1, 2, 1)
	var got kmsg.RecordBatch
	l.expect(errors.Join(err, got.ReadFrom(b)), nil)
	if got.Attributes != 0x30 || got.FirstSequence != -1 || fmt.Sprintf("%x", got.Records) != "20000000"+"0800000001"+"0c000000000005"+"00" {
		t.Fatalf("%+v", got)
	}
}

func TestTransactionMarkersAndTime(t *testing.T) {
	l := openTxnLog(t, storage.NewMemFS(), storage.Options{})
	for n := range int32(2) {
		l.now += 5000
		l.send(txnBatch(1, 0, n, keyed{ts: 100 * int64(n+1)}), verified(n), nil)
		l.finish(1, n, true)
	}
	if at, _, err := l.OffsetForTime(150); at.Offset != 2 {
		t.Errorf("time 150 is at %+v: %v", at, err)
	}
	if segments, err := l.Segments(nil); segments[0].Newest != 200 {
		t.Errorf("retention sees %+v: %v", segments, err)
	}
	if at, _, err := l.MaxTimestamp(); at.Offset != 3 || at.Timestamp != l.now {
		t.Errorf("the largest timestamp is at %+v, and Kafka has the marker: %v", at, err)
	}
}

func TestTransactionFiles(t *testing.T) {
	mem := storage.NewMemFS()
	l := openTxnLog(t, mem, storage.Options{})
	appendTo(t, l.Log, idempotent(1, 0, 0, 1))
	l.expect(l.Roll(), nil)
	if b := contents(t, mem, filesWith(mem, ".producers")[0]); b[4] != 0 || len(b) != 21+19+24 || len(filesWith(mem, ".txnindex")) > 0 {
		t.Fatalf("a log without transactions has the snapshot %x and the files %v", b, filesWith(mem, ""))
	}
	l.send(txnBatch(9, 0, 0), verified(0), nil)
	l.finish(9, 0, false)
	damaged := mem.CrashClone(1)
	closeLog(t, l.Log)
	if got := contents(t, mem, filesWith(mem, ".txnindex")[0]); fmt.Sprintf("%x", got) != fmt.Sprintf("0000%016x%016x%016x%016x", 9, 1, 2, 3) {
		t.Fatalf("the entry %x is not in Kafka's format", got)
	}
	l = openTxnLog(t, mem, storage.Options{Listener: storage.Listener{Repaired: func(r storage.Repaired) { t.Error(r) }}})
	l.wantCommitted(3, 0)

	// The abort becomes a commit in a sealed segment, which only the walk for the producers reads.
	l = openTxnLog(t, damaged, storage.Options{})
	l.expect(errors.Join(l.Roll(), l.Close(), damaged.Remove(path(filesWith(damaged, ".txnindex")[0]))), nil)
	b := contents(t, damaged, logName(1))
	b[len(b)-9] = 1
	put(t, damaged, logName(1), b)
	_, _, err := storage.Open(testDir, storage.Options{FS: damaged}, 0)
	if _, ok := errors.AsType[*storage.CorruptionError](err); !ok {
		t.Fatalf("a damaged marker is believed: %v", err)
	}
}

func TestTransactionsLeaveLittleAfterCompaction(t *testing.T) {
	mem := storage.NewMemFS()
	l := openTxnLog(t, mem, storage.Options{})
	for n := range int32(40) {
		l.send(txnBatch(1, 0, n, keyed{key: "k"}), verified(n), nil)
		l.finish(1, n, n%2 == 0)
	}
	l.finish(2, 0, true)
	l.compactAll()
	l.compactAll() // the tombstone's time is over, but it is the last record
	l.wantCommitted(81, 76)
	// Five batches by which retries are known, the tombstone's marker, and each producer's last.
	if got := l.Size(); got > 5*61+10+3*78 || len(filesWith(mem, ".txnindex")) > 0 {
		t.Fatalf("%d bytes are left, and the files %v", got, filesWith(mem, ""))
	}
	openTxnLog(t, mem.CrashClone(1), storage.Options{Listener: storage.Listener{Repaired: func(r storage.Repaired) { t.Error(r) }}})
	l.withOldestSnapshots(mem, 0).send(txnBatch(1, 0, 40), verified(39), storage.ErrNotInTransaction)
}

// The first pass rewrites the whole segment, although its key map is full before the aborted batch.
func TestTransactionAbortedBeyondTheKeyMap(t *testing.T) {
	l := openTxnLog(t, storage.NewMemFS(), storage.Options{})
	var want []int64
	for n := range int32(100) {
		want = append(want, l.End())
		l.send(txnBatch(1, 0, n, keyed{key: fmt.Sprint(max(n, 1)), value: "v"}), verified(0), nil)
	}
	l.finish(1, 0, true)
	l.send(txnBatch(2, 0, 0), verified(0), nil)
	l.finish(2, 0, false)
	l.expect(l.Roll(), nil)
	_, err := l.Compact(t.Context(), storage.CompactOptions{MaxMemory: 1})
	l.expect(err, nil)
	l.wantCommitted(l.End(), want[1:]...)
}

func TestTransactionOfAnOldSnapshotDoesNotHang(t *testing.T) {
	mem := storage.NewMemFS()
	l := openTxnLog(t, mem, storage.Options{MaxProducers: 1, SegmentBytes: 250}) // the first segment keeps an empty batch
	l.send(txnBatch(1, 0, 0), verified(0), nil)
	l.expect(l.Roll(), nil)
	if d, err := l.Dirt(); !d.Held {
		t.Fatalf("%+v: %v", d, err)
	}
	l.finish(1, 0, false)
	l.send(txnBatch(2, 0, 0), verified(0), nil) // producer 1 is forgotten, so its marker can go
	l.finish(2, 0, true)
	l.compactAll()
	for keep := range 2 {
		l.withOldestSnapshots(mem, keep).wantCommitted(4, 2)
	}
}

func TestTransactionsByTheThousand(t *testing.T) {
	mem := storage.NewMemFS()
	l := openTxnLog(t, mem, storage.Options{})
	count, want := soak.Choose[int32](1500, 160_000), []int64(nil)
	for n := range count {
		if n%3 == 0 {
			want = append(want, l.End())
		}
		l.send(txnBatch(1, 0, n), verified(n), nil)
		l.mark(storage.Marker{ProducerID: 1, Number: n, Commit: n%3 == 0}, nil)
	}
	l.expect(l.Roll(), nil)
	l = openTxnLog(t, mem.CrashClone(1), storage.Options{})
	l.wantCommitted(l.End(), want...)
	if got := l.Markers(0); len(got) != 1000 || got[0] != l.End()-1999 {
		t.Errorf("%d markers from %d on", len(got), got[0])
	}
	if got := filesWith(mem, ".txnindex"); len(got) != soak.Choose(1, 2) {
		t.Errorf("a segment takes 100,000 aborts, and there are the files %v", got)
	}
}

func TestTransactionsBesideReadersAndCompaction(t *testing.T) {
	l := openTxnLog(t, storage.NewMemFS(), storage.Options{SegmentBytes: 2000})
	var producers, others sync.WaitGroup
	var done atomic.Bool
	report := func(errs ...error) {
		if err := errors.Join(errs...); err != nil {
			t.Error(err)
		}
	}
	for id := range int64(3) {
		producers.Go(func() {
			for n := range int32(60) {
				commit := n%2 == 0
				_, sent := l.AppendInTransaction(txnBatch(id, 0, n, keyed{key: fmt.Sprint(id, n/2), value: fmt.Sprint(commit)}), verified(n), 0, 0)
				next, err := l.AppendMarker(storage.Marker{ProducerID: id, Number: n, Commit: commit}, 0, 0)
				report(sent, err, l.AwaitSynced(t.Context(), next))
			}
		})
	}
	others.Go(func() {
		for !done.Load() {
			_, err := l.Compact(t.Context(), storage.CompactOptions{})
			report(err)
		}
	})
	others.Go(func() { producers.Wait(); done.Store(true) })
	defer others.Wait()
	var before []keyed
	for last := false; !last; {
		last = done.Load()
		got, err := readCommitted(l.Log, 0, 500)
		aborted := slices.ContainsFunc(got, func(r keyed) bool { return r.value != "true" })
		if err != nil || aborted || len(got) < len(before) || !slices.Equal(got[:len(before)], before) || last && len(got) != 90 {
			t.Fatalf("read %v after %v: %v", got, before, err)
		}
		before = got
	}
}
