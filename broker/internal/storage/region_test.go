package storage_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// countedFS counts the segment files that are open.
type countedFS struct {
	storage.FS
	open atomic.Int64
}

func (c *countedFS) Open(name string) (storage.File, error) { return c.count(c.FS.Open, name) }

func (c *countedFS) Create(name string) (storage.File, error) { return c.count(c.FS.Create, name) }

func (c *countedFS) count(open func(string) (storage.File, error), name string) (storage.File, error) {
	f, err := open(name)
	if err != nil || !strings.HasSuffix(name, ".log") {
		return f, err
	}
	c.open.Add(1)
	return &countedFile{f, c}, nil
}

type countedFile struct {
	storage.File
	fs *countedFS
}

func (f *countedFile) Close() error {
	f.fs.open.Add(-1)
	return f.File.Close()
}

func region(t *testing.T, l *storage.Log, offset int64, maxBytes int) (*storage.Region, []byte) {
	t.Helper()
	r, err := l.Region(offset, maxBytes)
	if err != nil || r == nil {
		t.Fatalf("region at %d: %v, %v", offset, r, err)
	}
	return r, bytesOf(t, r)
}

func bytesOf(t *testing.T, r *storage.Region) []byte {
	t.Helper()
	b := make([]byte, r.Size())
	if _, err := r.ReadAt(b, 0); err != nil {
		t.Fatal(err)
	}
	return b
}

// A region ends where a read ends: the same whole batches, whatever the limits, and
// whatever the index says.
func TestRegionIsWhatReadReturns(t *testing.T) {
	seed := soak.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	for _, interval := range []int64{1, 500, 1 << 20} {
		l, _ := open(t, storage.NewMemFS(), storage.Options{SegmentBytes: 20_000, IndexIntervalBytes: interval})
		total := 0
		for l.End() < 1000 {
			b := plain(1+rng.IntN(20), 0, rng.IntN(50))
			total += len(b)
			appendTo(t, l, b)
		}
		await(t, l, l.End())
		on := int64(0)
		for range 500 {
			offset, maxBytes := rng.Int64N(l.End()), rng.IntN(25_000)
			if rng.IntN(2) == 0 && on < l.End() {
				offset = on // as a consumer does
			}
			want, err := l.Read(offset, l.Durable(), maxBytes)
			if err != nil {
				t.Fatal(err)
			}
			r, got := region(t, l, offset, maxBytes)
			if !bytes.Equal(got, want) {
				t.Fatalf("interval %d, offset %d, %d bytes: %d bytes in the region, %d read", interval, offset, maxBytes, len(got), len(want))
			}
			r.Release()
			on = r.Next()
			if next, err := l.Region(r.Next(), 1); r.Next() < l.End() && (err != nil || next == nil) {
				t.Fatalf("at %d, after the region: %v, %v", r.Next(), next, err)
			} else if next != nil {
				next.Release()
			}
		}
		if r, err := l.Region(l.End(), 100); r != nil || err != nil {
			t.Errorf("at the end: %v, %v", r, err)
		}
		closeLog(t, l)
	}
}

// Who holds a region keeps its bytes, and holds nobody up.
func TestRegionOutlastsWhatBecomesOfTheLog(t *testing.T) {
	for name, end := range map[string]func(testing.TB, *storage.Log){
		"close": closeLog,
		"drop": func(t testing.TB, l *storage.Log) {
			if err := l.Drop(); err != nil {
				t.Fatal(err)
			}
		},
		"compaction": func(t testing.TB, l *storage.Log) {
			if done, err := l.Compact(t.Context(), storage.CompactOptions{}); err != nil || done.RecordsAfter != 1 {
				t.Fatalf("%+v, %v", done, err)
			}
			closeLog(t, l)
		},
	} {
		for system, fs := range map[string]storage.FS{"memory": storage.NewMemFS(), "disk": storage.OS{}} {
			t.Run(name+" "+system, func(t *testing.T) {
				t.Chdir(t.TempDir())
				counted := &countedFS{FS: fs}
				l, _ := open(t, counted, storage.Options{})
				for range 5 {
					appendDurably(t, l, keyedBatch(0, -1, -1, []keyed{{key: "k", value: "v"}}))
				}
				if err := l.Roll(); err != nil {
					t.Fatal(err)
				}
				first, before := region(t, l, 0, 10_000)
				second, _ := region(t, l, 2, 1)
				end(t, l)
				if open := counted.open.Load(); open != 1 {
					t.Errorf("%d segment files are open, 1 is in use", open)
				}
				second.Release()
				if after := bytesOf(t, first); !bytes.Equal(after, before) {
					t.Error("the bytes of the region have changed")
				}
				first.Release()
				if open := counted.open.Load(); open != 0 {
					t.Errorf("%d segment files are still open", open)
				}
				if _, err := l.Region(0, 1); !errors.Is(err, storage.ErrClosed) {
					t.Errorf("after the close: %v", err)
				}
			})
		}
	}
}

