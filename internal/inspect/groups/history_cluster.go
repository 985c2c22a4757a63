package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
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

// An Event is an entry in the history of the cluster. It is about a group or a daemon.
type Event struct {
	Group  *string `json:"group"`
	Broker *int32  `json:"broker"`
	Entry
}

// ClusterHistory returns the histories of all groups with the changes of their offsets and of the daemons, oldest
// first, and what could not be read.
func ClusterHistory(ctx context.Context, st registry.Store, root registry.Root, f HistoryFilter) ([]Event, []error, error) {
	if err := root.Check(ctx, st, nil); err != nil {
		return nil, nil, err
	}
	kvs, revision, err := registry.List(ctx, st, root.Groups(), 0)
	if err != nil {
		return nil, nil, fmt.Errorf("list groups: %w", err)
	}
	estate, err := cutover.ReadVisible(ctx, st, root)
	if err != nil {
		return nil, nil, err
	}
	byGroup := map[string][]registry.KV{}
	for name := range estate.Moves {
		byGroup[name] = nil
	}
	for _, kv := range kvs {
		if at := root.Locate(kv.Key); at.Group != "" && at.Kind != registry.KindOffset {
			byGroup[at.Group] = append(byGroup[at.Group], kv)
		}
	}
	names := slices.Sorted(maps.Keys(byGroup))
	events, bad := make([][]Event, len(names), len(names)+1), make([][]error, len(names))
	offload.Each(len(names), func(i int) {
		events[i], bad[i] = eventsOf(keys.Parse(root, names[i], byGroup[names[i]]), names[i], revision, estate.Handovers(names[i]), f)
	})
	ofDaemons, err := daemonEvents(ctx, st, root, revision, f)
	return f.merge(append(events, ofDaemons)), slices.Concat(bad...), err
}

// LatestEvents returns the last entries of ClusterHistory. It reads only the named groups, which are those of
// Observation.LatestChanged.
func LatestEvents(ctx context.Context, st registry.Store, root registry.Root, names []string, limit int) ([]Event, error) {
	f := HistoryFilter{Limit: limit}
	var events [][]Event
	var newest int64
	for _, name := range names {
		kvs, revision, errKeys := readKeys(ctx, st, root, name)
		moves, errMoves := cutover.ReadHandovers(ctx, st, root, name)
		if err := cmp.Or(errKeys, errMoves); err != nil {
			return nil, fmt.Errorf("history of group %s: %w", name, err)
		}
		list, _ := eventsOf(keys.Parse(root, name, kvs), name, revision, moves, f) // the doctor reports unreadable entries
		events, newest = append(events, list), revision
	}
	ofDaemons, err := daemonEvents(ctx, st, root, newest, f)
	return f.merge(append(events, ofDaemons)), err
}

// LatestChanged returns the n groups with the newest entries in the history of the cluster, and a text that changes with those entries.
func (o *Observation) LatestChanged(n int) (names []string, version string) {
	list := slices.DeleteFunc(slices.Clone(o.Groups), func(f *Facts) bool { return f.Description == nil })
	slices.SortFunc(list, func(a, b *Facts) int {
		return cmp.Or(cmp.Compare(b.Description.lastChange(), a.Description.lastChange()), cmp.Compare(a.Group, b.Group))
	})
	for _, f := range list[:min(len(list), n)] {
		names = append(names, f.Group)
		version += fmt.Sprintln(f.Group, f.Description.lastChange())
	}
	for _, c := range o.Checkups() {
		version += fmt.Sprintln(c.Broker, c.State == DaemonDown, c.Registered)
	}
	return names, version
}

func (d *Description) lastChange() int64 {
	if d.Cutover != nil {
		return max(d.changedAt, d.Cutover.group.Record.Revision())
	}
	return d.changedAt
}

