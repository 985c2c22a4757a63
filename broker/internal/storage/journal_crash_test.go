package storage_test

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
)

const (
	journalDir = "data/journal"
	sharers    = 4 // logs that share a journal
)

// everyOperation has a machine crash at each operation on its disk, or, with the race
// detector, at some.
func everyOperation() int {
	if race.Enabled {
		return 5
	}
	return 1
}

// sharer is one log of several that share a journal, and what is known of it.
type sharer struct {
	dir  string
	id   storage.JournalID
	log  *storage.Log
	sent []byte // what the log would hold if nothing were lost
}

// shared is a journal with its logs, on a disk that can be hurt. While it lives it takes a
// crash clone before every operation on the disk.
type shared struct {
	t       *testing.T
	rng     *rand.Rand
	disk    *storage.MemFS
	opts    storage.Options
	maxFile int64
	buffer  bool
	journal *storage.Journal
	logs    []*sharer
	made    int // directories

	mu      sync.Mutex
	chance  *rand.Rand       // of the file system
	acked   map[string]int64 // by directory
	crashes []crash
	full    map[string]bool // suffixes of names whose writes find no room
	every   int             // operations for each clone; 0: none
	ops     int
}

// crash is what a machine that died would find, and what it owes.
type crash struct {
	disk  *storage.MemFS
	acked map[string]int64
	op    string
}

func newShared(t *testing.T, rng *rand.Rand) *shared {
	s := &shared{t: t, rng: rng, chance: rand.New(rand.NewPCG(rng.Uint64(), 0)), disk: storage.NewMemFS(), every: everyOperation(), acked: map[string]int64{}, full: map[string]bool{}}
	s.opts = storage.Options{SegmentBytes: int64(900 + rng.IntN(1500)), IndexIntervalBytes: 200}
	s.maxFile = int64(600 + rng.IntN(2500))
	for i := range sharers {
		s.logs = append(s.logs, &sharer{dir: fmt.Sprintf("data/offsets-%d", i), id: storage.JournalID{Topic: storage.TopicID{7}, Partition: int32(i)}})
	}
	return s
}

func (s *shared) fs() storage.FS {
	disk := s.disk
	return &storage.FaultFS{FS: disk, Before: func(op storage.Op, name string) error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.ops++; s.every > 0 && s.ops%s.every == 0 && disk == s.disk {
			acked := maps.Clone(s.acked) // before the clone: what is acknowledged later is not owed
			s.crashes = append(s.crashes, crash{disk.CrashClone(s.chance.Uint64()), acked, fmt.Sprintf("before %s %s", op, name)})
		}
		if op == storage.OpWrite || op == storage.OpCreate {
			for suffix := range s.full {
				if strings.HasSuffix(name, suffix) {
					if op == storage.OpCreate {
						return syscall.ENOSPC
					}
					return &storage.ShortWrite{Bytes: s.chance.IntN(100), Err: syscall.ENOSPC}
				}
			}
		}
		return nil
	}}
}

func (s *shared) setFull(suffix string, full bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if full {
		s.full[suffix] = true
	} else {
		delete(s.full, suffix)
	}
}

func (s *shared) open() error {
	var err error
	if s.journal, err = storage.OpenJournal(journalDir, storage.JournalOptions{FS: s.fs(), MaxBytes: s.maxFile, BufferAppends: s.buffer}); err != nil {
		return err
	}
	for _, l := range s.logs {
		if err := s.openLog(l); err != nil {
			return err
		}
	}
	return nil
}

func (s *shared) openLog(l *sharer) (err error) {
	opts := s.opts
	opts.FS, opts.Journal, opts.JournalID = s.fs(), s.journal, l.id
	l.log, _, err = storage.Open(l.dir, opts, 0)
	return err
}

// append is not acknowledged. No room is no error.
func (s *shared) append(l *sharer) error {
	n := 1 + s.rng.IntN(3)
	var b []byte
	for range n {
		b = append(b, plain(1+s.rng.IntN(2), s.rng.Int64N(1000), s.rng.IntN(120))...)
	}
	_, err := l.log.Append(b, 0, 0)
	if err == nil {
		l.sent = append(l.sent, b...)
	}
	return err
}

func (s *shared) await(l *sharer) error {
	end := l.log.End()
	if err := l.log.AwaitDurable(s.t.Context(), end); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.acked[l.dir] = end
	return nil
}

// renew drops a log and makes one anew for the same partition.
func (s *shared) renew(l *sharer) error {
	if err := l.log.Drop(); err != nil {
		return err
	}
	s.made++
	// Another log than the one that owes something; crashes so far are checked before.
	*l = sharer{dir: fmt.Sprintf("data/again-%d", s.made), id: l.id}
	return s.openLog(l)
}

func (s *shared) close() error {
	for _, l := range s.logs {
		if err := l.log.Close(); err != nil {
			return err
		}
	}
	return s.journal.Close()
}

// abandon ends a world whose machine has died.
func (s *shared) abandon() {
	s.mu.Lock()
	s.every = 0 // what it does now nobody will see
	s.mu.Unlock()
	for _, l := range s.logs {
		_ = l.log.Drop()
	}
	_ = s.journal.Close()
}

// after is the world that a crash leaves.
func (s *shared) after(c crash, rng *rand.Rand) *shared {
	after := &shared{t: s.t, rng: rng, chance: rand.New(rand.NewPCG(rng.Uint64(), 0)), disk: c.disk, opts: s.opts, maxFile: s.maxFile, buffer: s.buffer, acked: maps.Clone(c.acked), full: map[string]bool{}, made: s.made}
	after.opts.VerifyAll = true
	for _, l := range s.logs {
		after.logs = append(after.logs, &sharer{dir: l.dir, id: l.id, sent: bytes.Clone(l.sent)})
	}
	return after
}

