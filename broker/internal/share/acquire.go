package share

import (
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Acquired is a range of records that a member has acquired, with their delivery count.
type Acquired = kmsg.ShareFetchResponseTopicPartitionAcquiredRecord

// Want is how many records a member asks for.
type Want struct {
	Records   int
	Exact     bool // Records is a limit, and is not rounded up to a whole batch
	BatchSize int  // a range ends with the batch that brings it to this size
}

// Next returns the first offset that a member could acquire, if the log has it.
func (w *Window) Next(s *Settings) (offset int64, ok bool) {
	f, ok := w.acquirable(w.start, s)
	return f.first, ok
}

// acquirable returns the first records from an offset on that a member could acquire.
func (w *Window) acquirable(from int64, s *Settings) (span[flight], bool) {
	limit := int64(MaxRecordLocks)
	if w.memory.tight() {
		limit = tightLocks
	}
	for f := range covering(w.flights, from, w.start+limit-1) {
		if f.v.is(available) && (f.v.deliveries > 0 || f.first < w.start+int64(s.MaxLocks)) {
			return f, w.paused.IsZero()
		}
	}
	return span[flight]{}, false
}

// minPatience is the shortest wait that Patience imposes.
const minPatience = 2 * time.Millisecond

// Patience shortens the wait of a fetch whose member holds records while the log reaches beyond the
// window. Clients that fetch ahead acknowledge only between two fetches, so the fetch could be waiting
// for room that only its own end can make. The wait grows with the age of the locks.
func (w *Window) Patience(h *Session, wait time.Duration, logEnd int64, s *Settings, now time.Time) time.Duration {
	if logEnd <= w.start+int64(s.MaxLocks) {
		return wait
	}
	for _, f := range w.flights {
		if f.v.holder == h {
			age := s.LockDuration - f.v.deadline.Sub(now) // negative if the setting was lowered since
			wait = min(wait, max(age.Abs(), minPatience))
		}
	}
	return wait
}

// An Acquisition gives a member records from the batches of the log. The caller offers the batches in
// order while More is true, and then calls Finish. It must not use the Window in between.
type Acquisition struct {
	w        *Window
	settings *Settings
	want     Want

	next    span[flight] // the next records to acquire, if more is true
	more    bool
	ranges  []Acquired
	skipped Change
}

// Acquire begins an Acquisition at the offset that Next has returned. Its first batch is the one with
// that offset, or the next one if compaction has removed it.
func (w *Window) Acquire(from int64, want Want, s *Settings) *Acquisition {
	a := &Acquisition{w: w, settings: s, want: want}
	a.seek(from)
	return a
}

func (a *Acquisition) seek(from int64) { a.next, a.more = a.w.acquirable(from, a.settings) }

// More reports whether another batch is wanted.
func (a *Acquisition) More() bool { return a.more && a.want.Records > 0 }

// Offer takes the batch from first to last, and reports whether the member needs it. A void batch has
// no records for the group.
func (a *Acquisition) Offer(first, last int64, void bool) (needed bool) {
	if void {
		first = last + 1
	}
	if a.next.first < first {
		a.w.skip(&a.skipped, a.next.first, first-1)
		a.seek(first)
	}
	for a.more && a.next.first <= last && (!a.want.Exact || a.want.Records > 0) {
		f := a.next
		f.last = min(f.last, last)
		if a.want.Exact {
			f.last = min(f.last, f.first+int64(a.want.Records)-1)
			if f.v.deliveries == 0 {
				f.last = min(f.last, a.w.start+int64(a.settings.MaxLocks)-1)
			}
		}
		if n, suspect := portion(f.v.deliveries, last-first+1, a.settings); suspect {
			a.more = false
			if len(a.ranges) > 0 {
				break
			}
			f.last = min(f.last, f.first+n-1)
		} else {
			a.seek(f.last + 1)
		}
		a.addRange(f)
		needed = true
	}
	return needed
}

// portion reports whether records have come back so often that one of them may be killing its
// members. They are then delivered by themselves, n at a time, so that its neighbours get through.
func portion(deliveries int16, batch int64, s *Settings) (n int64, suspect bool) {
	halvings := int(deliveries) - max(2, (s.DeliveryLimit+1)/2) + 1
	switch {
	case halvings <= 0:
		return 0, false
	case int(deliveries) >= s.DeliveryLimit-1:
		return 1, true
	}
	return max(1, batch>>halvings), true
}

func (a *Acquisition) addRange(f span[flight]) {
	a.want.Records -= int(f.len())
	count := min(f.v.deliveries, math.MaxInt16-1) + 1
	if n := len(a.ranges); n > 0 {
		r := &a.ranges[n-1]
		if r.LastOffset+1 == f.first && r.DeliveryCount == count && (a.want.Exact || f.first-r.FirstOffset < int64(a.want.BatchSize)) {
			r.LastOffset = f.last
			return
		}
	}
	a.ranges = append(a.ranges, Acquired{FirstOffset: f.first, LastOffset: f.last, DeliveryCount: count})
}

// Finish locks the records for a holder. The Change archives the offsets that have no record.
func (a *Acquisition) Finish(h *Session, now time.Time) ([]Acquired, *Change) {
	var locked []span[flight]
	for _, r := range a.ranges {
		f := flight{mark: mark{acquired, r.DeliveryCount}, holder: h, deadline: now.Add(a.settings.LockDuration)}
		locked = join(locked, span[flight]{r.FirstOffset, r.LastOffset, f})
		if r.LastOffset >= a.w.end() {
			a.w.moved = now
		}
	}
	a.w.set(locked)
	return a.ranges, a.w.begin(&a.skipped)
}
