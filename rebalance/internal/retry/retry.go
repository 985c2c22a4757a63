// Package retry has the rules for work on a partition that fails and starts again under the same
// ownership: how long it pauses, and when it counts as failing.
package retry

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// The delay before the next attempt doubles between these bounds. It returns to the minimum after
// an attempt has run for MaxDelay.
const (
	MinDelay = time.Second
	MaxDelay = 30 * time.Second
)

// Work keeps failing after FailingAfter failures in a row. An attempt that lasts for SoundRun ends
// the row.
const (
	FailingAfter = 3
	SoundRun     = 5 * time.Minute
)

// A Streak follows the attempts under one ownership. It reads no clock. Its zero value has seen none.
type Streak struct {
	delay    time.Duration // the last one
	failures int           // in a row
	failure  string        // how the latest of them ended
	ran      time.Duration // how long that attempt had run
}

// Count notes that an attempt has ended by itself after it ran for that long. An empty failure is
// a success.
func (s *Streak) Count(ran time.Duration, failure string) {
	if failure == "" || ran >= SoundRun {
		s.failures = 0
	}
	if failure != "" {
		s.failures++
		s.failure, s.ran = failure, ran
	}
}

// NextDelay returns the delay after an attempt that ran for that long.
func (s *Streak) NextDelay(ran time.Duration) time.Duration {
	if ran >= MaxDelay {
		s.delay = 0
	}
	s.delay = pause.Backoff{Min: MinDelay, Max: MaxDelay}.After(s.delay)
	return s.delay
}

// Failure returns the latest failure if the work keeps failing, and otherwise "".
func (s *Streak) Failure() string {
	if s.failures < FailingAfter {
		return ""
	}
	return s.failure
}

// Recovery returns how long an attempt must run until the work no longer counts as failing. That is
// much longer than the attempt before it.
func (s *Streak) Recovery() time.Duration { return max(MaxDelay, 2*s.ran) }

// describe returns the text of an error for Streak.Count. It is never empty.
func describe(err error) string {
	if text := err.Error(); text != "" {
		return text
	}
	return fmt.Sprintf("an error of type %T", err)
}

// A Board lists the partitions of a member whose work keeps failing. The work writes to it, and
// the membership reports it to the daemons. It is safe for concurrent use.
type Board struct {
	mu      sync.Mutex
	failing map[registry.Partition]string
	hangs   map[registry.Partition]string // calls that have not ended, and block other work
	changed chan struct{}
}

// NewBoard returns a Board without partitions.
func NewBoard() *Board {
	return &Board{failing: map[registry.Partition]string{}, changed: make(chan struct{}, 1)}
}

// Set stores the latest failure of a partition. An empty failure removes the partition, which the
// work must also do when the ownership ends.
func (b *Board) Set(p registry.Partition, failure string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.failing[p] == failure {
		return
	}
	b.failing[p] = failure
	if failure == "" {
		delete(b.failing, p)
	}
	pause.Signal(b.changed)
}

// Attempt calls work for a partition, counts its result in s, and keeps the partition's entry
// current. Work that has kept failing is taken off the Board once it has run for s.Recovery.
func (b *Board) Attempt(p registry.Partition, s *Streak, work func() error) error {
	began, cleared := time.Now(), make(chan struct{})
	recovery := time.AfterFunc(s.Recovery(), func() {
		defer close(cleared)
		b.Set(p, "")
	})
	err := work()
	if !recovery.Stop() {
		<-cleared // or the timer could remove the entry that follows
	}
	failure := ""
	if err != nil {
		failure = describe(err)
	}
	s.Count(time.Since(began), failure)
	b.Set(p, s.Failure())
	return err
}

// Replace makes failing the whole list. The Board keeps the map, which must not be nil.
func (b *Board) Replace(failing map[registry.Partition]string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !maps.Equal(b.failing, failing) {
		b.failing = failing
		pause.Signal(b.changed)
	}
}

// ReplaceHangs makes hangs the whole list of calls that hang. The Board keeps the map.
func (b *Board) ReplaceHangs(hangs map[registry.Partition]string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !maps.Equal(b.hangs, hangs) {
		b.hangs = hangs
		pause.Signal(b.changed)
	}
}

// partitions lists the hangs first, because they stop other partitions too; mu must be held.
func (b *Board) partitions() []registry.Partition {
	failed := slices.SortedFunc(maps.Keys(b.failing), registry.ComparePartitions)
	failed = slices.DeleteFunc(failed, func(p registry.Partition) bool { return b.hangs[p] != "" })
	return append(slices.SortedFunc(maps.Keys(b.hangs), registry.ComparePartitions), failed...)
}

// Len returns the number of partitions.
func (b *Board) Len() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.partitions())
}

// Changed returns a channel that has a token after each change. Only the membership receives from it.
func (b *Board) Changed() <-chan struct{} { return b.changed }

// These limits keep the record small.
const (
	maxNamesText   = 16 << 10 // over 1,000 names like "shards/123"
	maxFailureText = 256
)

// Record returns the value of the member's registry.FailingRecord, or "" if it needs none.
func (b *Board) Record() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	all := b.partitions()
	if len(all) == 0 {
		return ""
	}
	failure := cmp.Or(b.hangs[all[0]], b.failing[all[0]])
	rec := registry.FailingRecord{Version: 1, Failure: safetext.Abridge(failure, maxFailureText)}
	size := 0
	for _, p := range all {
		name := fmt.Sprint(p.Topic, "/", p.Number)
		size += len(name) + len(`"",`)
		if size > maxNamesText {
			break
		}
		rec.Partitions = append(rec.Partitions, name)
	}
	rec.More = len(all) - len(rec.Partitions)
	value, _ := registry.Encode(rec) // it has only text and numbers
	return string(value)
}
