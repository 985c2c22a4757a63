package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/offload"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/registry"
)

// Actions that only the history of the cluster has. The registry keeps the latest of each for a group or a daemon.
const (
	ActionReset    = "reset"
	ActionMigrated = "migrated"
	ActionStarted  = "started"
	ActionDown     = "down"
)

// ErrUnknownDaemons means that the history of the cluster lacks the daemons.
var ErrUnknownDaemons = errors.New("it is unknown which daemons have started or are down")

// An Event is an entry in the history of the cluster. It is about a group or a daemon.
type Event struct {
	Group  *string `json:"group"`
	Broker *int32  `json:"broker"`
	Entry
}

// ClusterHistory returns the histories of all groups with the changes of their offsets and of the daemons, oldest
// first, and what could not be read. It calls troubles only if a daemon is down, to learn since when.
func ClusterHistory(ctx context.Context, st registry.Store, root registry.Root, f HistoryFilter, troubles func() []Report) ([]Event, []error, error) {
	if err := root.Check(ctx, st, nil); err != nil {
		return nil, nil, err
	}
	ofDaemons, errDaemons := daemonEvents(ctx, st, root, troubles)
	if errDaemons != nil && !errors.Is(errDaemons, registry.ErrPermission) {
		return nil, nil, errDaemons
	}
	r := periodReader{store: st, root: root, filter: f}
	// A running daemon gives each death an entry. Without one, any old claim may be the only trace of a recent death.
	if !f.Since.IsZero() && slices.ContainsFunc(ofDaemons, func(e Event) bool { return e.Action == ActionStarted }) {
		r.from = f.Since.Add(-lookBack).UnixMilli()
	}
	listed, revision, err := listGroupsFrom(ctx, st, root, r.from)
	if err != nil {
		return nil, nil, err
	}
	r.revision = revision
	estate, err := cutover.ReadVisible(ctx, st, root)
	if err != nil {
		return nil, nil, err
	}
	for name := range estate.Moves {
		listed[name] = cmp.Or(listed[name], &listedGroup{})
	}
	names := slices.Sorted(maps.Keys(listed))
	events, bad, errs := make([][]Event, len(names)), make([][]error, len(names)), make([]error, len(names))
	offload.Each(len(names), func(i int) {
		events[i], bad[i], errs[i] = r.read(ctx, names[i], listed[names[i]], estate.Handovers(names[i]))
	})
	if err := cmp.Or(errs...); err != nil {
		return nil, nil, err
	}
	if errDaemons != nil {
		bad = append(bad, []error{errDaemons})
	}
	return f.merge(events, ofDaemons, revision), slices.Concat(bad...), nil
}

// LatestEvents has the last entries of ClusterHistory. The zero value has none.
type LatestEvents struct {
	Events []Event

	ofGroups map[groupVersion][]Event
	daemons  string // changes with the events of the daemons; empty if they are unknown
}

type groupVersion struct {
	group      string
	lastChange int64
}

// Update returns the last entries, at most limit. It reads only the groups that have changed last, and only if they
// have changed again. After an error, the result has what could be read.
func (l LatestEvents) Update(ctx context.Context, st registry.Store, root registry.Root, o *Observation, limit int) (LatestEvents, error) {
	next, f := LatestEvents{ofGroups: map[groupVersion][]Event{}}, HistoryFilter{Limit: limit}
	versions, daemons := o.latestChanged(limit)
	isKnown := func(v groupVersion) bool { _, known := l.ofGroups[v]; return known }
	if daemons == l.daemons && len(versions) == len(l.ofGroups) && !slices.ContainsFunc(versions, func(v groupVersion) bool { return !isKnown(v) }) {
		return l, nil
	}
	var events [][]Event
	var newest int64
	for _, v := range versions {
		list := l.ofGroups[v]
		if !isKnown(v) {
			kvs, revision, errKeys := readKeys(ctx, st, root, v.group)
			moves, errMoves := cutover.ReadHandovers(ctx, st, root, v.group)
			if err := cmp.Or(errKeys, errMoves); err != nil {
				return next, fmt.Errorf("history of group %s: %w", v.group, err)
			}
			g := keys.Parse(root, v.group, kvs)
			past, _ := readPast(g) // the doctor reports unreadable entries
			list, newest = f.eventsOf(g, v.group, past.dated(g, revision, moves)), revision
		}
		next.ofGroups[v], events = list, append(events, list)
	}
	ofDaemons, err := daemonEvents(ctx, st, root, o.ClusterTroubles)
	if err == nil {
		next.daemons = daemons
	}
	next.Events = f.merge(events, ofDaemons, newest)
	return next, err
}

