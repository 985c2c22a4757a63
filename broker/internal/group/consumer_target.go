package group

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/assignor"
	"github.com/muster-io/muster/internal/grouprecord"
)

// bump notes an event that calls for a new target. id may be empty.
func (s *step) bump(cause Cause, id, event string) {
	s.noteChange(cause, id, event)
	s.raiseEpoch()
}

// noteChange adds an event to the reason for the next target.
func (s *step) noteChange(cause Cause, id, event string) {
	c := s.g.consumer
	if c.changes == nil {
		c.changes = &joinPhase{report: Rebalance{Group: s.g.name, Consumer: true, Cause: cause, Member: id, Started: s.time}}
	}
	if c.rebalance == nil {
		c.rebalance = new(c.changes.report)
	}
	c.changes.note(cause, id, event)
}

// raiseEpoch raises the group epoch, once for all that a request changes.
func (s *step) raiseEpoch() {
	if g := s.g; !s.bumped || g.generation == g.consumer.targetEpoch {
		g.generation++
		s.touch(grouprecord.TypeGroup, "")
	}
	s.bumped, s.g.consumer.progress = true, s.now
	s.refreshTopics()
}

// assignIfDue computes a new target if the group needs one. If it is too early for that, it
// returns when it will not be.
func (s *step) assignIfDue() instant {
	g, c := s.g, s.g.consumer
	if g.generation == c.targetEpoch && !c.unverified {
		return never
	}
	interval := s.settings().AssignmentInterval
	if c.problem != nil {
		interval = max(interval, retryDelay)
	}
	if next := c.assignedAt + instant(interval); c.assignedAt != never && s.now < next {
		return next
	}
	result := assignor.Assign(s.preferredAssignor(c), c.assignorMembers(), c.sortedTopics())
	if c.unverified = false; g.generation == c.targetEpoch {
		if len(result.Targets) == 0 {
			return never
		}
		s.bump(CauseCoordinator, "", "the stored target is out of date")
	}
	c.assignedAt = s.now
	if c.problem = s.checkTargets(result); c.problem != nil {
		s.out.Problem = c.problem
		return s.now + instant(max(interval, retryDelay))
	}
	s.setTarget(result)
	return never
}

func (c *consumerGroup) assignorMembers() []assignor.Member {
	list := make([]assignor.Member, len(c.members))
	for i, mb := range c.members {
		list[i] = assignor.Member{ID: mb.id, Instance: mb.instance, Topics: mb.sub.topics, Target: mb.target}
	}
	return list
}

func (c *consumerGroup) sortedTopics() []assignor.Topic {
	return slices.SortedFunc(maps.Values(c.topics), func(a, b assignor.Topic) int { return bytes.Compare(a.ID[:], b.ID[:]) })
}

func (s *step) setTarget(result assignor.Result) {
	c := s.g.consumer
	s.reportTarget(result.Moves)
	for i, target := range result.Targets {
		c.members[i].target = target
		s.touch(grouprecord.TypeMemberTarget, c.members[i].id)
	}
	c.targetEpoch, c.targetTime, c.behind, c.progress = s.g.generation, s.time.UnixMilli(), len(c.members), s.now
	s.touch(grouprecord.TypeTarget, "")
	clear(c.wanted)
	for _, mb := range c.members {
		c.wake(mb)
	}
}

// reportTarget reports the target of the current epoch, which differs from the last by moves.
func (s *step) reportTarget(moves []assignor.Move) {
	g, c := s.g, s.g.consumer
	if c.changes == nil {
		s.noteChange(CauseCoordinator, "", "the group had changed before this daemon loaded it")
	}
	r := c.changes.report
	r.Generation, r.Previous, r.Members, r.Reason, r.Ended = g.generation, c.targetEpoch, len(c.members), c.changes.reason(), s.time
	if len(c.members) > 0 {
		r.Protocol = s.preferredAssignor(c)
	}
	r.Moved, r.Moves = len(moves), c.nameMoves(moves[:min(len(moves), maxMoves)])
	s.out.Targets = append(s.out.Targets, r)
	c.changes, c.departed, c.reason = nil, nil, r.Reason
}

func (c *consumerGroup) nameMoves(moves []assignor.Move) []Move {
	id := func(i int32) string {
		if i == assignor.Nobody {
			return ""
		}
		return c.members[i].id
	}
	list := make([]Move, len(moves))
	for i, m := range moves {
		list[i] = Move{Topic: c.names[m.Topic], Partition: m.Number, From: id(m.From), To: id(m.To)}
	}
	for _, gone := range c.departed {
		for _, p := range gone.target {
			if i, found := slices.BinarySearchFunc(moves, p, func(m assignor.Move, p partition) int { return assignor.Compare(m.Partition, p) }); found {
				list[i].From = gone.id
			}
		}
	}
	slices.SortStableFunc(list, func(a, b Move) int { return cmp.Compare(a.Topic, b.Topic) })
	return list
}

// Revoking returns how many partitions the members of a consumer group have yet to give back,
// and when the first of them was asked to.
func (m *Machine) Revoking(name string) (partitions int, since time.Time) {
	g := m.groups[name]
	if g == nil || g.consumer == nil {
		return 0, since
	}
	for _, mb := range g.consumer.members {
		if partitions += len(mb.revoking); len(mb.revoking) > 0 && (since.IsZero() || m.timeOf(mb.asked).Before(since)) {
			since = m.timeOf(mb.asked)
		}
	}
	return partitions, since
}
