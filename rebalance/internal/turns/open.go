package turns

import "slices"

// A memoryRequest is how far a partition has got in asking for the memory of a decompressed batch.
//
// The size of a batch is known only after it was decompressed, and one that must then wait is decompressed again.
// So a partition joins a line before it measures its batch, and only the first few of a line may measure.
type memoryRequest uint8

const (
	noRequest  memoryRequest = iota
	unmeasured               // it is in line, and waits until it may measure its batch
	measuring                // it is in line, and decompresses its batch to learn the size
	measured                 // it waits for Partition.wants bytes
)

// measuredAhead is how many partitions at the head of a line may measure.
const measuredAhead = 2

// AskToMeasure reports whether the partition may decompress a batch to learn its size. Otherwise it is woken when it may.
func (m *Machine[O]) AskToMeasure(p *Partition[O]) bool {
	if len(p.stream.memory.line) == 0 {
		return true
	}
	p.request = unmeasured
	p.stream.memory.join(p)
	m.admitWaiting()
	return m.takeWoken(p)
}

// AskToOpen reports whether the partition may keep a decompressed batch of that size. Otherwise it is woken when it may.
func (m *Machine[O]) AskToOpen(p *Partition[O], size int64) bool {
	s := p.stream
	inLine := p.request == measuring
	p.request, p.wants = measured, size
	switch {
	case size > m.limits.Huge && !m.fits(p):
		s.memory.leave(p)
		m.change(p, func() { p.awaitsHuge = true }) // Another stream may have that gate.
		m.huge.join(p)
	case len(s.memory.line) == 0 && m.mayPass(&s.memory, p):
		m.pass(&s.memory, p)
		return true
	case !inLine:
		s.memory.join(p)
		if !slices.Contains(m.crowded, s) {
			m.crowded = append(m.crowded, s)
		}
	}
	m.admitWaiting()
	m.updateFetching(p)
	return m.takeWoken(p)
}

// Close says that the partition has no decompressed batch any more, and waits for none. With early, it will
// decompress the same batch again.
func (m *Machine[O]) Close(p *Partition[O], early bool) {
	if p.request != noRequest || p.open > 0 {
		m.leaveMemoryGates(p)
	}
	if early && p.open > 0 {
		// It has had its turn for memory. Partitions that are paused before each run could otherwise stay first in line.
		p.ranAt = m.countEvent()
	}
	m.update(p, func() {
		p.open = 0
		p.request, p.wants = noRequest, 0
		p.awaitsHuge = false
		p.reopens = p.reopens || early
	})
}

// HoldsHuge reports whether the partition has the consumer's one huge batch, and another waits for that place.
func (m *Machine[O]) HoldsHuge(p *Partition[O]) bool {
	return m.huge.holder == p && len(m.huge.line) > 0
}

func (m *Machine[O]) leaveMemoryGates(p *Partition[O]) {
	p.stream.memory.leave(p)
	m.huge.leave(p)
}

// admitWaiting opens the batches that may now be opened.
func (m *Machine[O]) admitWaiting() {
	m.admitLine(&m.huge)
	if len(m.crowded) == 0 {
		return
	}
	for _, s := range m.crowded {
		m.admitLine(&s.memory)
		for _, p := range s.memory.line[:min(len(s.memory.line), measuredAhead)] {
			if p.request == unmeasured {
				p.request = measuring
				m.wake(p)
			}
		}
	}
	m.crowded = slices.DeleteFunc(m.crowded, func(s *stream[O]) bool { return len(s.memory.line) == 0 })
}

func (m *Machine[O]) admitLine(g *gate[O]) {
	for len(g.line) > 0 && m.mayPass(g, g.line[0]) {
		p := g.line[0]
		g.line = g.line[1:]
		m.pass(g, p)
		m.wake(p)
	}
}

func (m *Machine[O]) fits(p *Partition[O]) bool { return m.bytes+p.wants <= m.limits.Pool }

func (m *Machine[O]) mayPass(g *gate[O], p *Partition[O]) bool {
	hasRoom := g.holder == nil || m.fits(p)
	return p.request == measured && hasRoom
}

func (m *Machine[O]) pass(g *gate[O], p *Partition[O]) {
	if p.wants > 0 && !m.fits(p) {
		g.holder = p
	}
	m.change(p, func() {
		p.open = p.wants
		p.request, p.wants = noRequest, 0
		p.awaitsHuge = false
	})
	m.updateFetching(p)
}
