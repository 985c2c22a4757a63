package storage_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// deletions is a random life of a log of which records are deleted, that may have a flush
// policy and that loses its machine again and again.
type deletions struct {
	run
	start    int64 // as the last DeleteRecords has said
	policy   bool
	promised int64 // below it all was synced for certain
}

// What was deleted stays so, whatever a crash leaves; what was not can be read. With a
// flush policy a crash takes no more than what was never synced, and from the end.
func TestDeletionsAndFlushPoliciesMatchTheModel(t *testing.T) {
	for seed := range soak.Size[uint64](1, 15, 60) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Parallel()
			rng := rand.New(rand.NewPCG(seed, 2))
			r := &deletions{run: run{t: t, rng: rng, fs: storage.NewMemFS(), next: map[int64]int32{}, now: 1000}}
			r.opts = storage.Options{SegmentBytes: int64(1000 + rng.IntN(5000)), IndexIntervalBytes: int64(rng.IntN(2000)) + 1}
			r.choosePolicy(&r.opts)
			r.log, _ = open(t, r.fs, r.opts)
			for range 250 {
				r.step()
			}
			r.check()
			closeLog(t, r.log)
		})
	}
}

func (r *deletions) choosePolicy(o *storage.Options) {
	if r.policy = r.rng.IntN(3) > 0; r.policy {
		o.FlushMessages = 2 + r.rng.Int64N(1<<r.rng.IntN(10))
	} else {
		o.FlushMessages = 0
	}
}

func (r *deletions) step() {
	switch n := r.rng.IntN(100); {
	case n < 55:
		r.append()
	case n < 70:
		r.delete()
	case n < 78:
		if _, err := r.log.RemoveSegments(); err != nil {
			r.t.Fatal(err)
		}
	case n < 88:
		r.check()
	case n < 91:
		r.promise()
		if err := r.log.Change(r.choosePolicy); err != nil {
			r.t.Fatal(err)
		}
		r.promise()
		policy := r.policy
		r.choosePolicy(&r.opts) // of the next open
		r.policy = policy
	case n < 94:
		closeLog(r.t, r.log)
		r.promised = r.m.end()
		r.reopen()
	default:
		r.crash()
	}
}

// promise notes what a crash must not take. Without a flush policy that is all that is
// acknowledged.
func (r *deletions) promise() {
	if !r.policy {
		r.promised = max(r.promised, r.log.Durable())
	}
}

func (r *deletions) delete() {
	offset := r.start + r.rng.Int64N(max(r.m.end()-r.start, 1)+1)
	if r.rng.IntN(8) == 0 {
		offset = r.m.end() + 1 + r.rng.Int64N(5)
	}
	durable := r.log.Durable()
	got, err := r.log.DeleteRecords(offset)
	switch {
	case offset > r.m.end():
		if !errors.Is(err, kerr.OffsetOutOfRange) {
			r.t.Fatalf("delete below %d of %d: %v", offset, r.m.end(), err)
		}
	case err == nil:
		if got != max(offset, r.start) {
			r.t.Fatalf("delete below %d, the log started at %d: starts at %d", offset, r.start, got)
		}
		r.start = got
		r.promised = max(r.promised, got)
	case !errors.Is(err, kerr.OffsetOutOfRange) || offset <= durable:
		r.t.Fatalf("delete below %d of %d durable: %v", offset, durable, err)
	}
}

func (r *deletions) check() {
	r.t.Helper()
	await(r.t, r.log, r.m.end())
	end := r.m.end()
	if r.log.Start() != r.start || r.log.End() != end {
		r.t.Fatalf("%d to %d, the model has %d to %d", r.log.Start(), r.log.End(), r.start, end)
	}
	if r.start > 0 {
		if _, err := r.log.Read(r.start-1, end, 100); !errors.Is(err, kerr.OffsetOutOfRange) {
			r.t.Fatalf("a deleted record: %v", err)
		}
	}
	if got, err := readAll(r.log, r.start, r.rng.IntN(3000)); err != nil || !bytes.Equal(got, r.m.bytesFrom(r.start, end)) {
		r.t.Fatalf("%d bytes from %d to %d, %v; the model has %d", len(got), r.start, end, err, len(r.m.bytesFrom(r.start, end)))
	}
	left := r.left()
	ts := r.now - int64(r.rng.IntN(800)) + 20
	at, ok, err := r.log.OffsetForTime(ts)
	offset, when, want := left.offsetForTime(ts, end)
	if err != nil || ok != want || ok && (at.Offset != offset || at.Timestamp != when) {
		r.t.Fatalf("time %d since %d: %+v %v %v, the model says %d at %d, %v", ts, r.start, at, ok, err, offset, when, want)
	}
	at, ok, err = r.log.MaxTimestamp()
	offset, when, want = left.maxTimestamp(end)
	if err != nil || ok != want || ok && (at.Offset != offset || at.Timestamp != when) {
		r.t.Fatalf("largest time since %d: %+v %v %v, the model says %d at %d, %v", r.start, at, ok, err, offset, when, want)
	}
}

