package storage_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/wait"
)

func openJournal(t testing.TB, fs storage.FS, opts storage.JournalOptions) *storage.Journal {
	t.Helper()
	opts.FS = fs
	j, err := storage.OpenJournal(journalDir, opts)
	if err != nil {
		t.Fatalf("open journal: %v", err)
	}
	return j
}

func closeJournal(t testing.TB, j *storage.Journal) {
	t.Helper()
	if err := j.Close(); err != nil {
		t.Fatalf("close journal: %v", err)
	}
}

func openShared(t testing.TB, fs storage.FS, j *storage.Journal, n int32, listener storage.Listener) (*storage.Log, storage.Recovery) {
	t.Helper()
	l, recovery, err := openSharedAt(fs, j, fmt.Sprintf("data/offsets-%d", n), n, listener)
	if err != nil {
		t.Fatalf("open: %v", err)
	}
	return l, recovery
}

func openSharedAt(fs storage.FS, j *storage.Journal, dir string, n int32, listener storage.Listener) (*storage.Log, storage.Recovery, error) {
	return storage.Open(dir, storage.Options{FS: fs, Journal: j, JournalID: storage.JournalID{Partition: n}, Listener: listener}, 0)
}

func journalFiles(t testing.TB, fs storage.FS) []string {
	t.Helper()
	names, err := fs.ReadDir(journalDir)
	if err != nil {
		t.Fatal(err)
	}
	for i, name := range names {
		names[i] = filepath.Join("..", "journal", name) // for contents and put
	}
	return names
}

// hold makes the syncs of names with a suffix wait, and counts them.
type hold struct {
	storage.FaultFS
	syncs, others atomic.Int64
	closed        atomic.Bool
	open          chan struct{}
}

func newHold(fs storage.FS) *hold {
	h := &hold{open: make(chan struct{})}
	h.FS = fs
	h.Before = func(op storage.Op, name string) error {
		switch {
		case op != storage.OpSync:
		case !strings.HasSuffix(name, ".journal"):
			h.others.Add(1)
		default:
			h.syncs.Add(1)
			if h.closed.Load() {
				<-h.open
			}
		}
		return nil
	}
	return h
}

func TestLogsOfAJournalShareOneSync(t *testing.T) {
	h := newHold(storage.NewMemFS())
	j := openJournal(t, h, storage.JournalOptions{})
	const logs = 20
	var open [logs]*storage.Log
	for i := range open {
		open[i], _ = openShared(t, h, j, int32(i), storage.Listener{})
		appendDurably(t, open[i], plain(1, 0, 10)) // begins the leader epoch
	}
	first := appendDurably(t, open[0], plain(1, 0, 10))
	h.closed.Store(true)
	before, others := h.syncs.Load(), h.others.Load()
	appendTo(t, open[0], plain(1, 0, 10))
	wait.Until(t, "the first append starts a sync", func() bool { return h.syncs.Load() == before+1 })
	if b, err := open[0].Read(first.Next, first.Next+1, 1000); open[0].Durable() != first.Next || len(b) > 0 || err != nil {
		t.Errorf("durable %d before the sync, %d bytes can be read, %v", open[0].Durable(), len(b), err)
	}
	var wg sync.WaitGroup
	for _, l := range open {
		at := appendTo(t, l, plain(1, 0, 10))
		wg.Go(func() { await(t, l, at.Next) })
	}
	h.closed.Store(false)
	close(h.open)
	wg.Wait()
	if n := h.syncs.Load() - before; n != 2 || h.others.Load() != others {
		t.Errorf("%d syncs of the journal and %d of logs for one append and then %d at once, not 2", n, h.others.Load()-others, logs)
	}
	for _, l := range open {
		closeLog(t, l)
	}
	closeJournal(t, j)
	if files := journalFiles(t, h); len(files) > 0 {
		t.Errorf("the journal leaves %v", files)
	}
}

