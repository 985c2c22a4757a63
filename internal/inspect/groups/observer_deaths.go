package groups

import (
	"context"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
)

// Nobody records the end of a lease. If another member takes over, its claim dates the death. Otherwise a daemon's
// Observer writes an entry, so that the death has a time in the history, and after that daemon's restart.

// recordAfter leaves the entry to a successor, or to a daemon or an agent that knows more about the death.
const recordAfter = time.Second

// deaths are those of a group that no entry records or follows.
type deaths struct {
	members []string
	last    registry.KV // the newest entry of the history, without its value
	seen    time.Time   // when the Observer first found them
	late    bool        // it was not watching, so they may be much older
	tried   bool
}

// findDeaths takes the history as people read it. A member that has registered again will write the next entry itself.
func findDeaths(told []Entry, entries []registry.KV, now present) (d deaths) {
	for _, e := range slices.Backward(told) {
		if e.Time != nil {
			break
		}
		if _, back := now.registered[e.Member]; !back && slices.ContainsFunc(e.Causes, history.IsDeath) {
			d.members = append(d.members, e.Member)
		}
	}
	for _, kv := range entries {
		if kv.CreateRevision > d.last.CreateRevision {
			d.last = registry.KV{Key: kv.Key, CreateRevision: kv.CreateRevision}
		}
	}
	return d
}

// noteDeaths takes in those of a group's new layout.
func (g *observed) noteDeaths(now time.Time, found deaths) {
	before := g.deaths
	g.deaths = found
	g.deaths.seen = now
	g.deaths.late = g.layout == nil
	if len(before.members) > 0 && len(found.members) > 0 && !slices.ContainsFunc(found.members, func(id string) bool { return !slices.Contains(before.members, id) }) {
		g.deaths.seen, g.deaths.late = before.seen, before.late
	}
}

// planDeaths returns the deaths that the poll records, or nil. It keeps the group urgent until the first attempt.
func (g *observed) planDeaths(now time.Time) *deaths {
	switch {
	case len(g.deaths.members) == 0:
		return nil
	case now.Sub(g.deaths.seen) < recordAfter:
		g.urgent = true
		return nil
	}
	planned := g.deaths
	g.deaths.tried = true
	return &planned
}

// recordDeaths writes nothing if the history has changed, so each death gets one entry however many daemons observe.
func (w *watcher) recordDeaths(ctx context.Context, p *poll) {
	ctx, cancel := context.WithTimeout(ctx, pollLimit)
	defer cancel()
	for i := range p.groups {
		d, paths := p.groups[i].deaths, w.root.Group(p.groups[i].name)
		if d == nil {
			continue
		}
		t := registry.Txn{If: []registry.Cond{registry.CreatedAt(d.last.Key, d.last.CreateRevision), registry.UnmodifiedSince(paths.History(), d.last.CreateRevision)}}
		for _, id := range d.members[:min(len(d.members), registry.MaxTxnOps-len(t.If))] { // the next layout has the rest
			t.If = append(t.If, registry.Absent(paths.ID(id)))
			t.Then = append(t.Then, history.Noticed(paths, id, d.seen, d.late))
		}
		if _, err := w.store.Txn(ctx, t); err != nil && !d.tried && ctx.Err() == nil {
			w.log.Warn("cannot record the time of a death in the history, trying again", "group", p.groups[i].name, "error", err)
		}
	}
}
