package groups

import (
	"slices"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// present is what the keys of a group say now.
type present struct {
	tokens     map[registry.Partition]int64
	registered map[string]int64 // since which revision, by member
}

func readPresent(g *keys.Group) present {
	now := present{map[registry.Partition]int64{}, map[string]int64{}}
	for _, k := range g.Owners {
		now.tokens[k.Partition] = k.CreateRevision
	}
	for id, k := range g.Members {
		now.registered[id] = k.CreateRevision
	}
	return now
}

// A life is one session of a member. A member with a fixed id has many.
type life struct {
	member   string
	number   int // in the order of their first traces
	previous *life
	// fate is how it ended. It is history.Gone if that is unknown, or if it has not.
	fate string

	departure *Entry
	noticed   *Entry // a daemon's record of its death, which a later departure may explain
	lastWrite int64  // revision of its last claim or release
	seenAt    int64  // snapshot of the entry that shows its beginning, or 0
	endedBy   int64  // revision of the first sign that it is over
	holds     int
	leaving   bool // it has released partitions in order to leave
	lost      bool // an owner key has vanished since its last write
	died      bool

	drain      *Entry // the latest with which it has replaced its registration
	drainUntil int64  // snapshot of its first claim after that, or 0

	// The explainer uses these.
	told  map[registry.Partition]bool // what it holds
	ended bool
}

type holding struct {
	life  *life
	since int64
}

// notes is what an entry says about lives.
type notes struct {
	life   *life // of its member
	causes []history.Cause
	gone   []*life // for each cause that says a member is gone
}

// findSessions finds the lives in a history and how they ended, and returns notes for each entry.
// It is a pass of its own, because the record of a death may follow the takeover.
func (h past) findSessions(now present) []notes {
	s := sessionFinder{names: history.Names{}, current: map[string]*life{}, holders: map[registry.Partition]holding{}}
	for _, e := range h {
		s.names.Add(e.Member)
	}
	for id := range now.registered {
		s.names.Add(id)
	}
	all := make([]notes, len(h))
	for i := range h {
		if h[i].Action != ActionRebalanced && h[i].Order == nil {
			all[i] = s.read(&h[i])
		}
	}
	for p, was := range s.holders {
		was.life.lost = was.life.lost || now.tokens[p] != was.since
	}
	for _, l := range s.lives {
		since, registered := now.registered[l.member]
		known := history.Evidence{LostKeys: l.died || l.lost && (!registered || since > l.lastWrite), Leaving: l.leaving}
		if l.departure != nil {
			known.Departure = l.departure.departure
		}
		l.fate = known.Fate()
	}
	for i, n := range all {
		for j, l := range n.gone {
			// A slow member may still be reacting to the end of the life before.
			if l != nil && (l.lastWrite > h[i].Revision || l.fate == history.Gone && l.holds > 0) {
				n.gone[j] = l.previous
			}
		}
	}
	return all
}

// A sessionFinder assigns the entries of a history to the lives of their members.
type sessionFinder struct {
	names   history.Names
	lives   []*life
	current map[string]*life
	holders map[registry.Partition]holding
}

func (s *sessionFinder) begin(member string) *life {
	l := &life{member: member, number: len(s.lives), previous: s.current[member], fate: history.Gone, told: map[registry.Partition]bool{}}
	s.lives, s.current[member] = append(s.lives, l), l
	return l
}

// beginAgain begins the next life of a member, of which e is the first sign.
func (s *sessionFinder) beginAgain(member string, e *Entry) *life {
	l := s.begin(member)
	if e.Snapshot != nil {
		l.seenAt = *e.Snapshot
	}
	return l
}

func (s *sessionFinder) lifeOf(member string) *life {
	if l := s.current[member]; l != nil {
		return l
	}
	return s.begin(member)
}

func (l *life) over() bool { return l.departure != nil || l.died || l.leaving }

// returns reports whether a join of the life's member is the return from a lost session. The next
// life begins only with the member's own entry, which others may precede. A much later join is an ordinary one.
func (l *life) returns(join *Entry) bool {
	if l.endedBy == 0 {
		l = l.previous
	}
	if l == nil || l.departure == nil || l.departure.departure != history.LostSession {
		return false
	}
	return join.Time == nil || l.departure.Time == nil || join.Time.Sub(*l.departure.Time) < lookBack
}

// explainsByDrain reports whether the writer of e has only seen the member replace its registration,
// when it found the member gone or new. l may be nil.
func (l *life) explainsByDrain(e *Entry, event string) bool {
	if l == nil || l.drain == nil || l.over() || e.Snapshot == nil || *e.Snapshot < l.drain.Revision {
		return false
	}
	switch event {
	case history.Gone:
		return l.drainUntil == 0 || *e.Snapshot < l.drainUntil
	case history.Joined:
		return l.drain.drain == history.Undrained && (l.drainUntil == 0 || *e.Snapshot <= l.drainUntil)
	}
	return false
}

func (l *life) noteEnd(revision int64) {
	if l.endedBy == 0 {
		l.endedBy = revision
	}
}

func (s *sessionFinder) read(e *Entry) (n notes) {
	if len(e.Partitions) > 0 {
		n.causes = history.Read(*e.written, s.names)
	}
	n.life, n.gone = s.writer(e, n.causes), make([]*life, len(n.causes))
	for i, c := range n.causes {
		switch l := s.current[c.Member]; {
		case l.explainsByDrain(e, c.Event):
			n.causes[i].Event = l.drain.drain
			continue
		case c.Member == e.Member && c.Event == history.Left:
			l.leaving = true
			l.noteEnd(e.Revision)
		case c.Member == "" || c.Member == e.Member:
		case c.Event == history.Gone && l != nil && e.Snapshot != nil && *e.Snapshot < l.seenAt:
			n.gone[i] = l.previous // the writer has not seen the return yet
		case c.Event == history.Gone:
			n.gone[i] = s.lifeOf(c.Member)
			if n.gone[i].holds == 0 {
				n.gone[i].noteEnd(e.Revision)
			}
		case c.Event == history.Joined && l != nil && l.over() && l.holds == 0 && e.Snapshot != nil && *e.Snapshot > l.endedBy:
			s.beginAgain(c.Member, e)
		}
		if l := s.current[c.Member]; c.Event == history.Joined && l != nil && l.returns(e) {
			n.causes[i].Event = history.Rejoined
		}
	}
	if len(e.Partitions) > 0 {
		n.life.lastWrite, n.life.lost = e.Revision, false
	}
	for _, name := range e.Partitions {
		s.transfer(e, n, name.partition())
	}
	if e.drain != "" {
		n.life.drain, n.life.drainUntil = e, 0
	} else if e.Action == registry.ActionClaimed && e.Snapshot != nil && n.life.drainUntil == 0 {
		n.life.drainUntil = *e.Snapshot
	}
	if e.departure != "" {
		if e.written != nil && e.written.Noticed {
			n.life.noticed = e
		}
		n.life.departure = e
		n.life.noteEnd(e.Revision)
	}
	return n
}

// writer returns the life that an entry belongs to.
func (s *sessionFinder) writer(e *Entry, causes []history.Cause) *life {
	l := s.lifeOf(e.Member)
	if l.noticed != nil && l.noticed == l.departure && slices.ContainsFunc(history.Of(e.Member, e.departure), history.IsDeath) && len(e.Partitions) == 0 {
		return l // the member, or whoever watched it, knows more about the same end
	}
	again := l.departure != nil || l.died && (e.departure == "" || e.departure == history.Left)
	if e.Action == registry.ActionClaimed {
		holdsIt := func(name PartitionName) bool { return s.holders[name.partition()].life == l }
		joined := history.Says(causes, e.Member, history.Joined)
		if joined && (l.lost || slices.ContainsFunc(e.Partitions, holdsIt)) {
			l.died = true
		}
		again = l.over() || joined && l.endedBy != 0
	}
	if again {
		return s.beginAgain(e.Member, e)
	}
	return l
}

func (s *sessionFinder) transfer(e *Entry, n notes, p registry.Partition) {
	was, held := s.holders[p]
	claimed := e.Action == registry.ActionClaimed
	if held && (claimed || was.life.member == e.Member) {
		was.life.holds--
		delete(s.holders, p)
	}
	if !claimed {
		return
	}
	if held && was.life != n.life {
		was.life.lost = true
		if slices.Contains(n.gone, was.life) {
			was.life.died = true
			was.life.noteEnd(e.Revision)
		}
	}
	if e.beginsHolding() {
		s.holders[p] = holding{n.life, e.Revision}
		n.life.holds++
	}
}
