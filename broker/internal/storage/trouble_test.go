package storage_test

import (
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/race"
)

// After a sync that failed the system may show what is not on the disk. Nobody who opens
// the log takes it for good, and its producer sends it again, in order.
func TestWhatAFailedSyncLostIsNotThere(t *testing.T) {
	mem := storage.NewMemFS()
	f := newFaults(mem, storage.OpSync, ".log")
	l, _ := open(t, f, storage.Options{})
	appendDurably(t, l, plain(1, 0, 10))
	f.set(syscall.EIO)
	at := appendTo(t, l, idempotent(7, 0, 0, 1))
	if err := l.AwaitDurable(t.Context(), at.Next); !errors.Is(err, syscall.EIO) {
		t.Fatalf("the sync that failed: %v", err)
	}
	if _, err := l.Append(idempotent(8, 0, 0, 1), 0, 0); !errors.Is(err, syscall.EIO) {
		t.Fatalf("append to a log that has failed: %v", err)
	}
	if err := l.TryDisk(); err != nil || l.Trouble() == nil {
		t.Errorf("the disk takes other files: %v; in trouble: %v", err, l.Trouble())
	}
	f.set(nil)
	if err := l.Close(); !errors.Is(err, syscall.EIO) {
		t.Errorf("close: %v", err)
	}
	if _, size := newestSegment(t, mem); size != int64(len(plain(1, 0, 10))) {
		t.Errorf("%d bytes are left", size)
	}
	l, _ = open(t, mem, storage.Options{After: l})
	if l.End() != 1 || l.Trouble() != nil {
		t.Fatalf("it ends at %d, in trouble: %v", l.End(), l.Trouble())
	}
	for _, pid := range []int64{7, 8} { // one was lost, one refused
		if _, err := l.Append(idempotent(pid, 0, 1, 1), 0, 0); !errors.Is(err, kerr.OutOfOrderSequenceNumber) {
			t.Errorf("producer %d goes on without what was not stored: %v", pid, err)
		}
		appendDurably(t, l, idempotent(pid, 0, 0, 1))
		appendDurably(t, l, idempotent(pid, 0, 1, 1))
	}
	closeLog(t, l)
}

// A log with a journal whose own sync fails has the rest of what was acknowledged from
// there when it is opened again.
func TestWhatAFailedSyncLostIsInTheJournal(t *testing.T) {
	mem := storage.NewMemFS()
	f := newFaults(mem, storage.OpSync, ".log")
	j, err := storage.OpenJournal(journalDir, storage.JournalOptions{FS: mem, MaxBytes: 2000})
	if err != nil {
		t.Fatal(err)
	}
	opts := storage.Options{Journal: j, JournalID: storage.JournalID{Topic: partitionID}}
	l, _ := open(t, f, opts)
	appendDurably(t, l, plain(1, 0, 10))
	f.set(syscall.EIO)
	acked := int64(0)
	for l.Trouble() == nil { // until a file of the journal is full, and the log is to be synced
		at, err := l.Append(plain(1, 0, 100), 0, 0)
		if err == nil {
			err = l.AwaitDurable(t.Context(), at.Next)
		}
		if err == nil {
			acked = at.Next
		}
	}
	f.set(nil)
	if err := l.Close(); !errors.Is(err, syscall.EIO) || acked < 5 {
		t.Fatalf("%d acknowledged, closed: %v", acked, err)
	}
	opts.After = l
	l, recovery := open(t, mem, opts)
	if b, err := readAll(l, 0, 1000); err != nil || l.End() < acked || recovery.FromJournal == 0 || len(b) == 0 {
		t.Errorf("%d acknowledged: %s, %v", acked, recovery, err)
	}
	closeLog(t, l)
	if err := j.Close(); err != nil {
		t.Error(err)
	}
}

// A full disk is told once, and its end too, whoever finds out.
func TestAFullDiskIsToldOnce(t *testing.T) {
	var full, room int
	f := &storage.FaultFS{FS: storage.NewMemFS()}
	var space atomic.Int64
	space.Store(1 << 20)
	f.Before = func(op storage.Op, _ string) error {
		if op == storage.OpWrite && space.Load() == 0 {
			return syscall.ENOSPC
		}
		return nil
	}
	l, _ := open(t, f, storage.Options{Listener: storage.Listener{
		Full:      func(storage.DiskFull) { full++ },
		RoomAgain: func(string) { room++ },
	}})
	for round := range 2 {
		space.Store(0)
		for range 3 {
			if _, err := l.Append(idempotent(int64(round), 0, 0, 1), 0, 0); !errors.Is(err, storage.ErrDiskFull) {
				t.Fatalf("without room: %v", err)
			}
		}
		if !errors.Is(l.Trouble(), storage.ErrDiskFull) || l.TryDisk() == nil || full != round+1 || room != round {
			t.Errorf("trouble %v, told %d times, and %d times that it is over", l.Trouble(), full, room)
		}
		space.Store(1)
		if _, err := l.Append(idempotent(int64(round), 0, 1, 1), 0, 0); !errors.Is(err, kerr.OutOfOrderSequenceNumber) {
			t.Errorf("what follows a batch that had no room: %v", err)
		}
		if round == 0 {
			appendDurably(t, l, idempotent(0, 0, 0, 1))
		} else if err := l.TryDisk(); err != nil {
			t.Error(err)
		}
		if l.Trouble() != nil || room != round+1 {
			t.Errorf("with room again: %v, told %d times", l.Trouble(), room)
		}
	}
	closeLog(t, l)
}

