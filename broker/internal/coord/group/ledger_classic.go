package group

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kbin"
)

// A classic member gives partitions up before it joins, and names in its subscription those that
// it keeps: none if it is eager. It gets the others with the response to its sync.

const (
	// maxTopicName is Kafka's limit.
	maxTopicName = 249
	// maxListed limits the time and memory that the ledger spends on one member's bytes.
	maxListed = 10 * maxMoves
)

// holding is what a classic member's bytes say about its partitions. The lists are sorted.
type holding struct {
	assigned   []topicPartition // by its latest assignment
	kept       []topicPartition // when it last joined
	unreadable bool
}

// holding returns nothing for members that are not consumers.
func (g *group) holding(mb *member) (h holding) {
	if g.protocolType != ConsumerType || mb.isNew {
		return h
	}
	if len(mb.assignment) > 0 && !mb.paused {
		r := kbin.Reader{Src: mb.assignment}
		r.Int16()
		h.assigned, h.unreadable = readPartitions(&r)
		h.unreadable = h.unreadable || !r.Ok()
	}
	// Some clients state a version whose later fields they omit.
	r := kbin.Reader{Src: mb.metadata(g.currentProtocol(mb))}
	version := r.Int16()
	for n := r.Int32(); n > 0 && r.Ok(); n-- {
		r.UnsafeString()
	}
	if r.NullableBytes(); version >= 1 {
		kept, excessive := readPartitions(&r)
		h.kept, h.unreadable = kept, h.unreadable || excessive
	}
	return h
}

// readPartitions reads partitions by topic. It returns none if r fails or they exceed a limit.
func readPartitions(r *kbin.Reader) (list []topicPartition, excessive bool) {
	for topics := r.Int32(); topics > 0 && r.Ok(); topics-- {
		topic := r.String()
		for n := r.Int32(); n > 0 && r.Ok(); n-- {
			if len(list) == maxListed || len(topic) > maxTopicName {
				return nil, true
			}
			list = append(list, topicPartition{topic, r.Int32()})
		}
	}
	if !r.Ok() {
		return nil, false
	}
	slices.SortFunc(list, topicPartition.compare)
	return slices.Compact(list), false
}

func (p topicPartition) compare(o topicPartition) int {
	return cmp.Or(cmp.Compare(p.topic, o.topic), cmp.Compare(p.number, o.number))
}

func (p topicPartition) in(sorted []topicPartition) bool {
	_, found := slices.BinarySearchFunc(sorted, p, topicPartition.compare)
	return found
}

// mustGiveBack reports whether a cooperative member's assignment lacks a partition that it kept.
func (h holding) mustGiveBack() bool {
	return !h.unreadable && slices.ContainsFunc(h.kept, func(p topicPartition) bool { return !p.in(h.assigned) })
}

// pause notes that a member has given up what it had, except for keeps, and waits for an assignment.
func (s *step) pause(mb *member, had holding, keeps []topicPartition, at instant) {
	if had.unreadable {
		s.ledger().partial = true
	}
	for _, p := range slices.Concat(had.assigned, had.kept) {
		if !p.in(keeps) {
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
	h, l := s.g.holding(mb), s.ledger()
	l.partial = l.partial || h.unreadable
	for _, p := range h.assigned {
		if _, stopped := l.stopped[p]; stopped || paused && !p.in(h.kept) {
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
