package lag

import (
	"maps"
	"time"

	"github.com/muster-io/muster/registry"
)

// A Judge follows the offsets of one group. Its zero value has seen no sample.
type Judge struct {
	observed, at time.Time // of the first and the latest sample
	lastCommit   time.Time

	partitions map[registry.Partition]*pace
	cadence    cadence
	streams    streams
	habit      habit
	sum        sum
	silence    Silence

	inflowsShifted time.Time
}

// Step takes in a poll's sample.
func (j *Judge) Step(now time.Time, s *Sample) {
	first := j.observed.IsZero()
	if first {
		j.observed, j.at = now, now
		j.partitions = map[registry.Partition]*pace{}
	}
	j.cadence.follow(now, s)
	j.streams.follow(now, s, j.partitions)
	mayCommitLastRecord := j.habit.step(s, j.partitions)

	var t tally
	for i := range s.Partitions {
		r := &s.Partitions[i]
		p, isNew := j.paceOf(r)
		if p == nil {
			continue
		}
		before, movedBefore := p.offset, p.movedAt
		p.mayCommitLastRecord = mayCommitLastRecord
		firstOffset := isNew && r.Offset != nil
		moved := p.step(now, j.at, r) || firstOffset
		if s.HasMembers || moved {
			p.unread = r.Unsubscribed
			p.dropped = false
		}
		if moved && r.Batches {
			j.cadence.lap(r.Member, movedBefore)
		}
		p.judgeStall(r, &j.cadence, j.streams[r.Stream])
		t.shift += p.countBacklog(now, r, moved)
		consumed := max(p.offset, r.GapEnd) - max(before, r.GapEnd)
		p.followLag(now, j.at, r, s.Share, consumed)
		if p.counts {
			t.addPartition(max(*p.lag(r), 0), p.backlog)
		}
		if moved && !p.unread {
			t.addCommit(max(consumed, 0))
			j.noteCommit(now, r, s.Share, first)
		}
	}

	j.at = now
	j.forgetMissing(s)
	j.shiftInflows()
	if t.committed && j.cadence.hasJob() {
		j.dropIdleTopics()
	}
	j.silence = j.findSilence(s)
	j.sum.step(now, t, j.cadence.hasJob())
}

// paceOf returns the pace of a partition, or nil for one that has nothing to judge.
func (j *Judge) paceOf(r *Partition) (_ *pace, isNew bool) {
	p := j.partitions[r.ID]
	offsetDeleted := p != nil && !p.uncommitted && r.Uncommitted
	switch {
	case p != nil && !offsetDeleted:
		return p, false
	case r.NoLog: // a checkpoint counts no records, and would distort the rate of the other partitions
		return nil, false
	case r.Offset != nil:
		p = &pace{offset: r.reached()}
	case r.awaitsFirstCommit():
		p = &pace{offset: *r.End, uncommitted: true}
	default:
		return nil, false
	}
	j.partitions[r.ID] = p
	return p, true
}

// noteCommit takes in a partition's new offset.
func (j *Judge) noteCommit(now time.Time, r *Partition, share, firstSample bool) {
	at := r.CommittedAt
	switch {
	case at.IsZero() && firstSample: // the offset may be of any age
		return
	case at.IsZero() && share: // a reset or a first fetch has moved it, and has finished no record
		return
	case at.IsZero(), at.After(now): // a time in the future would hide all later commits
		at = now
	}
	if at.After(j.lastCommit) {
		j.lastCommit = at
	}
	if !firstSample {
		j.cadence.commit(now, r.Member)
	}
}

// Interrupt keeps a time without samples from counting as a wait.
func (j *Judge) Interrupt() {
	if !j.sum.growth.lasting {
		j.sum.growth = growth{}
	}
	for _, p := range j.partitions {
		p.waiting = false
		p.arrivals.lose()
	}
}

// ForgetTopics drops what the Judge knows of deleted topics, whose names may return.
func (j *Judge) ForgetTopics(deleted map[string]bool) {
	known := len(j.partitions)
	maps.DeleteFunc(j.partitions, func(id registry.Partition, _ *pace) bool { return deleted[id.Topic] })
	if len(j.partitions) < known {
		j.sum.forgetPoints()
		j.sum.growth = growth{}
		j.silence = Silence{}
	}
}

// Verdict returns what the steps so far have shown. The sample may be newer than the last step's, as
// after a change of owners, and the Verdict omits what it contradicts.
func (j *Judge) Verdict(s *Sample) Verdict {
	v := Verdict{
		Observed:   j.observed,
		LastCommit: j.lastCommit,
		ByJob:      s.Empty && !s.Share && j.cadence.byJob(j.lastCommit),
		Stalls:     j.ownedStalls(s),
		Silence:    j.silence,
	}
	v.Silence.Stalls = stillBehind(j.silence.Stalls, s)
	v.Unread, v.Oldest = j.unreadRecords(s)
	v.Trend = j.trend(s, len(v.Stalls) > 0, v.ByJob)
	j.addFallingBehind(s, &v)
	if v.Trend == CatchingUp {
		v.CaughtUpAt = j.caughtUpAt()
	}
	return v
}

// ownedStalls returns the stalls that have an owner in s, with that owner.
func (j *Judge) ownedStalls(s *Sample) (stalls []Stall) {
	for i := range s.Partitions {
		r := &s.Partitions[i]
		p := j.partitions[r.ID]
		if p == nil || p.stall == nil || isGone(r.Lag) || p.hasMoved(r) {
			continue
		}
		if stall := p.stallOf(r); stall != nil {
			stalls = append(stalls, *stall)
		}
	}
	return stalls
}

// addFallingBehind adds the rules of growth and of troughs to a Verdict that has the trend of the sum. The first
// rule is faster for even traffic, but sees only the last seconds. The second sees each partition, over minutes.
func (j *Judge) addFallingBehind(s *Sample, v *Verdict) {
	if v.Trend == FallingBehind && j.sum.growth.lasting {
		v.FallingSince = j.sum.growth.since
	}
	rising := j.risingSince()
	v.TroughsRise = !rising.IsZero() && s.Lag != nil && !s.caughtUp()
	if v.TroughsRise {
		v.FallingSince = Earlier(v.FallingSince, rising)
		// The trend outlasts a rebalance, in which the whole group stands still.
		deserted := !s.HasMembers && v.Trend == StandingStill
		if len(v.Stalls) == 0 && !deserted {
			v.Trend = FallingBehind
		}
	}
	if v.TroughsRise || v.Trend == FallingBehind {
		v.Slowest = j.slowest(v.TroughsRise)
	}
}

// risingSince returns when the troughs of the first partition began to rise, or zero if none do.
func (j *Judge) risingSince() (since time.Time) {
	for _, p := range j.partitions {
		if p.isFallingBehind(j.at) {
			since = Earlier(since, p.troughs.since)
		}
	}
	return since
}

// Earlier returns the earlier of two times, of which the first may be zero.
func Earlier(a, b time.Time) time.Time {
	if a.IsZero() || b.Before(a) {
		return b
	}
	return a
}