// verify opens what a crash has left, and tells what is missing.
func (s *shared) verify(c crash) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("crash %s: %w", c.op, err)
		}
	}()
	if err := s.open(); err != nil {
		return err
	}
	for _, l := range s.logs {
		got, err := readAll(l.log, 0, 1000)
		if err != nil {
			return fmt.Errorf("%s: %w", l.dir, err)
		}
		if l.log.End() != l.log.Durable() || l.log.End() < c.acked[l.dir] {
			return fmt.Errorf("%s: %d acknowledged, after the crash it ends at %d, durable %d", l.dir, c.acked[l.dir], l.log.End(), l.log.Durable())
		}
		if !bytes.HasPrefix(l.sent, got) {
			return fmt.Errorf("%s holds other %d bytes than were sent", l.dir, len(got))
		}
		l.sent = got
	}
	return nil
}

// check verifies every crash so far. Some of those worlds go on for a while, and crash
// again, also in their recovery. It returns how many crashes were verified.
func (s *shared) check(depth int) (points int, err error) {
	s.mu.Lock()
	crashes := s.crashes
	s.crashes = nil
	s.mu.Unlock()
	checks := rand.New(rand.NewPCG(s.rng.Uint64(), 1)) // the number of crashes varies, and must not change the steps
	for _, c := range crashes {
		points++
		after := s.after(c, checks)
		if depth > 0 && after.rng.IntN(soak.Choose(256, 64)) == 0 {
			after.every = everyOperation()
		}
		if err := after.verify(c); err != nil {
			return points, err
		}
		if after.every == 0 {
			err = after.close()
		} else {
			err = after.live(1 + after.rng.IntN(3))
			if err == nil && after.rng.IntN(2) == 0 {
				err = after.close()
			} else {
				after.abandon()
			}
		}
		if err != nil {
			return points, fmt.Errorf("after a crash %s: %w", c.op, err)
		}
		n, err := after.check(depth - 1)
		points += n
		if err != nil {
			return points, fmt.Errorf("crash %s, and then: %w", c.op, err)
		}
	}
	return points, nil
}

// live appends to all logs and waits, so many times.
func (s *shared) live(rounds int) error {
	for range rounds {
		for _, l := range s.logs {
			if err := s.append(l); err != nil {
				return err
			}
		}
		for _, l := range s.logs {
			if err := s.await(l); err != nil {
				return err
			}
		}
	}
	return nil
}

// script is a life with everything that happens to a journal: shared frames, segments
// that roll, files that rotate, logs closed, dropped and opened again, no room, a close.
func (s *shared) script() (points int, err error) {
	steps := []func() error{
		s.open,
		func() error { return s.live(4) },
		func() error { return s.append(s.logs[0]) },
		func() error { return s.logs[0].log.Close() },
		func() error { return s.openLog(s.logs[0]) },
		func() error { return s.live(3) },
		func() error { n, err := s.check(1); points += n; return err },
		func() error { return s.renew(s.logs[1]) },
		func() error { return s.live(3) },
		func() error { s.setFull(".journal", true); return s.live(2) },
		func() error { s.setFull(".journal", false); return s.live(3) },
		func() error { return s.append(s.logs[2]) },
		s.close,
		s.open,
		func() error { return s.live(2) },
		func() error { n, err := s.check(1); points += n; return err },
	}
	for _, step := range steps {
		if err := step(); err != nil {
			s.abandon()
			return points, err
		}
	}
	s.abandon()
	return points, nil
}

func TestJournalCrashesAtEveryOperation(t *testing.T) {
	t.Parallel()
	total := 0
	for seed := range uint64(2) { // without and with a buffer
		s := newShared(t, rand.New(rand.NewPCG(seed, 3)))
		s.buffer = seed == 1
		points, err := s.script()
		if total += points; err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
	t.Logf("%d crash points", total)
}

func TestJournalRandomRunsCrashAtEveryOperation(t *testing.T) {
	t.Parallel()
	total := 0
	for seed := range soak.Choose[uint64](1, 2) {
		s := newShared(t, rand.New(rand.NewPCG(seed, 4)))
		s.buffer = seed == 0
		if err := s.open(); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		points, err := s.wander(60)
		if total += points; err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
	t.Logf("%d crash points", total)
}

// wander is a random life of what is open. Now and then it goes on in what a crash has left.
func (s *shared) wander(steps int) (points int, err error) {
	for range steps {
		l := s.logs[s.rng.IntN(len(s.logs))]
		switch n := s.rng.IntN(100); {
		case n < 50:
			err = s.append(l)
		case n < 70:
			err = s.await(l)
		case n < 78:
			if err = l.log.Close(); err == nil {
				err = s.openLog(l)
			}
		case n < 82:
			s.setFull(".journal", s.rng.IntN(3) == 0)
		case n < 86:
			var checked int
			checked, err = s.check(1)
			points += checked
			if err == nil {
				err = s.renew(l)
			}
		case n < 92:
			if err = s.close(); err == nil {
				err = s.open()
			}
		default:
			var checked int
			checked, err = s.check(1)
			points += checked
			if err == nil {
				s.mu.Lock()
				c := crash{s.disk.CrashClone(s.chance.Uint64()), maps.Clone(s.acked), "at random"}
				s.mu.Unlock()
				s.abandon()
				next := s.after(c, s.rng)
				next.every = everyOperation()
				if err = next.verify(c); err == nil {
					n, err := next.wander(steps / 2)
					return points + n, err
				}
			}
		}
		if err != nil {
			break
		}
	}
	s.abandon()
	if err == nil {
		var checked int
		checked, err = s.check(1)
		points += checked
	}
	return points, err
}
