package groups

import (
	"cmp"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
)

// told returns the history as people read it. It gives each cause one wording, and adds
// the ownerships that ended without a release.
func (h past) told(revision int64, now present) []Entry {
	x := explainer{list: make([]Entry, 0, len(h)), holders: map[registry.Partition]*holding{}, freed: map[registry.Partition][]history.Cause{}}
	for i, n := range h.findSessions(now) {
		x.add(h[i], n, now)
	}
	x.endMissing(revision, now)
	return x.list
}

// An explainer walks a history and completes the causes of its entries.
type explainer struct {
	list    []Entry
	holders map[registry.Partition]*holding
	freed   map[registry.Partition][]history.Cause // why a partition has no owner
}

func (x *explainer) add(e Entry, n notes, now present) {
	if e.Order != nil {
		x.list = append(x.list, e)
		return
	}
	if e.Action == ActionRebalanced {
		x.endMissing(e.Revision, now) // the registered members are gone by now
		x.list = append(x.list, e)
		return
	}
	for i, l := range n.gone {
		if l != nil && l.fate != history.Gone {
			n.causes[i].Event = history.AfterGone(l.fate)
			x.endLife(l, e.Revision, true)
		}
		if c := &n.causes[i]; c.Event == history.Left && c.Member == e.Member && n.life.fate == history.Reserved {
			c.Event = history.Reserved
		}
	}
	if e.Action == registry.ActionClaimed && len(e.Partitions) > 0 {
		x.endOverwritten(e, n)
		n.causes = history.OfClaim(x.freed[e.Partitions[0].partition()], n.causes)
	}
	for _, name := range e.Partitions {
		p := name.partition()
		if e.beginsHolding() {
			x.holders[p] = &holding{n.life, e.Revision}
			n.life.told[p] = true
		} else if e.Action == registry.ActionClaimed {
			x.free(p, nil)
		} else if was := x.holders[p]; was == nil || was.life.member == e.Member {
			x.free(p, n.causes)
		}
	}
	if e.standIn && e.departure != "" && slices.ContainsFunc(n.causes, history.IsDeath) { // its coordinator has cleared up
		e.Action, n.life.ended = ActionEnded, true
	}
	if len(e.Partitions) > 0 {
		if len(n.causes) > 0 {
			e.explain(n.causes)
		}
		x.list = append(x.list, e)
	}
	if e.departure != "" {
		x.endLife(n.life, e.Revision, false)
	}
}

func (x *explainer) free(p registry.Partition, why []history.Cause) {
	if was := x.holders[p]; was != nil {
		delete(was.life.told, p)
	}
	delete(x.holders, p)
	x.freed[p] = why
}

// endLife adds the one row for the end of a session, unless its releases have said it all. prompt means that
// the entry at that revision reacts to the end.
func (x *explainer) endLife(l *life, revision int64, prompt bool) {
	if l.ended {
		return
	}
	l.ended = true
	why := history.Of(l.member, l.fate)
	died := history.IsDeath(why[0])
	if len(l.told) == 0 && (l.departure == nil || l.leaving && !died) {
		return
	}
	e := x.ending(l, revision, slices.Collect(maps.Keys(l.told)), why)
	e.prompt = prompt
	// A member that stood still may notice its loss long after the takeover.
	if first := cmp.Or(l.noticed, l.departure); first != nil && (first.departure != history.LostSession || first.Revision <= revision) {
		e.Time, e.AtLatest = first.Time, first.AtLatest
	}
	if len(e.Partitions) == 0 && !died {
		e.Action = registry.ActionReleased
	}
	x.list = append(x.list, e)
}

// endOverwritten ends the ownerships of the partitions that a claim found free.
func (x *explainer) endOverwritten(e Entry, n notes) {
	lost := map[*life][]registry.Partition{}
	for _, name := range e.Partitions {
		if was := x.holders[name.partition()]; was != nil {
			lost[was.life] = append(lost[was.life], name.partition())
		}
	}
	for _, l := range inOrder(lost) {
		if l.fate != history.Gone && l.lastWrite < e.Revision {
			x.endLife(l, e.Revision, false)
			continue
		}
		why := n.causes // such as a topic that was deleted
		if len(why) == 0 || slices.ContainsFunc(why, history.IsOfSession) || history.Says(why, "", history.LetGo) {
			why = lostKey(l)
		}
		x.list = append(x.list, x.ending(l, e.Revision, lost[l], why))
	}
}

// endMissing ends the ownerships whose keys are not there any more.
func (x *explainer) endMissing(revision int64, now present) {
	lost := map[*life][]registry.Partition{}
	for p, was := range x.holders {
		if now.tokens[p] != was.since {
			lost[was.life] = append(lost[was.life], p)
		}
	}
	for _, l := range inOrder(lost) {
		if l.fate != history.Gone && !l.ended {
			x.endLife(l, revision, false)
		} else {
			x.list = append(x.list, x.ending(l, revision, lost[l], lostKey(l)))
		}
	}
}

func lostKey(l *life) []history.Cause { return history.About(history.LostKey, l.member) }

func inOrder(lost map[*life][]registry.Partition) []*life {
	return slices.SortedFunc(maps.Keys(lost), func(a, b *life) int { return a.number - b.number })
}

// ending frees the partitions, and returns the row that says so.
func (x *explainer) ending(l *life, revision int64, lost []registry.Partition, why []history.Cause) Entry {
	e := Entry{Revision: revision, Member: l.member, Action: ActionEnded, Partitions: []PartitionName{}}
	e.explain(why)
	slices.SortFunc(lost, registry.ComparePartitions)
	for _, p := range lost {
		e.Partitions = append(e.Partitions, nameOf(p))
		x.free(p, why)
	}
	return e
}