// left is the model without what was deleted.
func (r *deletions) left() *model {
	var m model
	for _, b := range r.m.batches {
		if b.next <= r.start {
			continue
		}
		if gone := r.start - b.base; gone > 0 {
			b.base, b.times = r.start, b.times[gone:]
		}
		m.batches = append(m.batches, b)
	}
	return &m
}

func (r *deletions) reopen() {
	r.t.Helper()
	r.log, _ = open(r.t, r.fs, r.opts)
	r.policy = r.opts.FlushMessages > 1
	if r.log.Start() != r.start {
		r.t.Fatalf("the log starts at %d, it did at %d", r.log.Start(), r.start)
	}
}

func (r *deletions) crash() {
	r.promise()
	old := r.log
	r.fs = r.fs.CrashClone(r.rng.Uint64())
	closeLog(r.t, old)
	r.reopen()
	if r.log.End() < r.promised {
		r.t.Fatalf("%d was on disk, after the crash the log ends at %d", r.promised, r.log.End())
	}
	if err := r.m.cut(r.log.End()); err != nil {
		r.t.Fatal(err)
	}
	r.promised = r.m.end()
	for pid := range r.next {
		r.next[pid] = 0
	}
	for _, b := range r.m.batches {
		if b.pid >= 0 {
			r.next[b.pid] = b.sequence + int32(len(b.times))
		}
	}
	r.check()
}

// Segments go when all of their records were deleted, and their files with them.
func TestRemoveSegments(t *testing.T) {
	fs := storage.NewMemFS()
	l, _ := open(t, fs, storage.Options{SegmentBytes: 1000})
	for l.End() < 40 {
		appendDurably(t, l, plain(2, 5000+l.End(), 200))
	}
	segments, err := l.Segments(nil)
	if err != nil || len(segments) < 5 || segments[1].Newest != 5000+segments[1].Next-1 {
		t.Fatalf("%+v, %v", segments, err)
	}
	if _, err := l.DeleteRecords(segments[3].Next - 1); err != nil {
		t.Fatal(err)
	}
	done, err := l.RemoveSegments()
	if err != nil || done.Segments != 3 || done.Bytes != segments[0].Bytes+segments[1].Bytes+segments[2].Bytes {
		t.Errorf("%+v, %v", done, err)
	}
	if done, err = l.RemoveSegments(); done.Segments != 0 || err != nil {
		t.Errorf("again: %+v, %v", done, err)
	}
	names, err := fs.ReadDir(testDir)
	if err != nil || !strings.HasPrefix(names[0], fmt.Sprintf("%020d", segments[3].Base)) {
		t.Errorf("%v, %v", names, err)
	}
	closeLog(t, l)
	if _, err := l.DeleteRecords(39); !errors.Is(err, storage.ErrClosed) {
		t.Errorf("closed: %v", err)
	}
	if _, err := l.RemoveSegments(); !errors.Is(err, storage.ErrClosed) {
		t.Errorf("closed: %v", err)
	}
}

// Records without a time are as old as the file that they are in.
func TestSegmentsWithoutTimes(t *testing.T) {
	fs := storage.NewMemFS()
	now := int64(7000)
	fs.Now = func() int64 { return now }
	l, _ := open(t, fs, storage.Options{})
	write := func() {
		t.Helper()
		if _, err := l.Append(plain(1, -1, 10), 0, now); err != nil {
			t.Fatal(err)
		}
	}
	write()
	if err := l.Roll(); err != nil {
		t.Fatal(err)
	}
	now = 8000
	write()
	for _, when := range []string{"while it is open", "after a restart"} {
		await(t, l, 2)
		segments, err := l.Segments(nil)
		if err != nil || len(segments) != 2 || segments[0].Newest != 7000 || segments[1].Newest != 8000 {
			t.Errorf("%s: %+v, %v", when, segments, err)
		}
		closeLog(t, l)
		l, _ = open(t, fs, storage.Options{})
	}
	closeLog(t, l)
}
