package groups

import (
	"cmp"
	"slices"
	"time"

	"github.com/muster-io/muster/registry"
)

// pace is the progress of one partition.
type pace struct {
	offset          int64
	uncommitted     bool // offset is where the log ended when the partition was first owned
	unread          bool // the last members did not subscribe to it, and nobody has committed since
	dropped         bool // it is unread because a job commits only other topics
	paused          bool // it is paused, and has lag
	expired         bool // it has lag, and its log has no records left
	vacated         bool // it is uncommitted, and all members have left since
	trailing        bool // its offset may be that of the last record read, and not of the next
	seenAt, movedAt time.Time
	counts          bool // its lag is known, and it is read
	// backlog is its lag right after its last commit. Members commit at different times, so the
	// group's lag after one commit says little.
	backlog   int64
	backlogAt time.Time

	member   string
	interval time.Duration // that the member has stated, if any
	lock     time.Duration // of a share group's records
	waiting  bool          // it was owned and behind at the latest step
	since    time.Time     // when it first was, after the last commit
	waited   time.Duration // for how long it has been in all, so that a crash loop counts too
	waits    []time.Duration

	stall     *Stall    // as it was last seen; it outlasts its owner
	idleSince time.Time // when it last ceased to wait, or was taken after it was vacated

	arrivals    arrivals
	troughs     *troughs // nil without lag
	end         int64    // of its log, when that was last known
	earlierEnds [2]int64 // see shiftInflows
}

// habit tells whether a group's clients commit the offset of the last record that they have read, as
// Spark's receiver and old clients of Ruby, C# and Rust do. Their lag is never below 1. Other clients
// that hang on a log's last record look the same only if none of their partitions has been seen without
// lag, and only until another record arrives.
type habit struct {
	sawEnd   bool // an owned partition has had no lag
	oneShort int  // the commits that have left a lag of 1, since the last that has left none
}

// step reports whether the group may have such clients. It precedes the steps of the partitions.
func (h *habit) step(f *Facts, partitions map[registry.Partition]*pace) bool {
	for i := range f.Description.Partitions {
		r := &f.Description.Partitions[i]
		if r.Owner == nil || r.Offset == nil || r.Lag == nil {
			continue
		}
		p := partitions[r.partition()]
		moved := p != nil && (p.uncommitted || p.offset != r.reached())
		h.sawEnd = h.sawEnd || *r.Lag <= 0 && *r.Offset > 0
		if moved && *r.Lag <= 0 {
			h.oneShort = 0
		} else if moved && *r.Lag == 1 {
			h.oneShort++
		}
	}
	// An offset at the end may be from a reset, or from other clients.
	return f.Kind != KindShare && (!h.sawEnd || h.oneShort >= 3)
}

// newPace returns nil for a partition that has no offset and needs none.
func newPace(r *Row) *pace {
	switch {
	case r.NoLog: // a checkpoint counts no records, and would distort the rate of the other partitions
	case r.Offset != nil:
		return &pace{offset: r.reached()}
	case r.lacksOffset() && !r.commitless:
		return &pace{offset: *r.LogEnd, uncommitted: true}
	}
	return nil
}

// usual is how long the partition usually waits for a commit. Time without lag does not
// count, or a quiet topic would hide a stall.
func (p *pace) usual() time.Duration {
	if len(p.waits) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(p.waits))[(len(p.waits)-1)/2]
}

// lag is the row's, or for a partition without an offset how much its log has grown. Deleted
// records are no lag, because some clients skip them without a commit. Nor are those that
// an open transaction keeps from the owner.
func (p *pace) lag(r *Row) *int64 {
	if r.expired || r.drained || r.Owner != nil && r.Transaction.Overdue() {
		return new(int64)
	}
	if p.uncommitted && r.lacksOffset() && !r.commitless {
		return new(r.recordsEnd() - p.offset)
	}
	if p.trailing && r.Owner != nil && r.Lag != nil && *r.Lag == 1 {
		return new(int64)
	}
	return r.Lag
}

func (p *pace) step(now time.Time, elapsed time.Duration, r *Row) (moved bool) {
	moved = r.Offset != nil && (r.reached() != p.offset || p.uncommitted)
	if p.vacated && r.lacksOffset() { // the new owner may have started at the end
		p.offset, p.vacated, p.idleSince = *r.LogEnd, false, now
	}
	p.seenAt, p.expired = now, r.expired && r.recordsEnd() > p.offset
	p.paused = r.Paused && r.Lag != nil && *r.Lag > 0
	lag := p.lag(r)
	waiting := r.Owner != nil && lag != nil && *lag > 0 && r.Transaction == nil
	if p.waiting && (waiting || moved) {
		p.waited += elapsed
	}
	if moved {
		p.waits = append(p.waits[max(len(p.waits)-usualOf+1, 0):], p.waited)
		p.offset, p.uncommitted, p.vacated, p.movedAt = r.reached(), false, false, now
	}
	p.setWaiting(now, waiting)
	caughtUp := lag != nil && *lag <= 0 && !(p.uncommitted && p.waitedLately(now))
	if moved || caughtUp || r.Standing == StandingPaused { // a pause is the cure of a stall, but a restart is none
		p.since, p.waited, p.stall = time.Time{}, 0, nil
	}
	p.member, p.interval = r.holder(), r.interval
	p.lock = 0
	if r.Share != nil {
		p.lock = r.Share.LockDuration
	}
	if waiting && p.since.IsZero() {
		p.since = now
	}
	return moved
}

func (p *pace) setWaiting(now time.Time, waiting bool) {
	if p.waiting && !waiting {
		p.idleSince = now
	}
	p.waiting = waiting
}

// waitedLately spans the time between two owners, until the group is reported for having none.
func (p *pace) waitedLately(now time.Time) bool {
	return p.waiting || now.Sub(p.idleSince) < noMembersAfter
}

// overdue reports whether the partition has had lag for so long that no commit is to be expected.
func (p *pace) overdue(now time.Time) bool {
	waited := now.Sub(p.backlogAt)
	return p.counts && waited > longestPatience && waited > 2*p.usual()
}

// stallOf describes the partition as a Stall, or returns nil unless it is owned and behind, and a
// commit would show.
func (p *pace) stallOf(r *Row) *Stall {
	lag := p.lag(r)
	if r.Owner == nil || r.unheard || lag == nil || *lag <= 0 {
		return nil
	}
	return &Stall{r.Topic, r.Partition, *cmp.Or(r.Offset, &p.offset), *lag, r.holder(), p.since, p.uncommitted}
}

// holder returns the member that owns the partition, or its owner key if that names none. In a share
// group it prefers the holder of the oldest record.
func (r *Row) holder() string {
	if s := r.Share; s != nil && s.Oldest != nil && s.Oldest.Member != "" {
		return s.Oldest.Member
	}
	if id := cmp.Or(r.Member, r.Owner); id != nil {
		return *id
	}
	return ""
}

// count updates the partition's backlog. It returns by how much earlier sums must change to stay
// comparable, if the partition has begun or ceased to count.
func (p *pace) count(now time.Time, r *Row, moved bool) (shift int64) {
	counted := p.counts
	p.counts = r.Lag != nil && !p.unread && !r.isSetAside()
	if !p.counts {
		shift, p.backlog = -p.backlog, 0
		return shift
	}
	lag := max(*p.lag(r), 0)
	if !counted {
		shift = lag
	}
	if moved || !counted || lag == 0 {
		p.backlog, p.backlogAt = lag, now
	} else if p.overdue(now) {
		p.backlog = lag
	}
	return shift
}
