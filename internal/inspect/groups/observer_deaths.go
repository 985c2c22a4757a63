package groups

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// Nobody records the end of a lease. If another member takes over, its claim dates the death. Otherwise a daemon's
// Observer writes an entry, so that the death has a time in the history, and after that daemon's restart. It does the
// same for the owner keys that vanish under a living member, as with their topic.

// recordAfter leaves the entry to a successor, or to a daemon or an agent that knows more about the death.
const recordAfter = time.Second

// unrecorded has the deaths and the lost owner keys of a group that no entry records or follows.
type unrecorded struct {
	dead    []string        // members
	lost    []Entry         // the ownerships of living members whose keys are gone
	deleted map[string]bool // their topics that no longer exist; set for a poll
	last    registry.KV     // the newest entry of the history, without its value
	seen    time.Time       // when the Observer first found them
	late    bool            // it was not watching, so they may be much older
}

// findUnrecorded takes the history as people read it. A member that has registered again will write the next entry itself.
func findUnrecorded(told []Entry, entries []registry.KV, now present) (d unrecorded) {
	for _, e := range slices.Backward(told) {
		if e.Time != nil {
			break
		}
		_, registered := now.registered[e.Member]
		hasKey := func(p PartitionName) bool { return now.tokens[p.partition()] != 0 }
		switch died := slices.ContainsFunc(e.Causes, history.IsDeath); {
		case died && !registered:
			d.dead = append(d.dead, e.Member)
		case !died && registered && !slices.ContainsFunc(e.Partitions, hasKey):
			d.lost = append(d.lost, e)
		}
	}
	for _, kv := range entries {
		if kv.CreateRevision > d.last.CreateRevision {
			d.last = registry.KV{Key: kv.Key, CreateRevision: kv.CreateRevision}
		}
	}
	return d
}

// noteUnrecorded takes in that of a group's new layout.
func (g *observed) noteUnrecorded(now time.Time, found unrecorded) {
	before := g.unrecorded
	g.unrecorded = found
	g.unrecorded.seen = now
	g.unrecorded.late = g.layout == nil
	isNew := func(id string) bool { return !slices.Contains(before.dead, id) }
	if len(found.dead)+len(found.lost) > 0 && len(found.lost) <= len(before.lost) && !slices.ContainsFunc(found.dead, isNew) {
		g.unrecorded.seen, g.unrecorded.late = before.seen, before.late
	}
}

// planUnrecorded returns what the poll records, or nil. It keeps the group urgent until the first attempt.
func (g *observed) planUnrecorded(now time.Time, topics *keys.Topics) *unrecorded {
	switch {
	case len(g.unrecorded.dead)+len(g.unrecorded.lost) == 0:
		return nil
	case now.Sub(g.unrecorded.seen) < recordAfter:
		g.urgent = true
		return nil
	}
	planned := g.unrecorded
	planned.deleted = map[string]bool{}
	for _, e := range planned.lost {
		for _, p := range e.Partitions {
			planned.deleted[p.Topic] = !topics.Exists[p.Topic]
		}
	}
	return &planned
}

// releaseOf returns the entry that the member would have written, had it still had the keys.
func (d *unrecorded) releaseOf(e Entry) registry.HistoryRecord {
	rec := registry.HistoryRecord{Member: e.Member, Action: registry.ActionReleased, Partitions: map[string][]string{}, Noticed: true, Late: d.late}
	for _, p := range e.Partitions {
		rec.Partitions[p.Topic] = append(rec.Partitions[p.Topic], p.partition().Name())
	}
	topics := slices.Sorted(maps.Keys(rec.Partitions))
	rec.Causes = history.AboutAll(history.TopicDeleted, topics)
	if slices.ContainsFunc(topics, func(topic string) bool { return !d.deleted[topic] }) {
		rec.Causes = history.About(history.KeyDeleted)
	}
	rec.Reason = history.Reason(e.Member, rec.Causes)
	return rec
}

// recordDeaths writes nothing if the history has changed, so each death gets one entry however many daemons observe.
func (w *watcher) recordDeaths(ctx context.Context, p *poll) {
	limited, cancel := context.WithTimeout(ctx, pollLimit)
	defer cancel()
	for i := range p.groups {
		d, paths := p.groups[i].unrecorded, w.root.Group(p.groups[i].name)
		if d == nil {
			continue
		}
		t := registry.Txn{If: []registry.Cond{registry.CreatedAt(d.last.Key, d.last.CreateRevision), registry.UnmodifiedSince(paths.History(), d.last.CreateRevision)}}
		for _, id := range d.dead[:min(len(d.dead), registry.MaxTxnOps-len(t.If))] { // the next layout has the rest
			t.If = append(t.If, registry.Absent(paths.ID(id)))
			t.Then = append(t.Then, history.Noticed(paths, id, d.seen, d.late))
		}
		for _, e := range d.lost[:min(len(d.lost), registry.MaxTxnOps-len(t.Then))] {
			t.Then = append(t.Then, history.Put(paths, d.releaseOf(e), d.seen.UnixMilli(), 0))
		}
		_, err := w.store.Txn(limited, t)
		if ctx.Err() != nil {
			return
		}
		w.failures.Note(retrylog.Group("recording a death or a lost owner key in the history of", p.groups[i].name), err, time.Now())
	}
}
