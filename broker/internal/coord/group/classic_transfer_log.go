package group

import (
	"errors"
	"slices"

	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/registry"
)

// A classic member gives partitions up before it joins, and names in its subscription those that
// it keeps: none if it is eager. It gets the others with the response to its sync.

// maxListed limits the time and memory that the transfer log spends on one member's bytes.
const maxListed = 10 * maxMoves

// holding is what a classic member's bytes say about its partitions. The lists are sorted.
type holding struct {
	assigned   []registry.TopicPartition // by its latest assignment
	kept       []registry.TopicPartition // when it last joined
	unreadable bool
}

// holding returns nothing for members that are not consumers.
func (g *group) holding(mb *member) (h holding) {
	if g.protocolType != ConsumerType || mb.isNew {
		return h
	}
	if len(mb.assignment) > 0 && !mb.paused {
		assigned, err := consumerproto.Assigned(mb.assignment, maxListed)
		h.assigned, h.unreadable = assigned, err != nil
	}
	// A malformed list counts as empty, because some clients state a version whose later fields they omit.
	kept, err := consumerproto.Owned(mb.metadata(g.currentProtocol(mb)), maxListed)
	h.kept, h.unreadable = kept, h.unreadable || errors.Is(err, consumerproto.ErrExcessive)
	return h
}

func inSorted(p registry.TopicPartition, sorted []registry.TopicPartition) bool {
	_, found := slices.BinarySearchFunc(sorted, p, registry.TopicPartition.Compare)
	return found
}

// mustGiveBack reports whether a cooperative member's assignment lacks a partition that it kept.
func (h holding) mustGiveBack() bool {
	return !h.unreadable && slices.ContainsFunc(h.kept, func(p registry.TopicPartition) bool { return !inSorted(p, h.assigned) })
}

// pause notes that a member has given up what it had, except for keeps, and waits for an assignment.
func (s *step) pause(mb *member, had holding, keeps []registry.TopicPartition, at instant) {
	if had.unreadable {
		s.transferLog().partial = true
	}
	for _, p := range slices.Concat(had.assigned, had.kept) {
		if !inSorted(p, keeps) {
			s.stop(p, mb.id, at)
		}
	}
	s.g.setPaused(mb, true)
}

// resume notes that a member has its assignment. A conversion may have added partitions to it.
func (s *step) resume(mb *member) {
	paused := mb.paused
	if !paused && !mb.converted {
		return
	}
	s.g.setPaused(mb, false)
	h, l := s.g.holding(mb), s.transferLog()
	l.partial = l.partial || h.unreadable
	for _, p := range h.assigned {
		if _, stopped := l.stopped[p]; stopped || paused && !inSorted(p, h.kept) {
			s.start(p, mb.id)
		}
	}
}

func (g *group) setPaused(mb *member, paused bool) {
	switch {
	case paused && !mb.paused:
		g.paused++
	case !paused && mb.paused:
		g.paused--
	}
	mb.paused = paused
}
