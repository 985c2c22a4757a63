package storage_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// tornLog returns a disk with a log whose second batch is damaged.
func tornLog(t *testing.T) *storage.MemFS {
	mem := storage.NewMemFS()
	writeSegment(t, mem, 0, plain(1, 0, 10), plain(1, 0, 10)[:70])
	return mem
}

func TestNewEpochSurvivesACrashDuringRecovery(t *testing.T) {
	flushed := storage.NewMemFS()
	l, _ := open(t, flushed, storage.Options{FlushMessages: 1000})
	defer closeLog(t, l)
	appendDurably(t, l, plain(1, 0, 10))
	for name, mem := range map[string]*storage.MemFS{"torn": tornLog(t), "flush settings": flushed.CrashClone(1), "missing": storage.NewMemFS()} {
		opts := storage.Options{LeaderEpoch: 4, Existed: true}
		disks := []*storage.MemFS{mem}
		l, _ := open(t, &storage.FaultFS{FS: mem, Before: func(storage.Op, string) error {
			disks = append(disks, mem.CrashClone(uint64(len(disks))))
			return nil
		}}, opts)
		closeLog(t, l)
		for i, disk := range disks {
			l, _ := open(t, disk, opts)
			if epoch := l.LeaderEpoch(); epoch <= 4 || disk == mem && epoch != 5 {
				t.Errorf("%s, crash %d: epoch %d", name, i, epoch)
			}
			closeLog(t, l)
		}
	}
}

func TestNewEpochOnAFullDisk(t *testing.T) {
	mem := tornLog(t)
	var room atomic.Bool
	l, _ := open(t, &storage.FaultFS{FS: mem, Before: func(op storage.Op, name string) error {
		if !room.Load() && op == storage.OpWrite && strings.Contains(name, "min-leader-epoch") {
			return syscall.ENOSPC
		}
		return nil
	}}, storage.Options{})
	defer closeLog(t, l)
	if _, err := l.Append(plain(1, 0, 10), l.LeaderEpoch(), 0); !errors.Is(err, storage.ErrDiskFull) {
		t.Errorf("append before the epoch is saved: %v", err)
	}
	room.Store(true)
	if _, err := l.Append(plain(1, 0, 10), l.LeaderEpoch(), 0); err != nil {
		t.Fatal(err)
	}
	await(t, l, 2)
	crashed, _ := open(t, mem.CrashClone(1), storage.Options{})
	defer closeLog(t, crashed)
	if _, end := crashed.EpochEnd(0, crashed.LeaderEpoch()); crashed.LeaderEpoch() != 1 || end != 1 {
		t.Errorf("epoch %d; epoch 0 ends at %d", crashed.LeaderEpoch(), end)
	}
}

// The registry still has epoch 4, so it knows nothing of the loss that has begun epoch 5.
func TestReplacementIsToldFromADamagedLogDespiteAMalformedFile(t *testing.T) {
	for _, malformed := range []string{"", "leader-epoch-checkpoint", "min-leader-epoch"} {
		for name, mem := range map[string]*storage.MemFS{"damaged": tornLog(t), "replaced": storage.NewMemFS()} {
			l, _ := open(t, mem, storage.Options{LeaderEpoch: 4, Existed: true})
			if _, err := l.Append(plain(1, 0, 10), l.LeaderEpoch(), 0); err != nil {
				t.Fatal(err)
			}
			closeLog(t, l)
			if malformed != "" {
				f, err := mem.Open(testDir + "/" + malformed)
				if err != nil {
					t.Fatal(err)
				}
				_, err = f.WriteAt([]byte("nonsense"), 0)
				if err := errors.Join(err, f.Close()); err != nil {
					t.Fatal(err)
				}
			}
			l, _, err := storage.Open(testDir, storage.Options{FS: mem, LeaderEpoch: 4, Existed: true, MustExist: true}, 0)
			if err == nil {
				closeLog(t, l)
			}
			if errors.Is(err, storage.ErrMissing) != (name == "replaced") || err != nil && name != "replaced" {
				t.Errorf("a %s log with a malformed %q: %v", name, malformed, err)
			}
		}
	}
}

func TestTryDiskNeedsRoomForTheRefusedAppend(t *testing.T) {
	mem, tried := storage.NewMemFS(), int64(0)
	l, _ := open(t, &storage.FaultFS{FS: mem, Before: func(op storage.Op, name string) (err error) {
		if op == storage.OpWrite && strings.HasSuffix(name, ".log") {
			return syscall.EDQUOT
		}
		if op == storage.OpSync && strings.HasSuffix(name, "try.tmp") {
			tried, err = mem.Size(name)
		}
		return err
	}}, storage.Options{})
	defer closeLog(t, l)
	if _, err := l.Append(plain(1, 0, 200_000), 0, 0); !errors.Is(err, storage.ErrDiskFull) {
		t.Fatal(err)
	}
	if err := l.TryDisk(); err != nil || tried < 200_000 {
		t.Errorf("tried %d bytes: %v", tried, err)
	}
}

// The first offset does not fit the 32 bits that an index has for the offsets of a segment.
func TestLogThatReplacesALostOneServesItsFirstRecordFromAnyOffset(t *testing.T) {
	const first = 5_000_000_000
	opts := storage.Options{LeaderEpoch: 4, Existed: true, FirstOffset: first}
	mem := storage.NewMemFS()
	disks := []*storage.MemFS{mem}
	l, _ := open(t, &storage.FaultFS{FS: mem, Before: func(storage.Op, string) error {
		disks = append(disks, mem.CrashClone(uint64(len(disks))))
		return nil
	}}, opts)
	closeLog(t, l)
	for i, disk := range disks {
		l, _ := open(t, disk, opts)
		stored, err := l.Append(plain(1, 7, 10), l.LeaderEpoch(), 0)
		if err != nil || stored.Base != first {
			t.Fatalf("crash %d: the first record is stored as %+v: %v", i, stored, err)
		}
		await(t, l, stored.Next)
		if err := l.Roll(); err != nil {
			t.Fatal(err)
		}
		if _, err := l.Compact(t.Context(), storage.CompactOptions{}); err != nil {
			t.Fatal(err)
		}
		closeLog(t, l)

		// A registry from before the loss need not hear of it, because no offset is reused.
		l, _ = open(t, disk, storage.Options{LeaderEpoch: 4, Existed: true, MustExist: true, VerifyAll: true})
		for _, from := range []int64{0, 100, first - 1} {
			gap, err := l.Read(from, l.Durable(), 1<<20)
			if batch, _, _ := recordbatch.Cut(gap); err != nil || batch.NumRecords != 0 || batch.Next() != first {
				t.Errorf("crash %d: offset %d has %+v: %v", i, from, batch.Header, err)
			}
		}
		if _, end := l.EpochEnd(4, l.LeaderEpoch()); end != first || l.Start() != 0 {
			t.Errorf("crash %d: the log starts at %d, and the lost log's epoch ends at %d", i, l.Start(), end)
		}
		if at, ok, err := l.OffsetForTime(1); !ok || at.Offset != first {
			t.Errorf("crash %d: a search by time finds %+v: %v", i, at, err)
		}
		closeLog(t, l)
	}
}
