package share

import (
	"errors"
	"math"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/kafka/grouprecord"
	"github.com/muster-io/muster/internal/kafka/private"
)

// Epochs fence the writes to a share-partition.
type Epochs struct {
	State  int32 // rises when the group's offsets are altered
	Leader int32 // of the partition's log; rises when that may have lost records
}

// Stored is the durable state of a share-partition. Copies share slices, which nobody changes.
type Stored struct {
	Epochs
	start     int64 // StartByPolicy until the first fetch
	marks     []span[mark]
	createdMs int64
	history   grouprecord.StateHistory
}

// Log is what the machines ask of a partition's log. No method waits for the disk.
type Log interface {
	Start() int64
	GapEnd() int64
	LeaderEpoch() int32
	EpochEnd(epoch int32) (known int32, end int64)
}

// under returns s as it holds in the current epoch of its log. A log that has lost records uses
// their offsets again, and the new records must not inherit the states of the old.
func (s Stored) under(log Log) Stored {
	if s.Leader == log.LeaderEpoch() {
		return s
	}
	_, end := log.EpochEnd(s.Leader)
	end = max(end, log.Start()) // a log that does not know the epoch is another log
	s.Leader, s.start = log.LeaderEpoch(), min(s.start, end)
	s.marks = slices.Collect(within(s.marks, s.start, end-1))
	s.history.DeadLetters = slices.DeleteFunc(slices.Clone(s.history.DeadLetters), func(d private.DeadLetter) bool { return d.Offset >= end })
	return s
}

// with returns s after a change.
func (s Stored) with(c *Change, now time.Time) Stored {
	var marks []span[mark]
	for _, to := range c.targets {
		marks = join(marks, span[mark]{to.first, to.last, to.v.mark})
		if to.v.finished() {
			s.history.FinishedMs = now.UnixMilli()
		}
	}
	s.start, s.marks = advance(s.start, overlay(s.marks, marks, s.start))
	s.history.Redelivered += c.redelivered
	s.history.GivenUp += c.Rejected + c.Exhausted
	s.history.DeadLetters = addLetters(s.history.DeadLetters, c.letters)
	return s
}

func lastOf[T any](list []T, n int) []T { return list[max(0, len(list)-n):] }

// addLetters returns the latest dead letters of two lists, and changes neither.
func addLetters(old, more []private.DeadLetter) []private.DeadLetter {
	if len(more) == 0 {
		return old
	}
	more = lastOf(more, private.MaxDeadLetters)
	return slices.Concat(lastOf(old, private.MaxDeadLetters-len(more)), more)
}

// finishedIn counts the finished offsets between two offsets, both included.
func (s Stored) finishedIn(first, last int64) (n int64) {
	for m := range within(s.marks, first, last) {
		if m.v.finished() {
			n += m.len()
		}
	}
	return n
}

// Summary describes s for a log that members can read up to end.
func (s Stored) Summary(log Log, end int64, deadLetters int) Summary {
	s = s.under(log)
	p := private.SharePartition{Start: s.start, LogStart: log.Start(), End: end, Finished: s.finishedIn(0, maxOffset), Lag: -1,
		FinishedMs: s.history.FinishedMs, Redelivered: s.history.Redelivered, GivenUp: s.history.GivenUp,
		DeadLetters: lastOf(s.history.DeadLetters, deadLetters)}
	if from := max(s.start, p.LogStart, log.GapEnd()); s.start >= 0 {
		p.Lag = max(0, end-from-s.finishedIn(from, end-1))
	}
	for m := range within(s.marks, p.LogStart, maxOffset) {
		noteUnfinished(&p, m.first, flight{mark: m.v})
	}
	return Summary{StateEpoch: s.State, LeaderEpoch: s.Leader, SharePartition: p}
}

// CopiesDue reports whether records wait for the dead-letter topic.
func (s Stored) CopiesDue() bool {
	return slices.ContainsFunc(s.marks, func(m span[mark]) bool { return m.v.state == archiving })
}

func (s Stored) size() int {
	n := markBytes * cap(s.marks)
	for _, d := range s.history.DeadLetters {
		n += letterBytes + len(d.Member)
	}
	return n
}

// value returns the snapshot of s, with the given marks.
func (s Stored) value(marks []span[mark], now time.Time) *grouprecord.ShareState {
	v := &grouprecord.ShareState{StateEpoch: s.State, LeaderEpoch: s.Leader, Start: s.start, CreatedMs: s.createdMs, WrittenMs: now.UnixMilli(),
		Finished: int32(min(s.finishedIn(0, maxOffset), math.MaxInt32)), History: s.history}
	for _, m := range marks {
		v.Batches = append(v.Batches, grouprecord.StateBatch{First: m.first, Last: m.last, State: int8(m.v.state), Deliveries: m.v.deliveries})
	}
	return v
}

var errImpossible = errors.New("the state of a share-partition has impossible offsets or states")

// storedOf is the inverse of Stored.value.
func storedOf(v *grouprecord.ShareState) (Stored, error) {
	s := Stored{Epochs: Epochs{v.StateEpoch, v.LeaderEpoch}, start: v.Start, createdMs: v.CreatedMs, history: v.History,
		marks: make([]span[mark], 0, len(v.Batches))}
	if v.Start < StartByPolicy || v.Start > maxOffset {
		return s, errImpossible
	}
	next := v.Start
	for _, b := range v.Batches {
		m := mark{state(b.State), b.Deliveries}
		if next < 0 || b.First < next || b.Last < b.First || b.Last > maxOffset || m.state < available || m.state > archived || m.state == acquired || m.deliveries < 0 {
			return s, errImpossible
		}
		s.marks, next = append(s.marks, span[mark]{b.First, b.Last, m}), b.Last+1
	}
	return s, nil
}
