package groups

import (
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
)

// told returns the history as people read it. It gives each cause one wording, and adds
// the ownerships that ended without a release.
func (h past) told(revision int64, now present) []Entry {
	t := teller{holders: map[registry.Partition]*holding{}, freed: map[registry.Partition][]history.Clause{}}
	for i, n := range h.study(now) {
		t.tell(h[i], n, now)
	}
	t.endMissing(revision, now)
	return t.list
}

type teller struct {
	list    []Entry
	holders map[registry.Partition]*holding
	freed   map[registry.Partition][]history.Clause // why a partition has no owner
}

func (t *teller) tell(e Entry, n notes, now present) {
	if e.Action == ActionRebalanced {
		t.endMissing(e.Revision, now) // the registered members are gone by now
		t.list = append(t.list, e)
		return
	}
	for i, l := range n.gone {
		if l != nil && l.fate != history.Gone {
			n.clauses[i].Text = l.fate
			t.endLife(l, e.Revision)
		}
	}
	if e.Action == registry.ActionClaimed && len(e.Partitions) > 0 {
		t.endOverwritten(e, n)
		n.clauses = history.OfClaim(t.freed[e.Partitions[0].partition()], n.clauses)
	}
	for _, name := range e.Partitions {
		p := name.partition()
		if e.Action == registry.ActionClaimed {
			t.holders[p] = &holding{n.life, e.Revision}
			n.life.told[p] = true
		} else if was := t.holders[p]; was == nil || was.life.member == e.Member {
			t.free(p, n.clauses)
		}
	}
	if len(e.Partitions) > 0 {
		if len(n.clauses) > 0 {
			e.Reason = new(history.Format(n.clauses))
		}
		t.list = append(t.list, e)
	}
	if e.departure != "" {
		t.endLife(n.life, e.Revision)
	}
}

func (t *teller) free(p registry.Partition, why []history.Clause) {
	if was := t.holders[p]; was != nil {
		delete(was.life.told, p)
	}
	delete(t.holders, p)
	t.freed[p] = why
}

// endLife adds the one row for the end of a session, unless its releases have said it all.
func (t *teller) endLife(l *life, revision int64) {
	if l.ended {
		return
	}
	l.ended = true
	why := history.Clause{Member: l.member, Text: l.fate}
	if len(l.told) == 0 && (l.departure == nil || l.leaving && !why.IsDeath()) {
		return
	}
	e := t.ending(l, revision, slices.Collect(maps.Keys(l.told)), []history.Clause{why})
	if l.departure != nil {
		e.Time = l.departure.Time
	}
	if len(e.Partitions) == 0 && !why.IsDeath() {
		e.Action = registry.ActionReleased
	}
	t.list = append(t.list, e)
}

// endOverwritten ends the ownerships of the partitions that a claim found free.
func (t *teller) endOverwritten(e Entry, n notes) {
	lost := map[*life][]registry.Partition{}
	for _, name := range e.Partitions {
		if was := t.holders[name.partition()]; was != nil {
			lost[was.life] = append(lost[was.life], name.partition())
		}
	}
	for _, l := range inOrder(lost) {
		if l.fate != history.Gone && l.lastWrite < e.Revision {
			t.endLife(l, e.Revision)
			continue
		}
		why := n.clauses // such as a topic that was deleted
		if len(why) == 0 || slices.ContainsFunc(why, func(c history.Clause) bool { return c.Member != "" || c == history.LetGo }) {
			why = lostKey(l)
		}
		t.list = append(t.list, t.ending(l, e.Revision, lost[l], why))
	}
}

// endMissing ends the ownerships whose keys are not there any more.
func (t *teller) endMissing(revision int64, now present) {
	lost := map[*life][]registry.Partition{}
	for p, was := range t.holders {
		if now.tokens[p] != was.since {
			lost[was.life] = append(lost[was.life], p)
		}
	}
	for _, l := range inOrder(lost) {
		if l.fate != history.Gone && !l.ended {
			t.endLife(l, revision)
		} else {
			t.list = append(t.list, t.ending(l, revision, lost[l], lostKey(l)))
		}
	}
}

func lostKey(l *life) []history.Clause {
	return []history.Clause{{Text: l.member + " lost its owner key"}}
}

func inOrder(lost map[*life][]registry.Partition) []*life {
	return slices.SortedFunc(maps.Keys(lost), func(a, b *life) int { return a.number - b.number })
}

// ending frees the partitions, and returns the row that says so.
func (t *teller) ending(l *life, revision int64, lost []registry.Partition, why []history.Clause) Entry {
	e := Entry{Revision: revision, Member: l.member, Action: ActionEnded, Partitions: []PartitionName{}, Reason: new(history.Format(why))}
	slices.SortFunc(lost, registry.ComparePartitions)
	for _, p := range lost {
		e.Partitions = append(e.Partitions, nameOf(p))
		t.free(p, why)
	}
	return e
}
