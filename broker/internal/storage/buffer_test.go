package storage_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/bubble"
)

// busyLog is a log that buffers appends. It needs virtual time.
type busyLog struct {
	*storage.Log
	t       *testing.T
	fs      storage.FS
	dir     string
	journal *storage.Journal
	sent    []byte
}

func openBusy(t *testing.T, fs storage.FS, dir string) *busyLog {
	t.Helper()
	j, err := storage.OpenJournal(filepath.Join(dir, "journal"), storage.JournalOptions{FS: fs, BufferAppends: true})
	if err != nil {
		t.Fatal(err)
	}
	l, _, err := openSharedAt(fs, j, dir, 0, storage.Listener{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = l.Close(), j.Close() })
	return &busyLog{Log: l, t: t, fs: fs, dir: dir, journal: j}
}

func (l *busyLog) add(sizes ...int) {
	l.t.Helper()
	for _, size := range sizes {
		b := plain(1, l.End(), size)
		appendDurably(l.t, l.Log, b)
		l.sent = append(l.sent, b...)
	}
}

// lag is how many bytes the first segment's file lacks.
func (l *busyLog) lag() int {
	size, err := l.fs.Size(filepath.Join(l.dir, logName(0)))
	if err != nil {
		l.t.Fatal(err)
	}
	return len(l.sent) - int(size)
}

func (l *busyLog) expect(want []byte) {
	l.t.Helper()
	for _, read := range []func(*storage.Log, int64, int) ([]byte, error){readAll, readRegions} {
		if got, err := read(l.Log, 0, 700); err != nil || !bytes.Equal(got, want) {
			l.t.Fatalf("read %d bytes that are not the %d acknowledged: %v", len(got), len(want), err)
		}
	}
}

func TestBufferedAppendsAreReadableAndReachTheFile(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l, rng, most := openBusy(t, storage.OS{}, t.TempDir()), rand.New(rand.NewPCG(1, 1)), 0
		for range 80 {
			l.add(rng.IntN(400))
			l.expect(l.sent)
			most = max(most, l.lag())
			r, err := l.Region(0, 1<<20)
			if err != nil {
				t.Fatal(err)
			}
			if f, _ := r.File(); (f == nil) != (l.lag() > 0) {
				t.Errorf("the file lacks %d bytes, and the region offers %v", l.lag(), f)
			}
			r.Release()
		}
		if most < 3000 || most >= 4096 || l.lag() == 0 {
			t.Errorf("up to %d bytes were buffered, and now %d", most, l.lag())
		}
		time.Sleep(101 * time.Millisecond)
		if l.lag() != 0 {
			t.Errorf("after 100 ms the file lacks %d bytes", l.lag())
		}
		b := plain(1, 0, 1)
		l.sent = append(l.sent, b...)
		if _, err := l.Append(b, 0, 101); err != nil || l.lag() != 0 {
			t.Errorf("an append after a pause leaves %d bytes buffered: %v", l.lag(), err)
		}
	})
}

func TestBufferedAppendsOutlastAFullDisk(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		mem := storage.NewMemFS()
		f := newFaults(mem, storage.OpWrite, ".log")
		l := openBusy(t, f, testDir)
		l.add(10, 10, 10)
		f.set(&storage.ShortWrite{Bytes: 30, Err: syscall.ENOSPC})
		for _, size := range []int{5000, 10} {
			time.Sleep(time.Second)
			if _, err := l.Append(plain(1, 0, size), 0, 0); !errors.Is(err, storage.ErrDiskFull) {
				t.Errorf("append of %d bytes: %v", size, err)
			}
			l.expect(l.sent)
			openBusy(t, mem.CrashClone(1), testDir).expect(l.sent)
		}
		f.set(nil)
		time.Sleep(time.Second)
		if l.lag() != 0 {
			t.Errorf("the file still lacks %d bytes", l.lag())
		}
		l.add(10)
		l.expect(l.sent)
	})
}

func TestBufferingEndsWithAFullJournal(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		segments := newFaults(storage.NewMemFS(), storage.OpWrite, ".log")
		journal := newFaults(segments, storage.OpWrite, ".journal")
		l := openBusy(t, journal, testDir)
		l.add(10, 10)
		journal.set(syscall.ENOSPC)
		l.add(10)
		segments.set(syscall.ENOSPC)
		if _, err := l.Append(plain(1, 0, 10), 0, 0); !errors.Is(err, storage.ErrDiskFull) || l.lag() != 0 {
			t.Errorf("append: %v; %d bytes are buffered", err, l.lag())
		}
	})
}

func TestBufferedAppendsOutlastAFailedLog(t *testing.T) {
	roll := func(l *busyLog) { _ = l.Roll() }
	for name, c := range map[string]struct {
		op   storage.Op
		err  error
		then func(*busyLog)
	}{
		"timer":        {storage.OpWrite, syscall.EIO, func(*busyLog) { time.Sleep(time.Second) }},
		"append":       {storage.OpWrite, syscall.EIO, func(l *busyLog) { _, _ = l.Append(plain(1, 0, 5000), 0, 0) }},
		"sync":         {storage.OpSync, syscall.EIO, roll},
		"full at sync": {storage.OpWrite, &storage.ShortWrite{Bytes: 30, Err: syscall.ENOSPC}, roll},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				mem := storage.NewMemFS()
				f := newFaults(mem, c.op, ".log")
				l := openBusy(t, f, testDir)
				l.add(10, 10, 10)
				f.set(c.err)
				c.then(l)
				l.expect(l.sent)
				openBusy(t, mem.CrashClone(1), testDir).expect(l.sent)
				if l.Failure() == nil || l.Close() == nil {
					t.Error("the log has not failed")
				}
				closeJournal(t, l.journal)
				openBusy(t, mem, testDir).expect(l.sent)
			})
		})
	}
}

func TestRecoveryReadsOnlyTheJournalThatALogLacks(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		mem := storage.NewMemFS()
		l := openBusy(t, mem, testDir)
		for range 60 {
			l.add(100_000)
		}
		var reads []int64
		for _, kept := range []int{0, 29, 30, 31, 59} {
			after := crashClone(t, mem)
			put(t, after, logName(0), l.sent[:len(l.sent)/60*kept])
			var n atomic.Int64
			openBusy(t, &storage.FaultFS{FS: after, Before: func(op storage.Op, name string) error {
				if op == storage.OpRead && filepath.Ext(name) == ".journal" {
					n.Add(1)
				}
				return nil
			}}, testDir).expect(l.sent)
			reads = append(reads, n.Load())
		}
		if reads[0] <= reads[2] || reads[2] <= reads[4] {
			t.Errorf("reads of the journal do not fall as the log keeps more: %d", reads)
		}
	})
}