func eventsOf(g *keys.Group, name string, revision int64, moves []cutover.Handover, f HistoryFilter) ([]Event, []error) {
	entries, bad := readHistory(g, revision, moves)
	if r := g.LastReset.Valid(); r != nil {
		entries = append(entries, plainEntry(g.LastReset.ModRevision, millis.Parse(r.Time), ActionReset, "its offsets were reset by "+r.By))
	}
	if m := g.Migration.Valid(); m != nil && !m.Automatic {
		entries = append(entries, plainEntry(g.Migration.ModRevision, millis.Parse(m.Time), ActionMigrated, "its offsets entered phase "+m.Phase))
	}
	slices.SortStableFunc(entries, byRevision)
	// A rebalance passes any filter, because it may have moved any partition of its own group.
	if !f.mayConcern(entries) {
		return nil, bad
	}
	entries = f.of(entries)
	events := make([]Event, len(entries))
	for i, e := range entries {
		events[i] = Event{Group: &name, Entry: e}
	}
	return events, bad
}

// mayConcern reports whether a group is known to have one of the selected topics.
func (f HistoryFilter) mayConcern(entries []Entry) bool {
	selected := func(topic string) bool { _, ok := f.Only[topic]; return ok }
	return f.Only == nil || slices.ContainsFunc(entries, func(e Entry) bool {
		var transfers []registry.Transfer
		if e.record != nil {
			transfers = e.record.Transfers
		}
		return slices.ContainsFunc(e.Partitions, func(p PartitionName) bool { return selected(p.Topic) }) ||
			slices.ContainsFunc(e.Moves, func(h registry.Handover) bool { return selected(h.Topic) }) ||
			slices.ContainsFunc(transfers, func(t registry.Transfer) bool { return selected(t.Topic) })
	})
}

// daemonEvents gives a daemon that is down that revision, because nobody records when it went.
func daemonEvents(ctx context.Context, st registry.Store, root registry.Root, revision int64, f HistoryFilter) (events []Event, _ error) {
	kvs, now, errList := registry.List(ctx, st, root.Brokers(), 0)
	m, errRead := daemons.Read(ctx, st, root)
	if err := cmp.Or(errList, errRead); errors.Is(err, registry.ErrPermission) {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("read the daemons: %w", err)
	}
	add := func(id int32, e Entry) {
		if len(f.of([]Entry{e})) > 0 {
			events = append(events, Event{Broker: &id, Entry: e})
		}
	}
	for _, kv := range kvs {
		if id, rec, err := root.ParseBroker(kv); err == nil { // the doctor reports the others
			add(id, plainEntry(kv.CreateRevision, millis.Parse(rec.Timestamp), ActionStarted, subjectOf(id)+" has registered"))
		}
	}
	for _, id := range slices.Sorted(maps.Keys(m.Expected)) {
		if m.Expected[id].Down {
			add(id, plainEntry(max(revision, now), nil, ActionDown, subjectOf(id)+" is down"))
		}
	}
	return events, nil
}

// DateOutages gives each daemon that is down the time at which an Observer noticed that, and drops those before since.
func DateOutages(events []Event, troubles []Report, since time.Time) []Event {
	for _, t := range troubles {
		for i := range events {
			if e := &events[i]; t.Kind == TroubleDaemonDown && e.Action == ActionDown && equal(e.Broker, t.Broker) {
				e.Time, e.AtLatest = new(t.Since.UTC()), true // the Observer may have started later
			}
		}
	}
	return slices.DeleteFunc(events, func(e Event) bool { return e.Action == ActionDown && e.Time != nil && e.Time.Before(since) })
}

// plainEntry returns an entry that names no member and no partition.
func plainEntry(revision int64, at *time.Time, action, reason string) Entry {
	return Entry{Revision: revision, Time: at, Action: action, Partitions: []PartitionName{}, Reason: &reason}
}

// merge orders the events by revision, and keeps the newest within the limit.
func (f HistoryFilter) merge(lists [][]Event) []Event {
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
