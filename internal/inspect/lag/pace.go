package lag

import (
	"cmp"
	"slices"
	"time"
)

const (
	// StallAfter is how long an owned partition must at least wait for a commit to count as stalled.
	StallAfter = 30 * time.Second
	// UsualOf is how many waits make the usual one, which is their median.
	UsualOf = 5
)

// A pace is what the Judge remembers of one partition.
type pace struct {
	offset              int64 // see Partition.reached
	uncommitted         bool  // offset is where the log ended when the partition was first owned
	vacated             bool  // it is uncommitted, and all members have left since
	mayCommitLastRecord bool  // see habit
	unread              bool  // the last members did not subscribe to it, and nobody has committed since
	dropped             bool  // it is unread because a job commits only other topics
	paused              bool  // a pause is ordered, and it has lag
	expired             bool  // it has lag, and its log has no records left
	counts              bool  // it has a part in the trend
	waiting             bool  // it was owned and behind at the latest step
	failing             bool  // see Partition.Failing
	seenAt, movedAt     time.Time

	// backlog is its lag right after its last commit. Members commit at different times, so the
	// group's lag after one commit says little.
	backlog   int64
	backlogAt time.Time

	member    string
	stated    time.Duration // how long that member's next commit may take by its own word; 0 if it has given none
	batchWait time.Duration // that comes before that time, and before each other limit

	since     time.Time       // when it began to wait, after the last commit
	waited    time.Duration   // for how long it has waited in all, so that a crash loop counts too
	overtaken int             // how many commits its stream has made since it began to wait
	waits     []time.Duration // before each of the last commits
	stall     *Stall          // as it was last seen; it outlasts its owner
	idleSince time.Time       // when it last ceased to wait, or was taken after it was vacated

	arrivals    arrivals
	troughs     *troughs // nil without lag
	end         int64    // of its log, when that was last known
	earlierEnds [2]int64 // see shiftInflows
}

// lag returns the records that the owner has yet to commit, or nil if that is unknown.
func (p *pace) lag(r *Partition) *int64 {
	switch {
	case r.Expired: // some clients skip deleted records without a commit
		return new(int64)
	case r.Withheld:
		return new(int64)
	case p.uncommitted && r.awaitsFirstCommit():
		return new(r.recordsEnd() - max(p.offset, r.GapEnd))
	case p.mayCommitLastRecord && r.Owned && r.Lag != nil && *r.Lag == 1:
		return new(int64)
	}
	return r.Lag
}

// hasMoved reports whether r shows a commit since the last step.
func (p *pace) hasMoved(r *Partition) bool {
	if r.Offset == nil {
		return false
	}
	return p.uncommitted || r.reached() != p.offset
}

// step takes in the partition's offset and owner, and counts the time for which it has waited since the
// previous sample. It reports whether the offset has moved.
func (p *pace) step(now, previous time.Time, r *Partition) (moved bool) {
	moved = p.hasMoved(r)
	if p.vacated && r.Uncommitted { // the new owner may have started at the end
		p.offset = *r.End
		p.vacated = false
		p.idleSince = now
	}
	p.seenAt = now
	p.expired = r.Expired && r.recordsEnd() > max(p.offset, r.GapEnd)
	p.paused = r.PauseOrdered && r.hasLag()
	p.failing = r.Failing
	p.member = r.Member
	p.stated = statedPatience(r)
	p.batchWait = r.BatchWait

	lag := p.lag(r)
	waiting := r.Owned && isPositive(lag) && !r.Transaction
	waitedThroughout := waiting || moved
	if p.waiting && waitedThroughout {
		p.waited += now.Sub(previous)
	}
	if moved {
		p.noteCommit(now, r)
	}
	p.setWaiting(now, waiting)

	// Without an offset, each new owner begins without lag, and that must not hide a crash loop.
	mayCrashAgain := p.uncommitted && p.waitedLately(now)
	caughtUp := isGone(lag) && !mayCrashAgain
	if moved || caughtUp || r.Paused { // a pause is the cure of a stall, but a restart is none
		p.since = time.Time{}
		p.waited = 0
		p.overtaken = 0
		p.stall = nil
	}
	if waiting && p.since.IsZero() {
		p.since = now
	}
	return moved
}

