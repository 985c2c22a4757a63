package storage_test

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// lyingFS is a file system that leaves out one of the operations that make things
// last, and says that it has done it.
type lyingFS struct {
	storage.FS
	before func(op storage.Op, name string) (skip bool)
}

func (f *lyingFS) SyncDir(name string) error {
	if f.before(storage.OpSyncDir, name) {
		return nil
	}
	return f.FS.SyncDir(name)
}

func (f *lyingFS) Remove(name string) error {
	f.before(storage.OpRemove, name)
	return f.FS.Remove(name)
}

func (f *lyingFS) Rename(from, to string) error {
	if f.before(storage.OpRename, to) {
		return nil
	}
	return f.FS.Rename(from, to)
}

func (f *lyingFS) Create(name string) (storage.File, error) {
	f.before(storage.OpCreate, name)
	file, err := f.FS.Create(name)
	return &lyingFile{file, f, name}, err
}

func (f *lyingFS) Open(name string) (storage.File, error) {
	f.before(storage.OpOpen, name)
	file, err := f.FS.Open(name)
	if err != nil {
		return nil, err
	}
	return &lyingFile{file, f, name}, nil
}

type lyingFile struct {
	storage.File
	fs   *lyingFS
	name string
}

func (f *lyingFile) Sync() error {
	if f.fs.before(storage.OpSync, f.name) {
		return nil
	}
	return f.File.Sync()
}

func (f *lyingFile) WriteAt(b []byte, at int64) (int, error) {
	f.fs.before(storage.OpWrite, f.name)
	return f.File.WriteAt(b, at)
}

// crashScene compacts a log twice, on a file system that is told of each operation in
// the second one. The log is as the seed says.
func crashScene(t *testing.T, seed uint64, before func(mem *storage.MemFS, op storage.Op, name string) bool) (*compactLife, error) {
	c := newCompactLife(t, seed)
	c.compact.MinLag, c.opts.SegmentBytes = 0, 2500
	c.codecs = cheapCodecs
	var armed bool
	mem := c.fs
	lying := &lyingFS{FS: mem, before: func(op storage.Op, name string) bool { return armed && before(mem, op, name) }}
	closeLog(t, c.log)
	c.log, _ = open(t, lying, c.opts)
	fill := func() {
		for range 18 {
			c.append()
		}
		if err := c.log.Roll(); err != nil {
			t.Fatal(err)
		}
	}
	fill()
	if err := c.run(t.Context()); err != nil {
		t.Fatal(err)
	}
	fill()
	armed = true
	err := c.run(t.Context())
	armed = false
	return c, err
}

// survives opens what a crash has left, and compares it with the model. What is left
// of a compaction that was cut off is nothing at all.
func survives(c *compactLife, left *storage.MemFS, done bool) error {
	opts := c.opts
	opts.FS = left
	repaired := error(nil)
	opts.Listener.Repaired = func(i storage.Repaired) { repaired = fmt.Errorf("repaired: %s", i) }
	l, _, err := storage.Open(testDir, opts, c.now)
	if err != nil {
		return err
	}
	if repaired != nil {
		err = repaired
	}
	clean := int64(0)
	if done && err == nil {
		clean = c.clean
		opts := c.compact
		opts.Now = 0 // no tombstone may go
		var again storage.Compacted
		if again, err = l.Compact(c.t.Context(), opts); err == nil && again.Passes > 0 {
			err = fmt.Errorf("it was compacted again: %+v", again)
		}
	}
	if err == nil && l.Durable() != int64(len(c.m.appended)) {
		err = fmt.Errorf("ends at %d, not %d", l.Durable(), len(c.m.appended))
	}
	if err == nil {
		err = c.m.check(l, clean, c.now, c.cleaned)
	}
	names, listErr := left.ReadDir(testDir)
	for _, name := range names {
		if strings.HasSuffix(name, ".cleaned") || strings.HasSuffix(name, ".tmp") {
			err = fmt.Errorf("%s is left over", filepath.Base(name))
		}
	}
	if err == nil {
		err = listErr
	}
	if closeErr := l.Close(); err == nil {
		err = closeErr
	}
	return err
}

