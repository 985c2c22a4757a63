package storage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// scripted is a life of a partition's log in which everything happens that changes its
// files. Before each operation on the disk a machine dies there, and what it finds when it
// is back is compared with what it owes.
type scripted struct {
	t    *testing.T
	opts storage.Options
	disk *storage.MemFS
	fs   *lyingFS
	log  *storage.Log
	now  int64

	// What was sent. Offsets follow from it.
	records []keyed
	batches []sentBatch
	next    map[int64]int32 // sequence by producer
	epoch   int32
	owed    owed

	// crashes makes that many clones at each operation. site, if it is not "", names the
	// operations that are left out; clones begin with the first.
	crashes int
	site    string
	left    bool
	killed  string // the site that a process that is killed does not come to
	points  int
	sites   map[string]int // operations that make things last, by where they are called
	harm    error          // the first crash that was not survived
}

// sentBatch is a batch as a producer sent it.
type sentBatch struct {
	base, next int64
	epoch      int32
	pid        int64
	bytes      []byte
}

// owed is what a log has promised when its machine dies.
type owed struct {
	acked int64
	clean int64 // a compaction may have removed below it what a newer record replaces
	done  bool  // it is over, and nothing was sealed since
	shut  bool  // the log was closed
	start int64 // below it all records were deleted
	gone  int64 // below it they may be
}

var partitionID = storage.TopicID{7, 7}

func newScripted(t *testing.T, crashes int, site string) *scripted {
	s := &scripted{t: t, crashes: crashes, site: site, disk: storage.NewMemFS(), now: 1000, next: map[int64]int32{}, sites: map[string]int{}}
	s.opts = storage.Options{SegmentBytes: 900, IndexIntervalBytes: 150}
	s.fs = &lyingFS{FS: s.disk, before: s.before}
	return s
}

// before is called by one goroutine at a time: the script waits for what it appends.
func (s *scripted) before(op storage.Op, name string) (skip bool) {
	if op == storage.OpSync || op == storage.OpSyncDir || op == storage.OpRename {
		site := callSite(op, name)
		if s.killed != "" && strings.HasPrefix(site, s.killed) {
			return true
		}
		s.sites[site]++
		skip = site == s.site
	}
	if op == storage.OpCreate && strings.HasSuffix(name, ".log") {
		s.owed.done = false // there is one more to compact
	}
	if s.crashes > 0 && s.harm == nil && (s.site == "" || s.left) {
		s.points++
		for i := range s.crashes {
			if err := s.survives(s.disk.CrashClone(uint64(s.points*100 + i))); err != nil {
				s.harm = fmt.Errorf("crash %d before %s %s: %w", s.points, op, name, err)
				break
			}
		}
	}
	s.left, s.owed.shut = s.left || skip, false
	return skip
}

// helpers make things last for whoever calls them.
var helpers = []string{"writeAll", "writeSmallFile", "replaceFile", "writeIndexes", "writeSnapshot", "compactionState.write", "(*compactRun).save"}

// callSite says where an operation is called in the package, innermost first, and on whose
// behalf.
func callSite(op storage.Op, name string) string {
	pcs := make([]uintptr, 30)
	frames := runtime.CallersFrames(pcs[:runtime.Callers(3, pcs)])
	site := string(op) + " " + strings.TrimLeft(filepath.Base(name), "0123456789")
	for {
		f, more := frames.Next()
		_, function, ours := strings.Cut(f.Function, "broker/internal/storage.")
		if ours {
			site += " < " + function
		}
		if !more || ours && !slices.Contains(helpers, function) {
			return site
		}
	}
}

func (s *scripted) open() (err error) {
	if err := storage.EnsureIdentity(s.fs, testDir, partitionID); err != nil {
		return err
	}
	s.log, _, err = openStrictly(s.opts, s.fs, s.now)
	if err == nil {
		s.owed.acked = s.log.End() // since it is served
	}
	return err
}

// openStrictly opens a log in which nothing may have to be made again.
func openStrictly(opts storage.Options, fs storage.FS, now int64) (*storage.Log, storage.Recovery, error) {
	var repaired error
	opts.FS = fs
	opts.Listener.Repaired = func(i storage.Repaired) { repaired = fmt.Errorf("repaired: %s", i) }
	l, recovery, err := storage.Open(testDir, opts, now)
	if err == nil && repaired != nil {
		return nil, recovery, errors.Join(repaired, l.Close())
	}
	return l, recovery, err
}

