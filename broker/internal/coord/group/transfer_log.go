package group

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/registry"
)

// A transferLog notes when partitions stop at one member and resume at the next, for the
// group's history. It exists only in memory, while partitions move, and affects no assignment.
type transferLog struct {
	entry   *Rebalance                           // the latest in the history; nil if there is none to complete
	stopped map[registry.TopicPartition]Transfer // the partitions that wait for an owner
	done    []Transfer                           // since entry
	resumed map[registry.TopicPartition]string   // after a restart, to the member, until they stop again
	partial bool                                 // a partition has not been noted
	bytes   int
}

// Estimates of memory, as in limits.go.
const (
	transferLogOverhead = 768
	moveOverhead        = 64
	transferOverhead    = 256
)

func (t Transfer) size() int { return transferOverhead + len(t.Topic) + len(t.From) }

func (s *step) transferLog() *transferLog {
	if s.g.transfers == nil {
		s.g.transfers = &transferLog{}
		s.chargeTransferLog(transferLogOverhead)
	}
	return s.g.transfers
}

func (s *step) chargeTransferLog(bytes int) {
	s.g.transfers.bytes += bytes
	s.charge(s.g, bytes)
}

// reserve charges bytes to the transfer log, or marks it as partial. It stays far from the memory
// limits, so that no member is refused for the sake of the history.
func (s *step) reserve(bytes int) bool {
	if s.g.bytes+bytes > maxGroupBytes/2 || s.env.Memory.Load()+int64(bytes) > s.cfg.MaxMemory/4 {
		s.transferLog().partial = true
		return false
	}
	s.chargeTransferLog(bytes)
	return true
}

// admitTransfer reports whether the transfer log takes one more partition.
func (s *step) admitTransfer(t Transfer) bool {
	l := s.transferLog()
	l.partial = l.partial || len(l.stopped)+len(l.done) >= maxMoves
	return !l.partial && s.reserve(t.size())
}

// stop notes that a member ceased to own p at that time, unless p has stopped already.
func (s *step) stop(p registry.TopicPartition, from string, at instant) {
	l, t := s.transferLog(), Transfer{Move: Move{Topic: p.Topic, Partition: p.Number, From: from}, Stopped: s.wallTime(at)}
	delete(l.resumed, p)
	if _, already := l.stopped[p]; !already && s.admitTransfer(t) {
		if l.stopped == nil {
			l.stopped = map[registry.TopicPartition]Transfer{}
		}
		l.stopped[p] = t
	}
}

// start notes that a member gets p now. A partial transfer log takes only partitions that it
// has seen stop, because it cannot tell whether the others had an owner.
func (s *step) start(p registry.TopicPartition, to string) {
	l := s.transferLog()
	t, stopped := l.stopped[p]
	t.Topic, t.Partition, t.To, t.Resumed = p.Topic, p.Number, to, s.time
	delete(l.resumed, p)
	delete(l.stopped, p)
	if stopped || s.admitTransfer(t) {
		l.done = append(l.done, t)
	}
}

// wallTime returns the zero time for never.
func (s *step) wallTime(at instant) time.Time {
	if at == never {
		return time.Time{}
	}
	return s.time.Add(time.Duration(at - s.now))
}

// addEntry adds a rebalance, a target or a restart to the history. It gets the partitions that resume
// before the next one.
func (s *step) addEntry(r Rebalance) {
	l := s.transferLog()
	s.completeEntry()
	s.out.History = append(s.out.History, &r)
	bytes := transferLogOverhead
	for _, t := range l.stopped {
		bytes += t.size()
	}
	s.chargeTransferLog(bytes - l.bytes)
	if s.reserve(len(r.Reason) + moveOverhead*len(r.Moves)) {
		l.entry = &r
	}
}

// completeEntry reports the transfer log's entry with the transfers that are done.
func (s *step) completeEntry() {
	l := s.g.transfers
	r, done := l.entry, l.done
	l.entry, l.done = nil, nil
	if r == nil || len(done) == 0 && r.Moved == 0 && !l.partial {
		return
	}
	if !slices.Contains(s.out.History, r) { // an earlier step has reported it
		r = new(*r)
		r.Again, s.out.History = true, append(s.out.History, r)
	}
	slices.SortStableFunc(done, func(a, b Transfer) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	r.Transfers, r.Partial = append([]Transfer{}, done...), l.partial
}

// closeTransferLog ends the transfer log once no partition of the group is moving. Partitions that
// are still stopped have no new owner.
func (s *step) closeTransferLog() {
	g, l := s.g, s.g.transfers
	if l == nil || g.state != Stable && g.state != Empty || g.paused > 0 || g.consumer != nil && g.consumer.rebalance != nil {
		return
	}
	if l.entry == nil && len(l.stopped) > 0 && g.consumer != nil && len(g.consumer.members) > 0 {
		return // a member has dropped a topic, and the target for that is still to come
	}
	s.stopDropped()
	l.done = slices.AppendSeq(l.done, maps.Values(l.stopped))
	s.completeEntry()
	s.charge(g, -l.bytes)
	g.transfers = nil
}

// addRestart adds to the history that a static member's new process, r.Member, has taken over
// the partitions of its old one without a rebalance.
func (s *step) addRestart(r Rebalance, from string, stopped instant, list []registry.TopicPartition) {
	r.Group, r.Restart, r.Cause, r.Reason, r.Started, r.Ended = s.g.name, true, CauseRejoined, r.Member+" "+eventRestarted, s.time, s.time
	s.addEntry(r)
	for _, p := range list {
		s.stop(p, from, stopped)
		s.start(p, r.Member)
		if l := s.g.transfers; !l.partial {
			if l.resumed == nil {
				l.resumed = map[registry.TopicPartition]string{}
			}
			l.resumed[p] = r.Member
		}
	}
}

// stopDropped stops the partitions that a restarted member has taken over but does not have.
// Its new subscription, or a conversion in the same step, drops them without a revocation.
func (s *step) stopDropped() {
	g, has := s.g, map[string][]registry.TopicPartition{}
	for p, id := range g.transfers.resumed {
		if _, known := has[id]; !known {
			var list []registry.TopicPartition
			if c := g.consumer; c != nil {
				list = c.heldBy(c.member(id))
			} else if mb := g.member(id); mb != nil {
				list = g.holding(mb).assigned
			}
			has[id] = list
		}
		if !inSorted(p, has[id]) {
			s.stop(p, id, never)
		}
	}
}
