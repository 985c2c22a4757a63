package demo

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// report is a line from a member.
type report struct {
	Group, Member string
	Time          time.Time
	Event         event
	Partition     int32
	Offset        int64 // with eventHandled
	Generation    int32 // with eventBegan, of a Kafka client
}

type event string

const (
	eventBegan   event = "began"   // the member owns the partition
	eventStopped event = "stopped" // it no longer does
	eventHandled event = "handled" // it has finished the work on a record
)

// ledger sums up the reports by group. It keeps no reports, so it does not grow with time.
type ledger struct {
	mu     sync.Mutex
	groups map[string]outcome
}

// outcome is the state of a group's partitions, and what happened to them since the last mark.
type outcome []partition

type partition struct {
	owner      string
	latest     string    // the owner, or the last one if there is none
	generation int32     // in which the owner began
	first      int64     // the first offset that the owner has handled; -1 until then
	next       int64     // the offset after the highest handled one; 0 if there is none
	stopped    time.Time // when the last owner stopped

	before            string        // the owner at the mark
	moves             int           // how often it has gone to another member
	pause             time.Duration // spent without an owner
	flowing           bool          // the owner has handled a new record, so it repeats no more
	repeated, skipped []int64
}

// mark forgets what has happened to a group so far.
func (l *ledger) mark(group string, partitions int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.groups == nil {
		l.groups = map[string]outcome{}
	}
	marked := make(outcome, partitions)
	for i, p := range l.groups[group] {
		marked[i] = partition{owner: p.owner, latest: p.latest, before: p.owner, generation: p.generation, first: p.first, next: p.next, stopped: p.stopped}
	}
	l.groups[group] = marked
}

func (l *ledger) add(r report) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if int(r.Partition) >= len(l.groups[r.Group]) {
		return // the viewer has added partitions
	}
	p := &l.groups[r.Group][r.Partition]
	switch {
	case r.Event == eventBegan:
		if !p.stopped.IsZero() {
			p.pause += max(r.Time.Sub(p.stopped), time.Nanosecond) // even if the clock was set back
		}
		if p.latest != "" && p.latest != r.Member {
			p.moves++
		}
		p.latest = r.Member
		p.owner, p.generation, p.first, p.flowing, p.stopped = r.Member, r.Generation, -1, false, time.Time{}
	case r.Event == eventStopped && r.Member == p.owner:
		p.owner, p.stopped = "", r.Time
	case r.Event == eventHandled:
		if r.Offset < p.next {
			p.repeated = append(p.repeated, r.Offset)
		}
		for offset := p.next; offset > 0 && offset < r.Offset; offset++ {
			p.skipped = append(p.skipped, offset)
		}
		if p.first < 0 {
			p.first = r.Offset
		}
		p.next, p.flowing = max(p.next, r.Offset+1), r.Member == p.owner && r.Offset >= p.next
	}
}

func (l *ledger) outcome(group string) outcome {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.groups[group])
}

// tally counts partitions and records.
type tally struct{ moved, paused, repeated, skipped int }

func (o outcome) tally() (t tally) {
	for _, p := range o {
		if p.owner != p.before {
			t.moved++
		}
		if p.pause > 0 {
			t.paused++
		}
		t.repeated, t.skipped = t.repeated+len(p.repeated), t.skipped+len(p.skipped)
	}
	return t
}

// moves counts each change of an owner, even one that was undone later.
func (o outcome) moves() (n int) {
	for _, p := range o {
		n += p.moves
	}
	return n
}

func (o outcome) longestPause() (longest time.Duration) {
	for _, p := range o {
		longest = max(longest, p.pause)
	}
	return longest
}

// flowing returns the numbers of the partitions in which a new record has been handled since
// the mark, and those of the others.
func (o outcome) flowing() (read, waiting []int64) {
	for i, p := range o {
		if p.flowing {
			read = append(read, int64(i))
		} else {
			waiting = append(waiting, int64(i))
		}
	}
	return read, waiting
}

// ownedBy returns the numbers of a member's partitions.
func (o outcome) ownedBy(member string) (numbers []int64) {
	for i, p := range o {
		if p.owner == member {
			numbers = append(numbers, int64(i))
		}
	}
	return numbers
}

// table has a row for each partition.
func (o outcome) table() string {
	rows := []string{"partition  owner             paused"}
	for i, p := range o {
		owner, paused := p.owner, "no"
		if p.owner != p.before {
			owner = p.before + " -> " + p.owner
		}
		if p.pause > 0 {
			paused = brief(p.pause)
		}
		rows = append(rows, fmt.Sprintf("%-9d  %-16s  %s", i, owner, paused))
	}
	return strings.Join(rows, "\n")
}

// strip shows the records that the owner has handled, each offset in a column of its own.
func (p partition) strip() string {
	text := p.owner + " handled " + strings.Repeat("   ", int(p.first))
	for offset := p.first; offset < p.next; offset++ {
		text += fmt.Sprintf("%3d", offset)
	}
	return text
}

func brief(d time.Duration) string {
	if d >= time.Second {
		return fmt.Sprintf("%.1f s", d.Seconds())
	}
	return fmt.Sprintf("%d ms", (d + time.Millisecond - 1).Milliseconds())
}

// list prints numbers as "1, 2, 3", or "none".
func list(numbers []int64) string {
	if len(numbers) == 0 {
		return "none"
	}
	var texts []string
	for _, n := range numbers {
		texts = append(texts, strconv.FormatInt(n, 10))
	}
	return strings.Join(texts, ", ")
}
