package turns

import "slices"

// Limits are a consumer's sizes, in bytes.
type Limits struct {
	Total int64 // of all batches
	Pool  int64 // the part of Total that any partition may take; the rest is for allowances and quotas
	Queue int64 // of the fetched batches that wait behind a partition's current fetch
	Huge  int64 // above this size, the streams take turns to open a batch beyond the pool
}

// A Machine has the partitions of one consumer. O is the type by which its driver knows them.
type Machine[O any] struct {
	limits     Limits
	partitions []*Partition[O]
	streams    map[any]*stream[O]
	crowded    []*stream[O] // those whose line for memory is not empty
	huge       gate[O]

	bytes         int64 // of all partitions
	paused        int64 // the fetched bytes that paused partitions have kept
	underPressure bool
	events        uint64 // the runs and fetches so far

	woken  []*Partition[O]
	replan bool
}

type stream[O any] struct {
	key        any
	partitions []*Partition[O]
	handler    gate[O]
	memory     gate[O] // its holder has a batch open beyond the pool
	load       int64   // the bytes of the partitions whose turn lasts, unless they are blocked
	full       bool    // load has exceeded the allowance, and has not yet fallen to half of it
	fast       bool    // the last run was
}

// A Partition is the Machine's state of one partition.
type Partition[O any] struct {
	owner  O
	stream *stream[O]
	// These say when the partition last had a run and a fetch, by Machine.events.
	ranAt, fetchedAt uint64

	queued, inHand int64 // fetched bytes
	open           int64 // decompressed bytes
	gathered       int64 // the bytes of the batch that a handler for batches has

	request memoryRequest
	wants   int64 // the size of the batch, while the request is measured

	blocked, paused bool
	awaitsHuge      bool
	queueFull       bool // queued has exceeded its limit, and has not yet fallen to half of it
	inQuota         bool // the turn has ended, and the partition still holds its quota
	reopens         bool // an open batch was closed early since the partition last held nothing
	fetching        fetching

	turn work // the runs since the last fetch
}

// New returns a Machine without partitions.
func New[O any](limits Limits) *Machine[O] {
	return &Machine[O]{limits: limits, streams: map[any]*stream[O]{}}
}

// Add returns a new partition of the stream with that key. It is blocked, and is not read yet.
func (m *Machine[O]) Add(owner O, streamKey any) *Partition[O] {
	s := m.streams[streamKey]
	if s == nil {
		s = &stream[O]{key: streamKey}
		m.streams[streamKey] = s
	}
	p := &Partition[O]{owner: owner, stream: s, blocked: true}
	s.partitions = append(s.partitions, p)
	m.partitions = append(m.partitions, p)
	return p
}

// Remove forgets a partition whose worker has closed its batch and ended its run. Its fetched bytes count
// until [Machine.Holds] says that they are gone.
func (m *Machine[O]) Remove(p *Partition[O]) {
	m.SetBlocked(p, true)
	s := p.stream
	s.partitions = without(s.partitions, p)
	m.partitions = without(m.partitions, p)
	if len(s.partitions) == 0 {
		delete(m.streams, s.key)
	}
	m.replan = true // the allowances have grown
}

// Holds says how many fetched bytes wait in the partition's queue, and how many its worker has taken from there.
func (m *Machine[O]) Holds(p *Partition[O], queued, inHand int64) {
	m.update(p, func() {
		if queued+inHand > p.fetched() {
			p.turn = work{}
			p.fetchedAt = m.countEvent()
		}
		if queued+inHand == 0 {
			p.inQuota = false
			p.reopens = false
		}
		p.queued, p.inHand = queued, inHand
		p.queueFull = exceeds(queued, m.limits.Queue, p.queueFull)
	})
}

// Gathered says how many bytes a handler for batches has of the partition. They take the place of fetched ones.
func (m *Machine[O]) Gathered(p *Partition[O], bytes int64) {
	m.update(p, func() { p.gathered = bytes })
}

// SetBlocked says whether the partition's worker waits for something other than its stream.
func (m *Machine[O]) SetBlocked(p *Partition[O], blocked bool) {
	m.update(p, func() { p.blocked = blocked })
}

// SetPaused says whether the application has paused the partition.
func (m *Machine[O]) SetPaused(p *Partition[O], paused bool) {
	m.update(p, func() { p.paused = paused })
}

// MustDrop reports whether a partition that is blocked must drop all that it holds. A short pause of all
// partitions should cost no fetch, so they keep their batches until those fill the pool by themselves.
func (m *Machine[O]) MustDrop(p *Partition[O]) bool { return p.paused && m.paused > m.limits.Pool }

// TakeActions calls wake for each partition whose wait has ended, and reports whether [Machine.Plan] has news.
// Call it after each event.
func (m *Machine[O]) TakeActions(wake func(O)) (replan bool) {
	for i, p := range m.woken {
		wake(p.owner)
		m.woken[i] = nil
	}
	m.woken = m.woken[:0]
	replan, m.replan = m.replan, false
	return replan
}

func (m *Machine[O]) wake(p *Partition[O]) { m.woken = append(m.woken, p) }

// takeWoken reports whether p need not wait, because its own event has woken it.
func (m *Machine[O]) takeWoken(p *Partition[O]) bool {
	before := len(m.woken)
	m.woken = without(m.woken, p)
	return len(m.woken) < before
}

// Bytes returns what all partitions hold.
func (m *Machine[O]) Bytes() int64 { return m.bytes }

func (p *Partition[O]) fetched() int64 { return p.queued + p.inHand }
func (p *Partition[O]) bytes() int64   { return p.fetched() + p.open }

// change keeps the sums right while f changes the partition: its bytes leave them before, and return afterwards.
func (m *Machine[O]) change(p *Partition[O], f func()) {
	count := func(sign int64) {
		bytes := sign * p.bytes()
		m.bytes += bytes + sign*p.gathered
		switch {
		case p.blocked && p.paused:
			m.paused += sign * p.fetched()
		case !p.blocked && !p.awaitsHuge && !p.inQuota:
			p.stream.load += bytes
		}
	}
	count(-1)
	f()
	count(1)
}

// update makes a change that may free memory, and lets those go on who have waited for it.
func (m *Machine[O]) update(p *Partition[O], f func()) {
	m.change(p, f)
	m.admitWaiting()
	m.updateFetching(p)
}

func (m *Machine[O]) countEvent() uint64 {
	m.events++
	return m.events
}

// exceeds reports whether n is above a limit. If it was, it stays so until it has fallen to half of the limit.
func exceeds(n, limit int64, was bool) bool {
	if was {
		return n > limit/2
	}
	return n > limit
}

// A gate has one holder at a time, and a line in the order of the last runs.
type gate[O any] struct {
	holder *Partition[O]
	line   []*Partition[O]
}

func (g *gate[O]) join(p *Partition[O]) {
	at := len(g.line)
	for at > 0 && g.line[at-1].ranAt > p.ranAt {
		at--
	}
	g.line = slices.Insert(g.line, at, p)
}

// leave takes p out of the gate or its line.
func (g *gate[O]) leave(p *Partition[O]) {
	if g.holder == p {
		g.holder = nil
	} else {
		g.line = without(g.line, p)
	}
}

func without[T comparable](list []T, element T) []T {
	if i := slices.Index(list, element); i >= 0 {
		return slices.Delete(list, i, i+1)
	}
	return list
}