// append sends a batch, of a producer or of none (-1), and waits for it.
func (s *scripted) append(pid int64, keys ...string) error {
	sequence := int32(-1)
	if pid >= 0 {
		sequence = s.next[pid]
	}
	var records []keyed
	for i, key := range keys {
		s.now += 7
		late := 40 * int64((len(s.records)+i)%5) // clients have clocks of their own
		if key == "ahead" {
			late = -1000
		}
		rec := keyed{offset: int64(len(s.records) + i), ts: s.now - late, key: strings.TrimSuffix(key, "!"), value: fmt.Sprint("v", s.now, strings.Repeat("x", 60))}
		if strings.HasSuffix(key, "!") {
			rec.value = ""
		}
		records = append(records, rec)
	}
	b := keyedBatch(storage.CodecNone, pid, sequence, records)
	s.records = append(s.records, records...)
	sent := sentBatch{base: records[0].offset, next: int64(len(s.records)), epoch: s.epoch, pid: pid, bytes: bytes.Clone(b)}
	s.batches = append(s.batches, sent)
	if pid >= 0 {
		s.next[pid] += int32(len(records))
	}
	at, err := s.log.Append(b, s.epoch, s.now)
	if err == nil && (at.Base != sent.base || at.Next != sent.next || at.Duplicate) {
		err = fmt.Errorf("appended at %+v, want %d to %d", at, sent.base, sent.next)
	}
	if err == nil {
		err = s.await(at.Next)
	}
	return err
}

func (s *scripted) await(offset int64) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), deadline)
	defer cancel()
	err := s.log.AwaitDurable(ctx, offset)
	if err == nil {
		s.owed.acked = max(s.owed.acked, offset)
	}
	return err
}

// fill appends over a few segments.
func (s *scripted) fill() error {
	for i, keys := range [][]string{{"a", "b"}, {"c"}, {"a"}, {"d", "b", "e"}, {"b!"}, {"a"}, {"f"}, {"c!", "g"}} {
		if err := s.append(int64(i%3-1), keys...); err != nil {
			return err
		}
	}
	return nil
}

func (s *scripted) compact() error {
	s.owed.clean = s.log.End()
	_, err := s.log.Compact(s.t.Context(), storage.CompactOptions{Now: s.now})
	s.owed.done = true
	return err
}

// delete deletes the records below an offset, and removes the segments that had no others.
func (s *scripted) delete(offset func() int64) func() error {
	return func() error {
		s.owed.gone = offset()
		start, err := s.log.DeleteRecords(s.owed.gone)
		if err == nil && start != s.owed.gone {
			err = fmt.Errorf("it starts at %d, want %d", start, s.owed.gone)
		}
		if err == nil {
			s.owed.start = start
			_, err = s.log.RemoveSegments()
		}
		return err
	}
}

func (s *scripted) close() error {
	err := s.log.Close()
	s.log = nil
	s.owed.shut = true
	return err
}

// kill ends the process, but not the machine, when it comes to an operation in step.
func (s *scripted) kill(site string, step func() error) func() error {
	return func() error {
		s.killed = site
		acked := s.owed.acked
		err := step()
		s.owed.acked = acked
		err = errors.Join(err, s.log.Drop())
		s.killed = ""
		if err != nil {
			return err
		}
		return s.open()
	}
}

// die goes on with what a crash has left.
func (s *scripted) die() error {
	old := s.log
	s.disk = s.disk.CrashClone(uint64(s.points))
	s.fs = &lyingFS{FS: s.disk, before: s.before}
	_ = old.Drop() // on the disk of before, which nobody sees any more
	if err := s.open(); err != nil {
		return err
	}
	if s.log.End() != s.owed.acked {
		return fmt.Errorf("all was acknowledged up to %d, and it ends at %d", s.owed.acked, s.log.End())
	}
	return nil
}

// run is the script. An error of a step is harm, too.
func (s *scripted) run() error {
	nextEpoch := func() error { s.epoch++; return nil }
	roll := func() error { return s.log.Roll() }
	one := func() error { return s.append(-1, "h") }
	for i, step := range []func() error{
		s.open, s.fill, nextEpoch, s.fill,
		roll, s.compact, s.fill,
		roll, func() error { return s.append(-1, "ahead") }, one, one,
		s.close, s.open, s.close, s.open, nextEpoch, s.fill,
		s.die, s.fill, roll, one, s.compact, nextEpoch, s.fill,
		s.kill("sync .log < (*Log).syncFiles", one), one,
		s.kill("syncdir orders-0 < createSegment", roll), one,
		func() error { return s.log.Drop() },
		func() error { s.log = nil; return s.open() },
		// Within a segment, at its end, and all there is.
		s.fill, s.delete(func() int64 { return s.log.End() - 17 }), s.fill, roll,
		s.delete(func() int64 { return s.log.End() }), one, s.close, s.open,
		s.delete(func() int64 { return s.log.End() }), s.fill, s.compact, s.delete(func() int64 { return s.log.End() - 9 }), s.die,
		s.fill, s.close,
	} {
		if err := step(); err != nil || s.harm != nil {
			if s.log != nil {
				s.crashes = 0
				_ = s.log.Drop()
			}
			if s.harm != nil {
				return s.harm
			}
			return fmt.Errorf("step %d: %w", i, err)
		}
	}
	return nil
}

