// Package retrylog has the rule for loops that try again.
//
// A loop keeps its last cause, and pauses between attempts. After [Limit] without a success, the
// cause is logged once, and the end of the failure is logged too. Meanwhile a daemon reports the
// failure as a problem. An answer that is empty below the end of a log counts as a failure.
//
// The package reads no clock and starts no goroutine, and it writes only to the caller's logger.
package retrylog

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Limit is how long work must have failed before the failure is reported.
	Limit = 30 * time.Second
	// Gap is the time without an attempt after which a failure is over. Most work is done for a
	// client, and a client that has left waits for nothing. A loop's pause and attempt must be shorter.
	Gap = 2 * time.Minute
	// RelayedGap replaces Gap for a request that only its sender repeats. Many senders never do.
	RelayedGap = 45 * time.Second
	// The pause after a failure doubles between these bounds.
	MinPause, MaxPause = 50 * time.Millisecond, time.Second
	// maxSubjects bounds the failures that one Tracker follows. Clients choose the names.
	maxSubjects = 10_000
)

// ErrEmpty is the cause for an answer that has neither a record nor an error, although the log goes on.
var ErrEmpty = errors.New("the broker answers without records, although the log goes on")

// A Subject is one kind of work on one partition, topic or group. The zero value of a field means
// that the work has no such object.
type Subject struct {
	work      string
	group     string
	topic     string
	partition int32 // one more than its number
	offset    int64 // one more than it
	relayed   bool
}

// Partition returns the subject for work on a partition. The work is a gerund, such as "reading".
func Partition(work, topic string, number int32) Subject {
	return Subject{work: work, topic: topic, partition: number + 1}
}

// At narrows a partition's subject to one offset, so that successes at other offsets do not hide a failure there.
func (s Subject) At(offset int64) Subject {
	s.offset = offset + 1
	return s
}

// Relayed marks a subject whose failure ends after RelayedGap.
func (s Subject) Relayed() Subject {
	s.relayed = true
	return s
}

func (s Subject) gap() time.Duration {
	if s.relayed {
		return RelayedGap
	}
	return Gap
}

// Topic returns the subject for work on a topic.
func Topic(work, topic string) Subject { return Subject{work: work, topic: topic} }

// Group returns the subject for work on a group.
func Group(work, group string) Subject { return Subject{work: work, group: group} }

// Work returns the subject for work that belongs to no single topic or group.
func Work(work string) Subject { return Subject{work: work} }

// String returns words such as "reading partition 3 of topic orders".
func (s Subject) String() string {
	switch {
	case s.offset > 0:
		return fmt.Sprintf("%s partition %d of topic %s at offset %d", s.work, s.partition-1, s.topic, s.offset-1)
	case s.partition > 0:
		return fmt.Sprintf("%s partition %d of topic %s", s.work, s.partition-1, s.topic)
	case s.topic != "":
		return s.work + " topic " + s.topic
	case s.group != "":
		return s.work + " group " + s.group
	}
	return s.work
}

func (s Subject) attrs() []any {
	attrs := []any{"work", s.work}
	if s.group != "" {
		attrs = append(attrs, "group", s.group)
	}
	if s.topic != "" {
		attrs = append(attrs, "topic", s.topic)
	}
	if s.partition > 0 {
		attrs = append(attrs, "partition", s.partition-1)
	}
	if s.offset > 0 {
		attrs = append(attrs, "offset", s.offset-1)
	}
	return attrs
}

// A Failure is a row of failed attempts.
type Failure struct {
	Subject Subject
	Since   time.Time // of the first attempt
	Cause   error     // of the last attempt
}

// String names the subject and the cause.
func (f Failure) String() string { return fmt.Sprintf("%s keeps failing: %v", f.Subject, f.Cause) }

type row struct {
	Failure
	last     time.Time // of the last attempt
	pause    time.Duration
	reported bool
}

// A Tracker follows the attempts of any number of subjects. It is safe for concurrent use.
type Tracker struct {
	log  *slog.Logger
	size atomic.Int64 // of rows, so that a success takes no lock while nothing fails

	mu    sync.Mutex
	rows  map[Subject]*row
	swept time.Time
}

// NewTracker returns a Tracker that knows of no failure.
func NewTracker(log *slog.Logger) *Tracker { return &Tracker{log: log, rows: map[Subject]*row{}} }

// Fail notes a failed attempt. It returns the pause before the next one, for a loop that has no
// pauses of its own.
func (t *Tracker) Fail(s Subject, cause error, now time.Time) (pause time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Sub(t.swept) >= time.Second {
		t.dropAbandoned(now)
	}
	r := t.rows[s]
	if r == nil {
		if len(t.rows) >= maxSubjects {
			return MaxPause
		}
		r = &row{Failure: Failure{Subject: s, Since: now}}
		t.rows[s] = r
		t.size.Add(1)
	}
	r.Cause = cause
	r.last = now
	r.pause = min(max(2*r.pause, MinPause), MaxPause)
	if !r.reported && now.Sub(r.Since) >= Limit {
		r.reported = true
		t.log.Warn("work keeps failing", append(s.attrs(), "for", now.Sub(r.Since).Round(time.Second), "error", cause)...)
	}
	return r.pause
}

// Succeed notes a successful attempt.
func (t *Tracker) Succeed(s Subject) { t.end(s, "work that kept failing succeeds again") }

// Forget notes that the work is no longer needed.
func (t *Tracker) Forget(s Subject) { t.end(s, abandoned) }

const abandoned = "work that kept failing is no longer tried"

// Note calls Fail, or Succeed if err is nil.
func (t *Tracker) Note(s Subject, err error, now time.Time) {
	if err != nil {
		t.Fail(s, err, now)
	} else {
		t.Succeed(s)
	}
}

func (t *Tracker) end(s Subject, message string) {
	if t.size.Load() == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.rows[s]; r != nil {
		t.drop(r, message)
	}
}

func (t *Tracker) drop(r *row, message string) {
	delete(t.rows, r.Subject)
	t.size.Add(-1)
	if r.reported {
		t.log.Info(message, append(r.Subject.attrs(), "last_error", r.Cause)...)
	}
}

func (t *Tracker) dropAbandoned(now time.Time) {
	t.swept = now
	for _, r := range t.rows {
		if now.Sub(r.last) >= r.Subject.gap() {
			t.drop(r, abandoned)
		}
	}
}

// Lasting returns the failures that have been logged and are not over, the oldest first.
func (t *Tracker) Lasting(now time.Time) (list []Failure) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.dropAbandoned(now)
	for _, r := range t.rows {
		if r.reported {
			list = append(list, r.Failure)
		}
	}
	slices.SortFunc(list, func(a, b Failure) int {
		x, y := a.Subject, b.Subject
		return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(x.work, y.work), cmp.Compare(x.group, y.group),
			cmp.Compare(x.topic, y.topic), cmp.Compare(x.partition, y.partition), cmp.Compare(x.offset, y.offset))
	})
	return list
}
