package survey

import (
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/cutover"
)

// This file recognizes the groups that may be dead, and those that an operator has deleted.

// lastTake returns the take that has brought the group to Muster. ok is false if the group is not there, or no daemon has recorded the take.
func (s standing) lastTake() (take cutover.Handover, ok bool) {
	moves := s.estate.Moves[s.name]
	if s.record.State != cutover.Here || len(moves) == 0 {
		return take, false
	}
	take = moves[len(moves)-1]
	return take, take.To == cutover.Muster
}

// hasNotRunSinceTake reports whether no consumer of the group has been seen at Muster or at Kafka since its take.
func (s subject) hasNotRunSinceTake() bool {
	take, recorded := s.lastTake()
	c := s.copies()
	if !recorded || take.Started || s.hasConsumers() || c.AtKafka {
		return false
	}
	subscribed := slices.ContainsFunc(slices.Collect(maps.Values(c.Reading.Began)), take.Time.Before)
	moved := slices.ContainsFunc(c.Moves, func(h cutover.Handover) bool { return h.Revision > take.Revision && hadConsumers(h) })
	rebalanced := s.here != nil && s.here.LastMove != nil && s.here.LastMove.Revision > take.Revision
	return !subscribed && !moved && !rebalanced
}

// hadConsumers reports whether consumers are known to have started or run in a move.
func hadConsumers(h cutover.Handover) bool { return h.Started || h.Running || h.To == cutover.Kafka }

// wasOutsideLogAtIdleTake reports whether all of the group's offsets outside the log were there already at
// a take without consumers, and no consumer has come since.
func (s subject) wasOutsideLogAtIdleTake() bool {
	take, _ := s.lastTake()
	then, now := take.Of(cutover.OutsideLog), s.doubts().Of(cutover.OutsideLog)
	isNew := func(r cutover.Range) bool {
		return !slices.ContainsFunc(then.Ranges, func(old cutover.Range) bool { return old.Covers(r) })
	}
	return take.Idle && s.hasNotRunSinceTake() && now.Count() <= then.Count() && !slices.ContainsFunc(now.Ranges, isNew)
}

// isDeleted reports whether "muster groups delete" has removed a taken group, and nothing has used its name since. Unlike
// "muster offsets delete", that command removes the group's moves too. A take by release 0.4 has left no move either,
// so a group that has lost its offsets with a topic never counts as deleted.
func (s standing) isDeleted() bool {
	_, hasMoves := s.estate.Moves[s.name]
	if s.record.State != cutover.Here || hasMoves || s.muster == nil || s.here != nil {
		return false
	}
	c := s.copies()
	lostTopic := slices.ContainsFunc(slices.Collect(maps.Values(c.Topics)), func(t cutover.KnownTopic) bool { return t.Deleted })
	knownToKafka := c.AtKafka || len(s.kafka.hosts) > 0 || len(s.inKafka()) > 0
	return !lostTopic && !knownToKafka && len(s.old.members) == 0
}