// survives opens what a crash has left, compares it with what was sent, and uses it.
func (s *scripted) survives(left *storage.MemFS) error {
	if err := s.checkSnapshot(left); err != nil {
		return err
	}
	if err := storage.EnsureIdentity(left, testDir, partitionID); err != nil {
		return err
	}
	l, recovery, err := openStrictly(s.opts, left, s.now)
	if err != nil {
		return err
	}
	if s.owed.shut && !recovery.Clean {
		err = fmt.Errorf("it was closed: %s", recovery)
	}
	if err == nil {
		err = s.check(l, left)
	}
	if err == nil {
		err = s.goesOn(l)
	}
	end := l.End()
	if closeErr := l.Close(); closeErr != nil || err != nil {
		return errors.Join(err, closeErr)
	}
	opts := s.opts
	opts.FS = left
	l, recovery, err = storage.Open(testDir, opts, s.now)
	if err != nil {
		return err
	}
	if !recovery.Clean || l.End() != end {
		err = fmt.Errorf("closed at offset %d, and opened again: %s", end, recovery)
	}
	return errors.Join(err, l.Drop())
}

// checkSnapshot asks for what keeps the next open short: a snapshot of the producers in the
// newest segment, and for a log that was closed one at its end, and the mark.
func (s *scripted) checkSnapshot(left *storage.MemFS) error {
	names, _ := left.ReadDir(testDir) // none is made before the first open
	newest, snapshot := "", ""
	for _, name := range names {
		if base, ok := strings.CutSuffix(name, ".log"); ok {
			newest = base
		}
		if at, ok := strings.CutSuffix(name, ".producers"); ok {
			snapshot = at
		}
	}
	if strings.Trim(newest, "0") != "" && snapshot < newest {
		return fmt.Errorf("segment %s is there, and the newest snapshot of the producers is %q", newest, snapshot)
	}
	if s.owed.shut && (!slices.Contains(names, "clean-close") || snapshot != fmt.Sprintf("%020d", s.owed.acked)) {
		return fmt.Errorf("it was closed at %d, and is left with %q", s.owed.acked, names)
	}
	return nil
}

// check compares a log with what was sent and what is owed.
func (s *scripted) check(l *storage.Log, left *storage.MemFS) error {
	end := l.End()
	if end < s.owed.acked || end != l.Durable() {
		return fmt.Errorf("%d acknowledged, it ends at %d, durable %d", s.owed.acked, end, l.Durable())
	}
	if end > 0 && !slices.ContainsFunc(s.batches, func(b sentBatch) bool { return b.next == end }) {
		return fmt.Errorf("it ends at %d, in the midst of a batch", end)
	}
	found, err := allBatches(l, l.Start(), 700)
	if err != nil {
		return err
	}
	start := l.Start()
	if start < s.owed.start || start > max(s.owed.gone, s.owed.start) {
		return fmt.Errorf("it starts at %d, want %d to %d", start, s.owed.start, s.owed.gone)
	}
	present := map[int64]keyed{}
	for i := range found {
		b := &found[i]
		b.records = slices.DeleteFunc(b.records, func(r keyed) bool { return r.offset < start }) // of a batch that stays
		for _, r := range b.records {
			present[r.offset] = r
		}
	}
	newest := map[string]int64{}
	for _, r := range s.records[:end] {
		newest[r.key] = r.offset
	}
	for _, r := range s.records[start:end] {
		have, there := present[r.offset]
		delete(present, r.offset)
		replaced := r.offset < s.owed.clean && (newest[r.key] > r.offset || r.value == "")
		if there && have != r || !there && !replaced {
			return fmt.Errorf("record %+v is %+v (there: %v)", r, have, there)
		}
	}
	if len(present) > 0 {
		return fmt.Errorf("records that nobody sent: %+v", present)
	}
	if err := newKeyedModel(0).checkTimes(l, found); err != nil {
		return err
	}
	if s.owed.done {
		if again, err := l.Compact(s.t.Context(), storage.CompactOptions{}); err != nil || again.Passes > 0 {
			return fmt.Errorf("it was compacted again: %+v, %v", again, err)
		}
	}
	names, err := left.ReadDir(testDir)
	for _, name := range names {
		if strings.HasSuffix(name, ".tmp") || strings.HasSuffix(name, ".cleaned") {
			err = fmt.Errorf("%s is left over", name)
		}
	}
	if err != nil {
		return err
	}
	return s.checkEpochs(l, left)
}