func TestAFailedJournalMakesEveryLogReadOnly(t *testing.T) {
	for _, op := range []storage.Op{storage.OpSync, storage.OpWrite} {
		t.Run(string(op), func(t *testing.T) {
			mem := storage.NewMemFS()
			f := newFaults(mem, op, ".journal")
			var told [2]atomic.Int64
			var journalTold atomic.Int64
			j := openJournal(t, f, storage.JournalOptions{Listener: storage.JournalListener{Failed: func(*storage.FailedError) { journalTold.Add(1) }}})
			var logs [2]*storage.Log
			for i := range logs {
				logs[i], _ = openShared(t, f, j, int32(i), storage.Listener{Failed: func(*storage.FailedError) { told[i].Add(1) }})
				appendDurably(t, logs[i], plain(1, 0, 10))
			}
			f.set(syscall.EIO)
			at := appendTo(t, logs[0], plain(1, 0, 10))
			var sticky *storage.FailedError
			if err := logs[0].AwaitDurable(t.Context(), at.Next); !errors.As(err, &sticky) || !errors.Is(err, syscall.EIO) {
				t.Errorf("the waiter was told %v", err)
			}
			f.set(nil)
			// The other one had nothing in that frame.
			if err := logs[1].AwaitDurable(t.Context(), 2); !errors.As(err, &sticky) {
				t.Errorf("another log's waiter was told %v", err)
			}
			for i, l := range logs {
				if _, err := l.Append(plain(1, 0, 10), 0, 0); !errors.As(err, &sticky) {
					t.Errorf("append: %v", err)
				}
				if b, err := l.Read(0, 1, 1000); err != nil || len(b) == 0 {
					t.Errorf("what was durable cannot be read: %v", err)
				}
				if err := l.Close(); !errors.Is(err, syscall.EIO) {
					t.Errorf("close hides the failure: %v", err)
				}
				if n := told[i].Load(); n != 1 {
					t.Errorf("told %d times", n)
				}
			}
			if err := j.Close(); !errors.Is(err, syscall.EIO) || journalTold.Load() != 1 {
				t.Errorf("close of the journal: %v; told %d times", err, journalTold.Load())
			}
			j = openJournal(t, mem.CrashClone(1), storage.JournalOptions{})
			closeJournal(t, j)
		})
	}
}

func TestAFullJournalSyncsTheLogsThemselves(t *testing.T) {
	mem := storage.NewMemFS()
	f := newFaults(mem, storage.OpWrite, ".journal")
	var full atomic.Int64
	j := openJournal(t, f, storage.JournalOptions{Listener: storage.JournalListener{Full: func(storage.JournalFull) { full.Add(1) }}})
	l, _ := openShared(t, f, j, 0, storage.Listener{})
	appendDurably(t, l, plain(1, 0, 10))
	f.set(&storage.ShortWrite{Bytes: 40, Err: syscall.ENOSPC})
	appendDurably(t, l, plain(2, 0, 10))
	if full.Load() == 0 {
		t.Error("nothing was told")
	}
	after := mem.CrashClone(0)
	f.set(nil)
	appendDurably(t, l, plain(1, 0, 10))
	closeLog(t, l)
	closeJournal(t, j)
	j = openJournal(t, after, storage.JournalOptions{})
	if l, _ = openShared(t, after, j, 0, storage.Listener{}); l.End() != 3 {
		t.Errorf("it ends at %d", l.End())
	}
	closeLog(t, l)
	closeJournal(t, j)
}

// crashClone is a clone whose files can be put.
func crashClone(t *testing.T, mem *storage.MemFS) *storage.MemFS {
	t.Helper()
	after := mem.CrashClone(0)
	if err := after.MkdirAll(testDir); err != nil {
		t.Fatal(err)
	}
	return after
}

// crashed is what a machine finds that died when two batches of each of two logs were in
// the journal, in a frame each, and only the first logs' files were lost.
func crashed(t *testing.T) *storage.MemFS {
	t.Helper()
	mem := storage.NewMemFS()
	j := openJournal(t, mem, storage.JournalOptions{})
	a, _ := openShared(t, mem, j, 0, storage.Listener{})
	b, _ := openShared(t, mem, j, 1, storage.Listener{})
	for range 2 {
		appendDurably(t, a, plain(1, 0, 10))
		appendDurably(t, b, plain(1, 0, 10))
	}
	after := crashClone(t, mem)
	put(t, after, "../offsets-0/"+logName(0), nil)
	put(t, after, "../offsets-1/"+logName(0), nil)
	closeLog(t, a)
	closeLog(t, b)
	closeJournal(t, j)
	return after
}

