package groups

import (
	"cmp"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
)

// repeatAfter separates two moves whose cause has the same words and names no member.
const repeatAfter = time.Minute

// registryMoves is MovesOf for the entries of members in the registry.
func registryMoves(entries []Entry) []GroupMove {
	m := mover{latest: map[subject]mention{}, deaths: map[string]int{}, last: map[PartitionName]*step{}}
	for _, e := range entries {
		m.add(e)
	}
	var moves []GroupMove
	for _, d := range m.drafts {
		// An owner key that vanished at an unknown time, as with its topic, would stay the last move.
		if !d.Time.IsZero() || d.death {
			d.Handovers = handovers(d.steps)
			moves = append(moves, d.GroupMove)
		}
	}
	return moves
}

// A step is the handover of one partition.
type step struct {
	PartitionName
	from, to         string
	stopped, resumed *time.Time
	move             int
	depth            int // how many steps of the partition precede it in that move
}

type draft struct {
	GroupMove
	steps []*step
}

// A mention is the latest thing that was said of a member, and the move that it caused.
type mention struct {
	event string
	move  int
}

// A subject is one member, or a number of members that an entry does not name.
type subject struct {
	member string
	more   int
}

type mover struct {
	drafts  []draft
	latest  map[subject]mention
	deaths  map[string]int // the move of each member's latest death
	last    map[PartitionName]*step
	untimed []int     // moves without a time so far
	seen    time.Time // of the previous entry
}

func (m *mover) add(e Entry) {
	if e.inferred { // the partitions have paused for an unknown time
		e.Time = nil
	}
	move := m.moveOf(e)
	if e.Time != nil {
		// Nobody records when a lease expires. The next entry is the closest to it.
		for _, i := range m.untimed {
			m.drafts[i].Time = *e.Time
		}
		m.untimed, m.seen = nil, *e.Time
	}
	for _, p := range e.Partitions {
		s := m.last[p]
		if e.Action != registry.ActionClaimed {
			s = m.newStep(p, move)
			s.from, s.stopped = e.Member, e.Time
			continue
		}
		if s == nil || s.to != "" || s.move < move {
			s = m.newStep(p, move)
		}
		s.to, s.resumed = e.Member, e.Time
		if s.stopped != nil && s.resumed != nil && s.resumed.Before(*s.stopped) {
			s.resumed = s.stopped // the members' clocks disagree
		}
	}
}

// newStep adds a step to a move, or to a later one that has already moved the partition.
// A reader who walks the moves in order then meets the owners in order.
func (m *mover) newStep(p PartitionName, move int) *step {
	s := &step{PartitionName: p, move: move}
	if before := m.last[p]; before != nil && before.move >= move {
		s.move, s.depth = before.move, before.depth+1
	}
	m.last[p], m.drafts[s.move].steps = s, append(m.drafts[s.move].steps, s)
	return s
}

// moveOf returns the move that an entry belongs to, and begins one if its cause is new.
func (m *mover) moveOf(e Entry) int {
	text, causes := "the cause is unknown", e.Causes
	if e.Reason != nil {
		text = *e.Reason
	}
	if causes == nil { // the caller has built the entry, or decoded it from JSON
		causes = history.Read(registry.HistoryRecord{Member: e.Member, Reason: text}, nil)
	}
	move, next, planned := -1, len(m.drafts), false
	for _, c := range causes {
		if history.IsOfSession(c) {
			succeeds := c.Event == history.Joined && m.latest[subject{member: c.Member}].event == history.Reserved
			planned = planned || succeeds || c.Event == history.Reserved || history.IsDrain(c.Event)
			move = max(move, m.moveOfMember(e, c))
		}
	}
	if move < 0 {
		move = m.moveOfText(e, text)
	}
	if move == next {
		d := draft{GroupMove: GroupMove{Revision: e.Revision, Cause: text, death: slices.ContainsFunc(causes, history.IsDeath)}}
		d.planned = planned && !d.death
		for _, c := range causes {
			d.member = cmp.Or(d.member, c.Member)
		}
		m.drafts = append(m.drafts, d)
		m.untimed = append(m.untimed, move)
	}
	return move
}

// moveOfMember is moveOf for what a cause says of one member.
func (m *mover) moveOfMember(e Entry, c history.Cause) int {
	// A death begins with its own row. Others may still react after the id has joined again.
	if move, known := m.deaths[c.Member]; known && history.IsDeath(c) && e.Member != c.Member {
		return move
	}
	// An entry without partitions is the first about a departure.
	who := subject{c.Member, c.More}
	if m.latest[who].event != c.Event || len(e.Partitions) == 0 {
		m.latest[who] = mention{c.Event, len(m.drafts)}
	}
	if history.IsDeath(c) {
		m.deaths[c.Member] = m.latest[who].move
	}
	return m.latest[who].move
}

// moveOfText is moveOf for a cause that names no member, such as a new topic.
func (m *mover) moveOfText(e Entry, text string) int {
	if e.Action == registry.ActionClaimed && len(e.Partitions) > 0 {
		if s := m.last[e.Partitions[0]]; s != nil && s.to == "" && m.drafts[s.move].Cause == text {
			return s.move
		}
	}
	last := len(m.drafts) - 1
	if last >= 0 && m.drafts[last].Cause == text && e.Time != nil && e.Time.Sub(m.seen) < repeatAfter {
		return last
	}
	return last + 1
}

// handovers joins the steps that differ only in their partition. Members release partitions
// one by one as they drain, so a Handover has the earliest stop and the latest resumption.
func handovers(steps []*step) (list []Handover) {
	type key struct {
		topic, from, to string
		depth           int
	}
	places := map[key]int{}
	slices.SortStableFunc(steps, func(a, b *step) int { return cmp.Compare(a.depth, b.depth) })
	for _, s := range steps {
		k := key{s.Topic, s.from, s.to, s.depth}
		i, known := places[k]
		if !known {
			i, places[k] = len(list), len(list)
			list = append(list, Handover{Topic: s.Topic, From: s.from, To: s.to, Stopped: s.stopped, Resumed: s.resumed})
		}
		h := &list[i]
		h.Partitions = append(h.Partitions, s.Partition)
		if h.Stopped != nil && s.stopped != nil && s.stopped.Before(*h.Stopped) {
			h.Stopped = s.stopped
		}
		if s.resumed != nil && (h.Resumed == nil || s.resumed.After(*h.Resumed)) {
			h.Resumed = s.resumed
		}
	}
	for _, h := range list {
		slices.Sort(h.Partitions)
	}
	return list
}
