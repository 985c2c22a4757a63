package turns

// fetching is what the client does for a partition.
type fetching uint8

const (
	unread   fetching = iota // it does not have the partition
	running                  // it fetches
	halted                   // it has paused the partition
	rationed                 // likewise, and others of the stream may have been fetched in its place
)

// A Plan says how the client's fetches must change.
type Plan[O any] struct {
	Halt, Resume []O
	// Returning is the part of Resume that has waited for memory. The next request that has one of those
	// must name its partitions in the order of [Partition.Rank].
	Returning []O
	// Poll is false while all partitions wait for memory. The client has already asked for the next response, and a
	// poll would drop it. The broker counts that response as a partition's turn, so the partition would miss a round.
	Poll bool
	// Reading is the number of partitions that the client has.
	Reading int
}

// Reads says that the client has been given the partition anew, without a pause, or that it no longer has it.
func (m *Machine[O]) Reads(p *Partition[O], reads bool) {
	p.fetching = unread
	if reads {
		p.fetching = running
	}
}

// Plan returns the changes since the last Plan. Call it before each poll.
func (m *Machine[O]) Plan() (plan Plan[O]) {
	plan.Poll = !m.underPressure
	for _, p := range m.partitions {
		if p.fetching == unread {
			continue
		}
		plan.Reading++
		m.updateFull(p.stream)
		was := p.fetching
		switch {
		case m.mayFetch(p):
			p.fetching = running
			plan.Poll = true
		case m.underPressure && len(p.stream.partitions) > 1:
			p.fetching = rationed
		case was == running:
			p.fetching = halted
		}
		switch {
		case was == running && p.fetching != running:
			plan.Halt = append(plan.Halt, p.owner)
		case was != running && p.fetching == running:
			plan.Resume = append(plan.Resume, p.owner)
			if was == rationed {
				plan.Returning = append(plan.Returning, p.owner)
			}
		}
	}
	plan.Poll = plan.Poll || plan.Reading == 0
	m.replan = false
	return plan
}

// Rank orders the partitions of a request. A broker fills its response in that order.
func (p *Partition[O]) Rank() uint64 { return p.fetchedAt }

// Halted reports whether the last Plan has left the partition's fetches paused.
func (p *Partition[O]) Halted() bool { return p.fetching == halted || p.fetching == rationed }

// ResponseBytes returns the most that a broker may send at once, if so many partitions are read with these limits.
// One fetch of each partition should fit into a quarter of the pool, so that few turns need a cut.
// Small responses cost more time, so a consumer that keeps up may fill the first quarter with large ones.
func (m *Machine[O]) ResponseBytes(partitions int, each, most int64) int64 {
	const least = 4 << 10
	quarter := m.limits.Pool / 4
	part := quarter / int64(max(partitions, 1))
	if part >= each {
		return most
	}
	return min(max(quarter-m.bytes, part, least), most)
}

func (m *Machine[O]) mayFetch(p *Partition[O]) bool {
	if m.underPressure {
		return p.isStarved() && !p.stream.full
	}
	return !p.queueFull && !p.inQuota
}

// isStarved reports whether the partition could deliver if it had records.
func (p *Partition[O]) isStarved() bool { return p.fetched() == 0 && !p.blocked && !p.paused }

// updateFetching asks for a Plan if a change of p lets a halted partition go on. A halt can wait for the next poll.
func (m *Machine[O]) updateFetching(p *Partition[O]) {
	wasUnderPressure, wasFull := m.underPressure, p.stream.full
	if wasUnderPressure {
		m.underPressure = m.bytes > m.limits.Pool-m.limits.Pool/4
	} else {
		m.underPressure = m.bytes > m.limits.Pool
	}
	m.updateFull(p.stream)
	recovered := wasUnderPressure && !m.underPressure
	ranLow := m.underPressure && wasFull && !p.stream.full
	goesOn := p.Halted() && m.mayFetch(p)
	m.replan = m.replan || recovered || ranLow || goesOn
}

func (m *Machine[O]) updateFull(s *stream[O]) {
	allowance := m.limits.Pool / 8 / int64(max(len(m.streams), 1))
	s.full = exceeds(s.load, allowance, s.full)
}