func TestTheJournalBringsBackWhatALogHasLost(t *testing.T) {
	mem := crashed(t)
	j := openJournal(t, mem, storage.JournalOptions{})
	a, recovery := openShared(t, mem, j, 0, storage.Listener{})
	if a.End() != 2 || recovery.FromJournal != 2*int64(len(plain(1, 0, 10))) || recovery.Clean {
		t.Errorf("recovery %s", recovery)
	}
	if orphans := j.Orphans(); len(orphans) != 1 || orphans[0].Partition != 1 {
		t.Errorf("not open are %v", orphans)
	}
	if _, _, err := openSharedAt(mem, j, "data/offsets-0", 0, storage.Listener{}); err == nil {
		t.Error("one log was opened twice")
	}
	closeLog(t, a)
	closeJournal(t, j)
	if len(journalFiles(t, mem)) == 0 {
		t.Fatal("what the other log needs is gone")
	}
	if _, _, err := openSharedAt(mem, nil, "data/offsets-1", 1, storage.Listener{}); err == nil {
		t.Error("it was opened without the journal that has its records")
	}
	j = openJournal(t, mem, storage.JournalOptions{})
	b, _ := openShared(t, mem, j, 1, storage.Listener{})
	if b.End() != 2 {
		t.Errorf("the other log ends at %d", b.End())
	}
	if a, recovery = openShared(t, mem, j, 0, storage.Listener{}); !recovery.Clean || a.End() != 2 {
		t.Errorf("recovery %s", recovery)
	}
	closeLog(t, a)
	closeLog(t, b)
	closeJournal(t, j)
	if files := journalFiles(t, mem); len(files) > 0 {
		t.Errorf("%v are left", files)
	}
}

func TestANewLogGetsNothingOfTheOneBefore(t *testing.T) {
	mem := crashed(t)
	j := openJournal(t, mem, storage.JournalOptions{})
	l, recovery, err := openSharedAt(mem, j, "data/again-0", 0, storage.Listener{})
	if err != nil || l.End() != 0 || recovery.FromJournal != 0 {
		t.Errorf("another log of that partition: %s, %v", recovery, err)
	}
	j.Forget(func(storage.JournalID) bool { return true })
	closeLog(t, l)
	closeJournal(t, j)
	if files := journalFiles(t, mem); len(files) > 0 {
		t.Errorf("%v are left", files)
	}
}

func TestALogThatIsOlderThanTheJournalIsRefused(t *testing.T) {
	mem := storage.NewMemFS()
	j := openJournal(t, mem, storage.JournalOptions{})
	l, _ := openShared(t, mem, j, 0, storage.Listener{})
	appendDurably(t, l, plain(1, 0, 10))
	closeLog(t, l)
	closeJournal(t, j)
	j = openJournal(t, mem, storage.JournalOptions{})
	l, _ = openShared(t, mem, j, 0, storage.Listener{})
	appendDurably(t, l, plain(1, 0, 10))
	after := crashClone(t, mem)
	put(t, after, "../offsets-0/"+logName(0), nil)
	closeLog(t, l)
	closeJournal(t, j)
	j = openJournal(t, after, storage.JournalOptions{})
	var damage *storage.CorruptionError
	_, _, err := openSharedAt(after, j, "data/offsets-0", 0, storage.Listener{})
	if !errors.As(err, &damage) || damage.Offset != 0 || !strings.Contains(err.Error(), "continues at offset 1") {
		t.Errorf("open: %v", err)
	}
	if err := after.Remove("data/offsets-0/journal-incarnation"); err != nil {
		t.Fatal(err)
	}
	if _, _, err := openSharedAt(after, j, "data/offsets-0", 0, storage.Listener{}); err == nil || !strings.Contains(err.Error(), "journal-incarnation is missing") {
		t.Errorf("open: %v", err)
	}
	closeJournal(t, j)
}