func TestACrashAtEachOperationOfACompactionLosesNothing(t *testing.T) {
	t.Parallel()
	seeds := uint64(3)
	if race.Enabled || !soak.Enabled() {
		seeds = 1
	}
	for seed := range seeds {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Parallel()
			var left []*storage.MemFS
			points := 0
			c, err := crashScene(t, seed, func(mem *storage.MemFS, _ storage.Op, _ string) bool {
				for i := range uint64(3) {
					left = append(left, mem.CrashClone(uint64(points)*100+i))
				}
				points++
				return false
			})
			if err != nil {
				t.Fatal(err)
			}
			for i, fs := range left {
				// A second crash, in what the first open does.
				var second []*storage.MemFS
				again := fs.CrashClone(uint64(i))
				lying := &lyingFS{FS: again, before: func(storage.Op, string) bool {
					if i%5 == 0 {
						second = append(second, again.CrashClone(uint64(i+len(second))))
					}
					return false
				}}
				opts := c.opts
				opts.FS = lying
				l, _, err := storage.Open(testDir, opts, c.now)
				if err != nil {
					t.Fatalf("clone %d: %v", i, err)
				}
				closeLog(t, l)
				if err := survives(c, fs, false); err != nil {
					t.Fatalf("clone %d of %d: %v", i, len(left), err)
				}
				for j, fs := range second {
					if err := survives(c, fs, false); err != nil {
						t.Fatalf("clone %d, second crash at %d: %v", i, j, err)
					}
				}
			}
			if points < 20 {
				t.Errorf("only %d operations", points)
			}
			for i := range uint64(10) {
				if err := survives(c, c.fs.CrashClone(i), true); err != nil {
					t.Fatal(err)
				}
			}
			closeLog(t, c.log)
		})
	}
}

// Each sync and each rename of a compaction is needed: with one left out there is a
// crash that does harm.
func TestEachSyncOfACompactionIsNeeded(t *testing.T) {
	if race.Enabled {
		t.Skip("nothing here runs at once, and it is long")
	}
	// The counts are the same for a seed, as all of it is on one goroutine.
	kinds := map[string]int{}
	const seed = 2
	var names []string
	lasting := func(op storage.Op) bool {
		return op == storage.OpSync || op == storage.OpSyncDir || op == storage.OpRename
	}
	c, err := crashScene(t, seed, func(_ *storage.MemFS, op storage.Op, name string) bool {
		if lasting(op) {
			names = append(names, string(op)+" "+filepath.Base(name))
		}
		return false
	})
	if err != nil {
		t.Fatal(err)
	}
	closeLog(t, c.log)
	for skip, what := range names {
		t.Run(fmt.Sprintf("%d %s", skip, what), func(t *testing.T) {
			t.Parallel()
			n, points := 0, uint64(0)
			var left []*storage.MemFS
			var done []*storage.MemFS
			c, err := crashScene(t, seed, func(mem *storage.MemFS, op storage.Op, _ string) bool {
				if n > skip && n < skip+6 {
					for i := range uint64(30) {
						left = append(left, mem.CrashClone(points*100+i))
					}
				}
				points++
				if !lasting(op) {
					return false
				}
				n++
				return n-1 == skip
			})
			harm := err
			for i := range uint64(40) {
				done = append(done, c.fs.CrashClone(i))
			}
			for _, fs := range left {
				if harm == nil {
					harm = survives(c, fs, false)
				}
			}
			for _, fs := range done {
				if harm == nil {
					harm = survives(c, fs, true)
				}
			}
			if harm == nil {
				t.Errorf("nothing comes of leaving it out")
			}
			closeLog(t, c.log)
		})
	}
	for _, what := range names {
		kinds[strings.Fields(what)[0]]++
	}
	if kinds["sync"] < 5 || kinds["syncdir"] < 5 || kinds["rename"] < 3 {
		t.Errorf("not what a compaction does: %v", kinds)
	}
}