func (s *scripted) checkEpochs(l *storage.Log, left *storage.MemFS) error {
	var want []string
	latest := int32(-1)
	for _, b := range s.batches {
		if b.next <= l.End() && b.epoch > latest {
			latest = b.epoch
			want = append(want, fmt.Sprintf("%d %d\n", b.epoch, b.base))
		}
	}
	if l.LatestEpoch() != latest {
		return fmt.Errorf("leader epoch %d, want %d", l.LatestEpoch(), latest)
	}
	if latest < 0 {
		return nil
	}
	f, err := left.Open(filepath.Join(testDir, "leader-epoch-checkpoint"))
	if err != nil {
		return err
	}
	defer f.Close()
	size, _ := f.Size()
	have := make([]byte, size)
	if _, err := f.ReadAt(have, 0); err != nil {
		return err
	}
	if text := fmt.Sprintf("0\n%d\n%s", len(want), strings.Join(want, "")); string(have) != text {
		return fmt.Errorf("leader epochs %q, want %q", have, text)
	}
	return nil
}

// goesOn has every producer send its last batch again, then one that leaves a gap, then
// the next.
func (s *scripted) goesOn(l *storage.Log) error {
	last := map[int64]sentBatch{}
	next := map[int64]int32{}
	for _, b := range s.batches {
		if b.next <= l.End() && b.pid >= 0 {
			last[b.pid] = b
			next[b.pid] += int32(b.next - b.base)
		}
	}
	for _, pid := range slices.Sorted(maps.Keys(last)) {
		b := last[pid]
		at, err := l.Append(bytes.Clone(b.bytes), s.epoch, s.now)
		if err != nil || !at.Duplicate || at.Base != b.base || at.Next != b.next {
			return fmt.Errorf("producer %d sends offset %d again: %+v, %v", pid, b.base, at, err)
		}
		one := []keyed{{ts: s.now, key: "k", value: "v"}}
		if _, err := l.Append(keyedBatch(storage.CodecNone, pid, next[pid]+1, one), s.epoch, s.now); !errors.Is(err, kerr.OutOfOrderSequenceNumber) {
			return fmt.Errorf("producer %d leaves a gap: %v", pid, err)
		}
		end := l.End()
		if at, err = l.Append(keyedBatch(storage.CodecNone, pid, next[pid], one), s.epoch, s.now); err != nil || at.Base != end {
			return fmt.Errorf("producer %d goes on at %d: %+v, %v", pid, end, at, err)
		}
	}
	return nil
}

// TestACrashAtEachFileOperation lets the machine die before each operation on the disk in
// the life of a log: all that was acknowledged is there, nothing half is, and it goes on.
func TestACrashAtEachFileOperation(t *testing.T) {
	t.Parallel()
	clones := 3
	if race.Enabled || !soak.Enabled() {
		clones = 1
	}
	s := newScripted(t, clones, "")
	if err := s.run(); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d crash points, %d crashes", s.points, s.points*clones)
	if s.points < 500 {
		t.Errorf("%d crash points, want at least 500", s.points)
	}
}

// TestEachSyncAndRenameIsNeeded leaves out, one at a time, each call that makes something
// last: then there is a crash that does harm.
func TestEachSyncAndRenameIsNeeded(t *testing.T) {
	soak.Only(t, "repeats the crash test for each sync and rename")
	if race.Enabled {
		t.Skip("nothing here runs at once, and it is long")
	}
	clean := newScripted(t, 0, "")
	if err := clean.run(); err != nil {
		t.Fatal(err)
	}
	for _, site := range slices.Sorted(maps.Keys(clean.sites)) {
		t.Run(site, func(t *testing.T) {
			t.Parallel()
			for _, crashes := range []int{2, 40, 200} { // some need much bad luck
				s := newScripted(t, crashes, site)
				if err := s.run(); err != nil {
					t.Log(err)
					return
				}
			}
			t.Errorf("left out %d times, and nothing comes of it", clean.sites[site])
		})
	}
}
