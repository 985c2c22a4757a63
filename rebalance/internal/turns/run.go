package turns

import (
	"slices"
	"time"
)

// These prices are in time of the handler. They are many times the true costs, so a cut takes little from the handler.
const (
	// slowPerMiB is the least time that a slow run takes for its records. It is also the price of decompressing them again.
	slowPerMiB = 32 * time.Millisecond
	// refetchPerMiB keeps what a stream fetches in vain below 5 MiB a second.
	refetchPerMiB = 200 * time.Millisecond
	// cutPrice is for the interruption of the client's other fetches.
	cutPrice = 50 * time.Millisecond
	// shortRound is a wait that is not worth a cut. So the turns of a stream with few partitions last longer.
	shortRound = 10 * time.Second
)

// work is what some runs have delivered, and how long they took.
type work struct {
	bytes int64
	took  time.Duration
}

func (w work) isSlow() bool { return w.took > perMiB(slowPerMiB, w.bytes) }

func perMiB(price time.Duration, bytes int64) time.Duration {
	return time.Duration(float64(price) * float64(bytes) / (1 << 20))
}

// AskToRun reports whether the partition has its stream's handler. Otherwise it is woken when it has.
func (m *Machine[O]) AskToRun(p *Partition[O]) bool {
	g := &p.stream.handler
	if g.holder == nil {
		g.holder = p
		return true
	}
	g.join(p)
	return false
}

// MustCopy reports whether the records of the partition's run must not point into their batch. If the batch
// is dropped, each record that the application still has would keep all of it in memory.
func (m *Machine[O]) MustCopy(p *Partition[O]) bool { return !p.stream.fast || p.reopens }

// BlocksStream reports whether the partition has the handler, and others of its stream wait for that or for memory.
func (m *Machine[O]) BlocksStream(p *Partition[O]) bool {
	s := p.stream
	return s.handler.holder == p && len(s.handler.line)+len(s.memory.line) > 0
}

// EndRun frees the handler after a run that has delivered so many bytes, or ends the wait for it. With cut, the
// partition must drop all that it holds, except for a copy of its next records of at most keep bytes.
func (m *Machine[O]) EndRun(p *Partition[O], bytes int64, took time.Duration) (keep int64, cut bool) {
	s := p.stream
	g := &s.handler
	g.leave(p)
	if g.holder == nil && len(g.line) > 0 {
		g.holder, g.line = g.line[0], g.line[1:]
		m.wake(g.holder)
	}
	if bytes == 0 {
		return 0, false
	}
	p.ranAt = m.countEvent()
	s.fast = !work{bytes, took}.isSlow()
	p.turn.bytes += bytes
	p.turn.took += took
	return m.endSlowTurn(p)
}

// endSlowTurn applies the fourth rule.
func (m *Machine[O]) endSlowTurn(p *Partition[O]) (keep int64, cut bool) {
	if !p.turn.isSlow() {
		return 0, false
	}
	quota := m.limits.Total / 2 / int64(len(m.partitions))
	holdsGate := p.stream.memory.holder == p || m.huge.holder == p
	if p.inQuota && p.bytes() <= quota && !holdsGate {
		return 0, false
	}
	// The last eighth of the total stays free for the allowances.
	room := m.limits.Total - m.limits.Total/8 - (m.bytes - p.bytes())
	keep = max(min(quota, room), 0)
	// The records that it keeps will have the handler too, so they help to pay for the cut.
	expected := float64(p.turn.took) * float64(p.turn.bytes+min(keep, p.bytes())) / float64(p.turn.bytes)
	if expected < float64(turnLimit(p)) || !m.othersWait(p) {
		return 0, false
	}
	if p.bytes() > keep {
		return keep, true
	}
	m.leaveMemoryGates(p) // its batch now counts as its quota
	m.update(p, func() { p.inQuota = true })
	return 0, false
}

// Kept says that the partition has obeyed a cut, and has only so many bytes left, which are in its queue.
func (m *Machine[O]) Kept(p *Partition[O], bytes int64) {
	m.leaveMemoryGates(p)
	m.update(p, func() {
		p.queued = bytes
		p.inHand = 0
		p.open = 0
		p.queueFull = false
		p.inQuota = true
		p.turn = work{}
	})
}

// turnLimit returns how much of the handler's time a slow turn gets while others wait.
func turnLimit[O any](p *Partition[O]) time.Duration {
	price := cutPrice + perMiB(refetchPerMiB, p.fetched()) + perMiB(slowPerMiB, p.open)
	return max(price, shortRound/time.Duration(len(p.stream.partitions)))
}

// othersWait reports whether some partition lacks the memory that p has. A partition without records at its
// broker counts too, because only a fetch could tell.
func (m *Machine[O]) othersWait(p *Partition[O]) bool {
	s := p.stream
	if len(s.memory.line) > 0 || m.HoldsHuge(p) {
		return true
	}
	return m.underPressure && s.full && slices.ContainsFunc(s.partitions, func(other *Partition[O]) bool {
		return other.fetching != unread && other.isStarved()
	})
}