// An operation that fails leaves a log that can be appended to and read, and that is
// compacted later: at once, or when it was opened again.
func TestAFailedOperationOfACompactionDoesNoHarm(t *testing.T) {
	const seed = 3
	operations := 0
	for fail := 0; fail == 0 || fail <= operations; fail++ {
		c := newCompactLife(t, seed)
		c.compact.MinLag, c.opts.SegmentBytes, c.codecs = 0, 2500, cheapCodecs
		n, armed := 0, false
		what := ""
		faults := &storage.FaultFS{FS: c.fs, Before: func(op storage.Op, name string) error {
			if !armed {
				return nil
			}
			if n++; n != fail {
				return nil
			}
			what = fmt.Sprintf("%d %s %s", n, op, filepath.Base(name))
			return syscall.ENOSPC
		}}
		closeLog(t, c.log)
		c.log, _ = open(t, faults, c.opts)
		for range 30 {
			c.append()
		}
		if err := c.log.Roll(); err != nil {
			t.Fatal(err)
		}
		armed = true
		err := c.run(t.Context())
		armed = false
		if fail == 0 {
			operations = n
		} else if err == nil {
			t.Errorf("%s: no error", what)
		}
		if fail > 0 && !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("%s: %v", what, err)
		}
		c.check()
		c.append()
		again := c.run(t.Context())
		if again != nil && !errors.Is(again, storage.ErrCompactionBroken) {
			t.Errorf("%s: compacted again: %v", what, again)
		}
		c.check()
		if err := survives(c, c.fs.CrashClone(uint64(fail)), again == nil); err != nil {
			t.Errorf("%s: after a crash: %v", what, err)
		}
		closeLog(t, c.log)
		c.log, _ = open(t, c.fs, c.opts)
		c.check()
		if err := c.run(t.Context()); err != nil {
			t.Errorf("%s: compacted after it was opened again: %v", what, err)
		}
		c.check()
		closeLog(t, c.log)
	}
	if operations < 20 {
		t.Errorf("only %d operations", operations)
	}
}

// A compaction that was cut off after it had put a segment in its place leaves gaps there,
// which the one after it does not forget when it changes an older segment alone.
func TestGapsOfACompactionThatWasCutOffAreNotForgotten(t *testing.T) {
	mem := storage.NewMemFS()
	states := -1
	faults := &storage.FaultFS{FS: mem, Before: func(op storage.Op, name string) error {
		if states < 0 || op != storage.OpCreate || !strings.HasSuffix(name, "compaction.tmp") {
			return nil
		}
		if states++; states == 2 { // the first says that the segment is replaced, this that all is done
			return syscall.ENOSPC
		}
		return nil
	}}
	l, _ := open(t, faults, storage.Options{SegmentBytes: 400})
	segment := func(keys ...string) {
		t.Helper()
		for _, key := range keys {
			appendDurably(t, l, keyedBatch(0, -1, -1, []keyed{{key: key, value: strings.Repeat("v", 100)}}))
		}
		if err := l.Roll(); err != nil {
			t.Fatal(err)
		}
	}
	segment("a", "b")
	segment("c", "c")
	states = 0
	if _, err := l.Compact(t.Context(), storage.CompactOptions{}); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("without room: %v", err)
	}
	segment("a", "d")
	if done, err := l.Compact(t.Context(), storage.CompactOptions{}); err != nil || done.RecordsAfter != 4 {
		t.Fatalf("with room: %+v, %v", done, err)
	}
	closeLog(t, l)
	l, _ = open(t, mem, storage.Options{SegmentBytes: 400, VerifyAll: true})
	batches, err := allBatches(l, 0, 1000)
	if err != nil || len(batches) != 4 {
		t.Errorf("%+v, %v", batches, err)
	}
	closeLog(t, l)
}