// keeper does with a log what the daemon does: it tries the disk of one in trouble, and
// opens one that has failed again.
type keeper struct {
	t    *testing.T
	fs   storage.FS
	opts storage.Options
	log  *storage.Log
}

func (k *keeper) tend() error {
	if k.log != nil {
		if k.log.Trouble() == nil {
			return nil
		}
		if err := k.log.TryDisk(); err != nil {
			return err
		}
		if k.log.Trouble() == nil {
			return nil
		}
		_ = k.log.Close() // it tells why it had failed
		k.opts.After, k.log = k.log, nil
	}
	var err error
	opts := k.opts
	opts.FS = k.fs
	k.log, _, err = storage.Open(testDir, opts, 0)
	return err
}

// TestTroubleAtEachOperation has the disk fail for a few operations, from each one on in
// turn, under a producer that sends several batches at a time, and again what it is not
// told of. All are there once, in order, also after a crash.
func TestTroubleAtEachOperation(t *testing.T) {
	step := int64(1)
	if race.Enabled {
		step = 7
	}
	for _, kind := range []error{syscall.ENOSPC, syscall.EIO} {
		for _, long := range []int64{1, 4, 15} {
			t.Run(fmt.Sprintf("%v for %d", kind, long), func(t *testing.T) {
				t.Parallel()
				n := int64(0)
				for ; troubleAt(t, n, long, kind); n += step {
				}
				if n < 50 {
					t.Errorf("only %d operations", n)
				}
			})
		}
	}
}

func troubleAt(t *testing.T, n, long int64, kind error) (hit bool) {
	mem := storage.NewMemFS()
	var count atomic.Int64
	f := &storage.FaultFS{FS: mem, Before: func(op storage.Op, name string) error {
		if op == storage.OpRead || op == storage.OpSize || op == storage.OpReadDir || op == storage.OpOpen {
			return nil
		}
		if i := count.Add(1) - 1; i < n || i >= n+long {
			return nil
		}
		if op == storage.OpWrite {
			return &storage.ShortWrite{Bytes: 33, Err: kind}
		}
		return kind
	}}
	k := &keeper{t: t, fs: f, opts: storage.Options{SegmentBytes: 400, IndexIntervalBytes: 1}}
	const batches, window = 14, 3
	acked := int32(0)
	for tries := 0; acked < batches; tries++ {
		if tries > 200 {
			t.Fatalf("operation %d: %d acknowledged, and it does not go on: %v", n, acked, k.tend())
		}
		if k.tend() != nil {
			continue
		}
		next := int64(0)
		for s := acked; s < min(acked+window, batches); s++ {
			if at, err := k.log.Append(idempotent(1, 0, s, 1), s/5, 0); err == nil {
				if at.Base != int64(s) {
					t.Fatalf("operation %d: sequence %d is at offset %d", n, s, at.Base)
				}
				next = at.Next
			}
		}
		if k.log.AwaitDurable(t.Context(), next) == nil {
			acked = max(acked, int32(next))
		}
	}
	left := mem.CrashClone(uint64(n))
	_ = k.log.Close()
	for what, fs := range map[string]*storage.MemFS{"crash": left, "close": mem} {
		l, recovery := open(t, fs, storage.Options{SegmentBytes: 400, VerifyAll: true})
		b, err := readAll(l, 0, 1000)
		if err != nil || l.End() != batches || len(b) != batches*len(idempotent(1, 0, 0, 1)) {
			t.Fatalf("operation %d, after a %s: %s, %d bytes, %v", n, what, recovery, len(b), err)
		}
		closeLog(t, l)
	}
	return count.Load() > n
}

// A disk without room for the smallest file gets some by deleting records, as retention does.
func TestRecordsAreDeletedFromAFullDisk(t *testing.T) {
	var full atomic.Bool
	f := &storage.FaultFS{FS: storage.NewMemFS()}
	f.Before = func(op storage.Op, _ string) error {
		if op == storage.OpRemove {
			full.Store(false)
		}
		if op == storage.OpWrite && full.Load() {
			return syscall.ENOSPC
		}
		return nil
	}
	l, _ := open(t, f, storage.Options{SegmentBytes: 400})
	for i := range int32(20) {
		appendDurably(t, l, idempotent(1, 0, i, 1))
	}
	full.Store(true)
	if start, err := l.DeleteRecords(15); err != nil || start != 15 {
		t.Fatalf("deleted below %d, %v", start, err)
	}
	if done, err := l.RemoveSegments(); err != nil || done.Segments == 0 {
		t.Errorf("%+v, %v", done, err)
	}
	closeLog(t, l)
	l, _ = open(t, f, storage.Options{SegmentBytes: 400})
	if at := appendTo(t, l, idempotent(1, 0, 19, 1)); !at.Duplicate {
		t.Errorf("the producer is forgotten: %+v", at)
	}
	closeLog(t, l)
}