func TestDamageOfTheJournal(t *testing.T) {
	const header = 28
	for name, c := range map[string]struct {
		spoil   func(b []byte, frame int) []byte
		damaged int64 // position, -1 if the end is only torn
		lost    int64
	}{
		"a bit of the first frame":    {func(b []byte, frame int) []byte { b[header+frame-1] ^= 1; return b }, header, 0},
		"the first frame's header":    {func(b []byte, frame int) []byte { b[header] ^= 1; return b }, header, 0},
		"the third frame is zeros":    {func(b []byte, frame int) []byte { clear(b[header+2*frame:][:frame]); return b }, 0, 0},
		"the file's header":           {func(b []byte, frame int) []byte { b[3] ^= 1; return b }, 0, 0},
		"cut in the last frame":       {func(b []byte, frame int) []byte { return b[:header+4*frame-1] }, -1, 1},
		"a bit of the last frame":     {func(b []byte, frame int) []byte { b[header+4*frame-1] ^= 1; return b }, -1, 1},
		"no zeros behind":             {func(b []byte, frame int) []byte { return b[:header+4*frame] }, -1, 0},
		"half a header behind":        {func(b []byte, frame int) []byte { return append(b[:header+4*frame], b[header:header+20]...) }, -1, 0},
		"an older frame again behind": {func(b []byte, frame int) []byte { return append(b[:header+4*frame], b[header:header+frame]...) }, -1, 0},
	} {
		t.Run(name, func(t *testing.T) {
			mem := crashed(t)
			file := journalFiles(t, mem)[0]
			b := contents(t, mem, file)
			frame := frameSize(b[header:])
			if name == "the third frame is zeros" {
				c.damaged = int64(header + 2*frame)
			}
			put(t, mem, file, c.spoil(b, frame))
			j, err := storage.OpenJournal(journalDir, storage.JournalOptions{FS: mem})
			if c.damaged >= 0 {
				var damage *storage.JournalDamagedError
				if !errors.As(err, &damage) || damage.Position != c.damaged || !strings.HasSuffix(damage.File, filepath.Base(file)) {
					t.Errorf("open: %v", err)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			l, _ := openShared(t, mem, j, 1, storage.Listener{})
			if l.End() != 2-c.lost {
				t.Errorf("the log ends at %d", l.End())
			}
			closeLog(t, l)
			closeJournal(t, j)
		})
	}
}

// frameSize is how long each of the equal frames is, by the length in the first.
func frameSize(b []byte) int { return 32 + int(binary.BigEndian.Uint32(b[20:])) }

// A file that was torn is not the newest any more soon after: its end must not come back.
func TestATornEndStaysCut(t *testing.T) {
	mem := crashed(t)
	file := journalFiles(t, mem)[0]
	b := contents(t, mem, file)
	put(t, mem, file, b[:28+4*frameSize(b[28:])-1])
	var torn atomic.Int64
	j := openJournal(t, mem, storage.JournalOptions{Listener: storage.JournalListener{Torn: func(i storage.JournalTorn) { torn.Add(i.BytesCut) }}})
	l, _ := openShared(t, mem, j, 0, storage.Listener{}) // the other one keeps the file
	appendDurably(t, l, plain(1, 0, 10))
	for seed := range uint64(20) {
		after := mem.CrashClone(seed)
		again := openJournal(t, after, storage.JournalOptions{})
		if l, _ := openShared(t, after, again, 0, storage.Listener{}); l.End() != 3 {
			t.Errorf("seed %d: it ends at %d", seed, l.End())
		} else {
			closeLog(t, l)
		}
		closeJournal(t, again)
	}
	if torn.Load() == 0 || len(journalFiles(t, mem)) != 2 {
		t.Errorf("%d bytes cut, files %v", torn.Load(), journalFiles(t, mem))
	}
	closeLog(t, l)
	closeJournal(t, j)
}

func TestFilesOfAJournalRotate(t *testing.T) {
	mem := storage.NewMemFS()
	var removed atomic.Int64
	j := openJournal(t, mem, storage.JournalOptions{MaxBytes: 1000, Listener: storage.JournalListener{FileRemoved: func(string) { removed.Add(1) }}})
	l, _ := openShared(t, mem, j, 0, storage.Listener{})
	wait.Until(t, "files are removed", func() bool {
		appendDurably(t, l, plain(1, 0, 100)) // a file grows for as long as those before it are being checkpointed
		return removed.Load() > 3 && len(journalFiles(t, mem)) <= 2
	})
	closeLog(t, l)
	closeJournal(t, j)
}

// A file that was never synced must not become an older one, in which a tear counts as damage.
func TestAJournalFileLeftUnsyncedSurvivesACrash(t *testing.T) {
	for name, syncs := range map[string]int64{"header": 0, "frame": 1} {
		t.Run(name, func(t *testing.T) {
			mem := storage.NewMemFS()
			var seen atomic.Int64
			killed := &storage.FaultFS{FS: mem, Before: func(op storage.Op, name string) error {
				if op == storage.OpSync && strings.HasSuffix(name, ".journal") {
					seen.Add(1)
				}
				if seen.Load() > syncs {
					return syscall.EIO
				}
				return nil
			}}
			j := openJournal(t, killed, storage.JournalOptions{})
			l, _ := openShared(t, killed, j, 0, storage.Listener{})
			if err := l.AwaitDurable(t.Context(), appendTo(t, l, plain(1, 0, 2000)).Next); err == nil {
				t.Fatal("the sync has not failed")
			}
			_, _ = l.Close(), j.Close() // both have failed

			j = openJournal(t, mem, storage.JournalOptions{})
			defer closeJournal(t, j)
			l, _ = openShared(t, mem, j, 1, storage.Listener{})
			defer closeLog(t, l)
			appendDurably(t, l, plain(1, 0, 10))
			for seed := range uint64(20) {
				closeJournal(t, openJournal(t, mem.CrashClone(seed), storage.JournalOptions{}))
			}
		})
	}
}