// latestChanged returns the n groups with the newest entries in the history of the cluster, and a text that changes with those of the daemons.
func (o *Observation) latestChanged(n int) (versions []groupVersion, daemons string) {
	for _, f := range o.Groups {
		if f.Description != nil {
			versions = append(versions, groupVersion{f.Group, f.Description.lastChange()})
		}
	}
	slices.SortFunc(versions, func(a, b groupVersion) int {
		return cmp.Or(cmp.Compare(b.lastChange, a.lastChange), cmp.Compare(a.group, b.group))
	})
	daemons = fmt.Sprintln(len(o.ClusterTroubles())) // a trouble dates an outage
	for _, c := range o.Checkups() {
		daemons += fmt.Sprintln(c.Broker, c.State == DaemonDown, c.Registered)
	}
	return versions[:min(len(versions), n)], daemons
}

func (d *Description) lastChange() int64 {
	if d.Cutover != nil {
		return max(d.changedAt, d.Cutover.group.Record.Revision())
	}
	return d.changedAt
}

// eventsOf adds the changes of a group's offsets to its entries, and returns those that are selected.
func (f HistoryFilter) eventsOf(g *keys.Group, name string, entries []Entry) []Event {
	if r := g.LastReset.Valid(); r != nil {
		entries = append(entries, plainEntry(g.LastReset.ModRevision, millis.Parse(r.Time), ActionReset, "its offsets were reset by "+r.By))
	}
	if m := g.Migration.Valid(); m != nil && !m.Automatic {
		entries = append(entries, plainEntry(g.Migration.ModRevision, millis.Parse(m.Time), ActionMigrated, "its offsets entered phase "+m.Phase))
	}
	slices.SortStableFunc(entries, byRevision)
	// A rebalance passes any filter, because it may have moved any partition of its own group.
	if !f.mayConcern(entries) {
		return nil
	}
	entries = f.of(entries)
	events := make([]Event, len(entries))
	for i, e := range entries {
		events[i] = Event{Group: &name, Entry: e}
	}
	return events
}

// mayConcern reports whether a group is known to have one of the selected topics.
func (f HistoryFilter) mayConcern(entries []Entry) bool {
	for topic := range f.Only {
		if slices.ContainsFunc(entries, func(e Entry) bool { return e.HasTopic(topic) }) {
			return true
		}
	}
	return f.Only == nil
}

// daemonEvents returns the start of each running daemon, and each daemon that is down.
func daemonEvents(ctx context.Context, st registry.Store, root registry.Root, troubles func() []Report) (events []Event, _ error) {
	kvs, now, errList := registry.List(ctx, st, root.Brokers(), 0)
	m, errRead := daemons.Read(ctx, st, root)
	if err := cmp.Or(errList, errRead); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnknownDaemons, err)
	}
	for _, kv := range kvs {
		if id, rec, err := root.ParseBroker(kv); err == nil { // the doctor reports the others
			events = append(events, Event{Broker: &id, Entry: plainEntry(kv.CreateRevision, millis.Parse(rec.Timestamp), ActionStarted, subjectOf(id)+" has registered")})
		}
	}
	troubles = sync.OnceValue(troubles)
	for _, id := range slices.Sorted(maps.Keys(m.Expected)) {
		if !m.Expected[id].Down {
			continue
		}
		e := plainEntry(now, nil, ActionDown, subjectOf(id)+" is down")
		for _, t := range troubles() {
			if t.Kind == TroubleDaemonDown && equal(&id, t.Broker) {
				e.Time, e.AtLatest = new(t.Since.UTC()), true // the Observer may have started later
			}
		}
		events = append(events, Event{Broker: &id, Entry: e})
	}
	return events, nil
}

// plainEntry returns an entry that names no member and no partition.
func plainEntry(revision int64, at *time.Time, action, reason string) Entry {
	return Entry{Revision: revision, Time: at, Action: action, Partitions: []PartitionName{}, Reason: &reason}
}

// merge adds the selected events of the daemons to those of the groups, which were read at that revision. It orders
// all by revision, and keeps the newest within the limit.
func (f HistoryFilter) merge(lists [][]Event, ofDaemons []Event, revision int64) []Event {
	for _, e := range ofDaemons {
		if e.Action == ActionDown { // nobody records when it went, so it comes last
			e.Revision = max(e.Revision, revision)
		}
		if len(f.of([]Entry{e.Entry})) > 0 {
			lists = append(lists, []Event{e})
		}
	}
	var order []*Event // an Event is too large to be swapped often
	for _, list := range lists {
		for i := range list {
			order = append(order, &list[i])
		}
	}
	slices.SortStableFunc(order, func(a, b *Event) int { return cmp.Compare(a.Revision, b.Revision) })
	order = newest(order, f.Limit)
	all := make([]Event, len(order))
	for i, c := range order {
		all[i] = *c
	}
	return all
}
