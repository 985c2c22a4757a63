package groups

import (
	"cmp"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/registry"
)

// foldRestarts tucks each restart of a static member into the coordinator's entry before it.
// A restart is a move, but no rebalance, and so has no row in the history.
func foldRestarts(entries past) past {
	list := entries[:0]
	for _, e := range entries {
		if n := len(list) - 1; e.record != nil && e.record.Restart && n >= 0 && list[n].record != nil {
			list[n].restarts = append(list[n].restarts, e)
		} else {
			list = append(list, e)
		}
	}
	return list
}

// coordinatorMoves is MovesOf for the entries of a coordinator.
func coordinatorMoves(entries []Entry) (moves []GroupMove) {
	for _, e := range entries {
		if m := coordinatorMove(e); e.record != nil && e.record.Continues && len(moves) > 0 {
			last := &moves[len(moves)-1]
			last.Handovers, last.Partial = append(last.Handovers, m.Handovers...), last.Partial || m.Partial
		} else {
			moves = append(moves, m)
		}
		for _, restart := range e.restarts {
			moves = append(moves, coordinatorMove(restart))
		}
	}
	return moves
}

func coordinatorMove(e Entry) GroupMove {
	var d registry.CoordinatorDetails
	if e.record != nil {
		d = e.record.CoordinatorDetails
	}
	// Older daemons recorded no partitions, except those of a target.
	m := GroupMove{Revision: e.Revision, Partial: !e.Share && (d.Partial || d.Started == 0 && e.Moved == nil)}
	if !d.Restart && e.Member != "coordinator" {
		m.member = e.Member
	}
	if e.Members != nil {
		m.size = int(*e.Members)
	}
	if at := cmp.Or(millisOrNil(d.Started), e.Time); at != nil {
		m.Time = *at
	}
	if e.Reason != nil {
		m.Cause = *e.Reason
	}
	timed := map[PartitionName]bool{}
	for _, t := range d.Transfers {
		m.Handovers = append(m.Handovers, Handover{Topic: t.Topic, Partitions: t.Partitions, From: t.From, To: t.To,
			Stopped: millisOrNil(t.Stopped), Resumed: millisOrNil(t.Resumed)})
		for _, number := range t.Partitions {
			timed[PartitionName{Topic: t.Topic, Partition: number}] = true
		}
	}
	if d.Transfers != nil && !d.Partial {
		return m
	}
	// A consumer-protocol group's target says where the other partitions go, but not when.
	m.Partial = m.Partial || e.Omitted > 0
	for _, h := range e.Moves {
		rest := slices.DeleteFunc(slices.Clone(h.Partitions), func(number int32) bool { return timed[PartitionName{Topic: h.Topic, Partition: number}] })
		if len(rest) > 0 {
			m.Handovers = append(m.Handovers, Handover{Topic: h.Topic, Partitions: rest, From: h.From, To: h.To})
		}
	}
	return m
}

func millisOrNil(ms int64) *time.Time {
	if ms == 0 {
		return nil
	}
	return millis.Time(ms)
}
