package group

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// bump notes an event that calls for a new target. id may be empty.
func (s *step) bump(cause Cause, id, event string) {
	s.noteChange(cause, id, event)
	s.raiseEpoch()
}

// noteChange adds an event to the reason for the next target.
func (s *step) noteChange(cause Cause, id, event string) {
	c := s.g.targeted()
	if c.changes == nil {
		c.changes = &joinPhase{report: Rebalance{Group: s.g.name, Kind: s.g.kind(), Cause: cause, Member: id, Started: s.time}}
	}
	if c.rebalance == nil {
		c.rebalance = new(c.changes.report)
	}
	c.changes.note(cause, id, event)
}

// raiseEpoch raises the group epoch, once for all that a request changes.
func (s *step) raiseEpoch() {
	if !s.bumped {
		s.g.generation++
		s.bumped, s.g.targeted().progress = true, s.now
		if s.g.share != nil {
			s.touch(grouprecord.TypeShareGroup, "")
		} else {
			s.touch(grouprecord.TypeGroup, "")
		}
	}
}

// Assignment is a run of the assignor on a copy of a group.
type Assignment struct {
	epoch    int32
	assignor string
	members  []assignor.Member
	topics   []assignor.Topic
	result   assignor.Result
}

// Run does the work. It may run on any goroutine.
func (a *Assignment) Run() { a.result = assignor.Assign(a.assignor, a.members, a.topics) }

// assignIfDue runs the assignor if the group needs a new target. If it is too early for that, it
// returns when it will not be.
func (s *step) assignIfDue() instant {
	g, c := s.g, s.g.consumer
	if g.generation == c.targetEpoch && !c.unverified || c.assigning != nil || g.mixed != nil {
		return never
	}
	interval := s.settings().AssignmentInterval
	if c.problem != nil {
		interval = max(interval, retryDelay)
	}
	if next := c.assignedAt + instant(interval); c.assignedAt != never && s.now < next {
		return next
	}
	a := &Assignment{epoch: g.generation, assignor: s.preferredAssignor(c), members: c.assignorMembers(), topics: c.sortedTopics()}
	// Balancing thousands of different subscriptions takes seconds, for which the other groups
	// of the partition must not wait.
	if len(c.subscriptions) > 1 && len(c.members) >= s.env.BackgroundFrom {
		c.assigning, s.out.Assign = a, a
		return never
	}
	a.Run()
	s.takeResult(a)
	if c.problem != nil {
		return s.now + instant(max(interval, retryDelay))
	}
	return never
}

// Assigned takes an Output.Assign that has run.
func (m *Machine) Assigned(name string, a *Assignment, now time.Time) Output {
	s := m.begin(name, now)
	if s.g != nil && s.g.consumer != nil && s.g.consumer.assigning == a {
		s.g.consumer.assigning = nil
		s.takeResult(a)
	}
	return s.finish()
}

func (s *step) takeResult(a *Assignment) {
	g, c := s.g, s.g.consumer
	c.unverified = false
	if a.epoch == c.targetEpoch { // the run was only to verify the target
		switch {
		case g.generation > a.epoch:
			return
		case len(a.result.Targets) == 0:
			if c.changes != nil { // a conversion that moves nothing
				c.reason, c.changes = c.changes.reason(), nil
			}
			return
		}
		s.bump(CauseCoordinator, "", "the stored target is out of date")
		a.epoch = g.generation
	}
	c.assignedAt = s.now
	c.problem = s.checkTargets(a)
	if c.problem != nil {
		s.out.Problem = c.problem
		return
	}
	s.reportTarget(a)
	for i, target := range a.result.Targets {
		mb := c.member(a.members[i].ID)
		if instance := a.members[i].Instance; instance != nil {
			mb = c.static[*instance] // it may have restarted meanwhile
		}
		if mb == nil {
			c.unverified = true
			continue
		}
		mb.target = target
		s.touch(grouprecord.TypeMemberTarget, mb.id)
	}
	c.targetEpoch, c.targetTime, c.behind, c.progress = a.epoch, s.time.UnixMilli(), len(c.members), s.now
	s.touch(grouprecord.TypeTarget, "")
	s.bumped = false // a further change needs a further target
	clear(c.wanted)
	for _, mb := range c.members {
		c.wake(mb)
	}
}

func (c *consumerGroup) assignorMembers() []assignor.Member {
	list := make([]assignor.Member, len(c.members))
	for i, mb := range c.members {
		list[i] = assignor.Member{ID: mb.id, Instance: mb.instance, Topics: mb.sub.topics, Target: mb.target}
	}
	return list
}

func (c *targeted) sortedTopics() []assignor.Topic {
	return slices.SortedFunc(maps.Values(c.topics), func(a, b assignor.Topic) int { return bytes.Compare(a.ID[:], b.ID[:]) })
}

// reportTarget reports the target that is about to replace the current one.
func (s *step) reportTarget(a *Assignment) {
	c, r := s.g.consumer, s.targetReport(a.epoch, len(a.members), a.assignor)
	r.Moved, r.Moves = len(a.result.Moves), c.nameMoves(a)
	s.out.Targets, c.reason = append(s.out.Targets, r), r.Reason
	s.addEntry(r)
	if a.epoch == s.g.generation {
		c.changes, c.departed = nil, nil
	}
}

// nameMoves returns the first moves of an assignment.
func (c *consumerGroup) nameMoves(a *Assignment) []Move {
	id := func(i int32) string {
		if i == assignor.Nobody {
			return ""
		}
		return a.members[i].ID
	}
	moves := a.result.Moves[:min(len(a.result.Moves), maxMoves)]
	list := make([]Move, len(moves))
	for i, m := range moves {
		list[i] = Move{Topic: c.names[m.Topic], Partition: m.Number, From: id(m.From), To: id(m.To)}
	}
	for _, gone := range c.departed {
		for _, p := range gone.Target {
			if i, found := slices.BinarySearchFunc(moves, p, func(m assignor.Move, p partition) int { return assignor.Compare(m.Partition, p) }); found {
				list[i].From = cmp.Or(list[i].From, gone.ID)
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
		partitions += len(mb.revoking)
		if len(mb.revoking) > 0 && (since.IsZero() || m.timeOf(mb.asked).Before(since)) {
			since = m.timeOf(mb.asked)
		}
	}
	return partitions, since
}