// Who goes on after a compaction gets the batches that are there now, even where the place
// at which the last region ended lies in a record that looks like one.
func TestRegionAfterACompaction(t *testing.T) {
	mem := storage.NewMemFS()
	l, _ := open(t, mem, storage.Options{})
	defer closeLog(t, l)
	batch := func(key, value string) []byte {
		return keyedBatch(storage.CodecNone, -1, -1, []keyed{{key: key, value: value}})
	}
	trap := plain(1, 0, 10)
	binary.BigEndian.PutUint64(trap, 1) // its offset
	first, second := batch("a", strings.Repeat("x", 500)), batch("b", "y")
	before := len(first) - len(second) - bytes.Index(batch("a", strings.Repeat("z", 900)), []byte("zz"))
	third := batch("a", strings.Repeat("z", before)+string(trap)+strings.Repeat("z", 900-before-len(trap)))
	for _, b := range [][]byte{first, second, third} {
		appendDurably(t, l, b)
	}
	if err := l.Roll(); err != nil {
		t.Fatal(err)
	}
	r, _ := region(t, l, 0, 1)
	r.Release()
	if done, err := l.Compact(t.Context(), storage.CompactOptions{}); err != nil || done.RecordsAfter != 2 {
		t.Fatalf("%+v, %v", done, err)
	}
	if !bytes.HasPrefix(contents(t, mem, logName(0))[r.Size():], trap) {
		t.Fatal("the trap is not where the first region ended")
	}
	r, got := region(t, l, r.Next(), 1)
	r.Release()
	if want, err := l.Read(1, l.Durable(), 1); err != nil || !bytes.Equal(got, want) || len(got) != len(second) {
		t.Errorf("the region has %x, the log %x, %v", got, want, err)
	}
}

// Damage to a batch's header is found by who begins to read there, and told with its
// place. That in records is the client's to find, as only it looks at them.
func TestRegionAndDamage(t *testing.T) {
	mem, size := filled(t, true)
	b := contents(t, mem, logName(3))
	b[size+16] = 7   // magic of the batch at offset 4
	b[3*size-1] ^= 1 // the last byte of that at 5
	put(t, mem, logName(3), b)
	l, _ := open(t, mem, storage.Options{})
	defer closeLog(t, l)
	r, _ := region(t, l, 3, 10_000)
	r.Release()
	if r.Next() != 4 && r.Next() != 6 {
		t.Errorf("a region before the damage goes to %d", r.Next())
	}
	_, err := l.Region(4, 10_000)
	damage, ok := errors.AsType[*storage.CorruptionError](err)
	if !ok || damage.Dir != testDir || damage.Segment != 3 || damage.Offset != 4 || damage.Position != int64(size) {
		t.Errorf("a header that cannot be: %v", err)
	}
	r, got := region(t, l, 5, 10_000)
	r.Release()
	if binary.BigEndian.Uint64(got) != 5 {
		t.Errorf("after the damage: %x", got)
	}
}

func TestRegionOfAFileThatCannotBeRead(t *testing.T) {
	var broken atomic.Bool
	fs := &storage.FaultFS{FS: storage.NewMemFS(), Before: func(op storage.Op, name string) error {
		if broken.Load() && op == storage.OpRead {
			return syscall.EIO
		}
		return nil
	}}
	l, _ := open(t, fs, storage.Options{})
	defer closeLog(t, l)
	appendDurably(t, l, plain(1, 0, 10))
	r, _ := region(t, l, 0, 1)
	defer r.Release()
	broken.Store(true)
	defer broken.Store(false)
	_, err := r.ReadAt(make([]byte, 1), 0)
	if !errors.Is(err, syscall.EIO) || !strings.Contains(err.Error(), testDir) || !strings.Contains(err.Error(), "00000000000000000000") {
		t.Errorf("the error does not say where: %v", err)
	}
	if _, err := l.Region(0, 1); !errors.Is(err, syscall.EIO) {
		t.Errorf("a new region: %v", err)
	}
	if _, err := r.ReadAt(make([]byte, 2), int64(r.Size()-1)); err == nil {
		t.Error("it was read past its end")
	}
}