func (p *pace) noteCommit(now time.Time, r *Partition) {
	p.waits = append(p.waits[max(len(p.waits)-UsualOf+1, 0):], p.waited)
	p.offset = r.reached()
	p.movedAt = now
	p.uncommitted = false
	p.vacated = false
}

func (p *pace) setWaiting(now time.Time, waiting bool) {
	if p.waiting && !waiting {
		p.idleSince = now
	}
	p.waiting = waiting
}

// usual returns how long the partition usually waits for a commit. Time without lag does not
// count, or a quiet topic would hide a stall.
func (p *pace) usual() time.Duration {
	if len(p.waits) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(p.waits))[(len(p.waits)-1)/2]
}

// judgeStall begins or renews the partition's stall, after its step.
func (p *pace) judgeStall(r *Partition, c *cadence, s *stream) {
	if !p.waiting {
		return
	}
	if s != nil {
		p.overtaken += s.commits
	}
	waitedTooLong := p.waited >= p.batchWait+StallAfter && p.waited >= p.patience(c)
	begins := waitedTooLong && !p.awaitsTurn(r, c) && !p.awaitsStream(r, c, s)
	if begins || p.stall != nil {
		p.stall = p.stallOf(r)
	}
}

// stallOf describes the partition as a Stall, or returns nil unless it is owned and behind, and a
// commit would show.
func (p *pace) stallOf(r *Partition) *Stall {
	lag := p.lag(r)
	if !r.Owned || r.Misdirected || !isPositive(lag) {
		return nil
	}
	return &Stall{
		Topic:          r.ID.Topic,
		Partition:      r.ID.Number,
		Offset:         *cmp.Or(r.Offset, &p.offset),
		Lag:            *lag,
		Member:         r.Member,
		Since:          p.since,
		NeverCommitted: p.uncommitted,
	}
}

// overdue reports whether the partition has had lag for so long that no commit is to be expected.
func (p *pace) overdue(now time.Time) bool {
	waited := now.Sub(p.backlogAt)
	return p.counts && waited > p.batchWait+LongestPatience && waited > 2*p.usual()
}

// countBacklog updates the partition's backlog. It returns by how much earlier sums must change to stay
// comparable, if the partition has begun or ceased to count.
func (p *pace) countBacklog(now time.Time, r *Partition, moved bool) (shift int64) {
	counted := p.counts
	p.counts = r.Lag != nil && !p.unread && !r.Paused && !r.Reserved
	if !p.counts {
		shift = -p.backlog
		p.backlog = 0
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

// followLag passes a sample on to the arrivals and the troughs, after a step in which the partition has
// consumed so many records.
func (p *pace) followLag(now, previous time.Time, r *Partition, share bool, consumed int64) {
	if r.Lag == nil || r.End == nil {
		p.arrivals.lose()
		return
	}
	if p.end == 0 && !p.arrivals.watched {
		p.earlierEnds = [2]int64{*r.End, *r.End}
	}
	p.end = *r.End
	oldest := *r.End - *r.Lag
	if share && r.Offset != nil && r.hasLag() { // its lag omits the finished records after the oldest
		oldest = *r.Offset
	}
	hadNoLag := p.arrivals.watched && p.arrivals.sightings == nil
	p.arrivals.step(now, oldest, *r.End)

	// A reserved place keeps its troughs, or each deploy would end the alarm.
	lag := *p.lag(r)
	switch {
	case lag <= 0, consumed < 0, p.unread, r.PauseOrdered:
		p.troughs = nil
		return
	case p.troughs == nil && !hadNoLag:
		p.troughs = newTroughs(now, lag)
		return
	case p.troughs == nil:
		p.troughs = newTroughs(previous, 0)
	}
	if consumed > 0 {
		since, _ := p.arrivals.oldest()
		p.troughs.commit(commitSeen{at: now, lag: lag, consumed: consumed, age: now.Sub(since), blur: now.Sub(previous)})
	}
}

// isFallingBehind reports whether the partition's troughs rise. One that nobody commits any more has another problem.
func (p *pace) isFallingBehind(now time.Time) bool {
	return p.troughs.rising() && p.stall == nil && !p.overdue(now)
}

// delay returns how long the oldest record had waited at the last commit. Between two commits, it grows for every partition.
func (p *pace) delay() time.Duration {
	if p.troughs == nil {
		return 0
	}
	return p.troughs.age
}
