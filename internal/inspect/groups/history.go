package groups

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/registry"
)

// ActionEnded is the action of an Entry for ownerships that were over without a release.
// It has no partitions if its Member died without any.
const ActionEnded = "ended"

// ActionRebalanced is the action of an Entry by a group's coordinator. It has no partitions,
// and its Member caused the rebalance. In a consumer group it is a new target, with Moves.
const ActionRebalanced = "rebalanced"

// ActionMoved is the action of an Entry for a change of sides in a cut-over, which concerns all partitions.
const ActionMoved = "moved"

// Entry is what one transaction did to the owners of a group, and why; or with
// ActionEnded what follows from those around it. Consecutive transactions of a ZooKeeper
// member make one Entry, with the revision and time of the first.
type Entry struct {
	Revision   int64           `json:"revision"` // of the transaction; with ActionEnded: by then it was over
	Time       *time.Time      `json:"time"`     // by the clock of its writer; with ActionEnded, when somebody noticed the end
	Member     string          `json:"member"`
	Action     string          `json:"action"`
	Partitions []PartitionName `json:"partitions"`
	Reason     *string         `json:"reason"`
	Strategy   *string         `json:"strategy"`
	Snapshot   *int64          `json:"snapshot"` // revision of what the member decided by

	// AtLatest means that nobody was watching, so that it may have happened long before Time.
	AtLatest bool `json:"at_latest,omitempty"`
	// After is the time of the entry before, if Time is nil.
	After *time.Time `json:"after,omitempty"`

	// With ActionRebalanced: the new generation or assignment epoch, and its size.
	Generation *int32 `json:"generation,omitempty"`
	Members    *int32 `json:"members,omitempty"`
	Share      bool   `json:"share,omitempty"` // it is of a share group, whose history has no partitions

	// These are set for a target of a consumer group. A filter narrows only Moves.
	Moved   *int                `json:"moved,omitempty"` // partitions that have another member in it
	Moves   []registry.Handover `json:"moves,omitzero"`
	Omitted int                 `json:"moves_omitted,omitempty"` // partitions that the record had no room for

	// Order is set if an operator has begun or ended a pause or a drain. Action is then its Event, and
	// there is no Member.
	Order *registry.HistoryOrder `json:"order,omitempty"`

	// Causes is Reason as data. It is nil with ActionRebalanced or an Order. Where it is known how a
	// member went, the event is "left", "lost its session", or "died" and in parentheses how that
	// is known. A member that joins again after it has lost its session has "rejoined".
	Causes []registry.HistoryCause `json:"-"`

	departure string                  // of the record
	drain     string                  // in place of departure, if only the registration has ended: history.Drained or Undrained
	inferred  bool                    // Time is that of the next entry
	prompt    bool                    // with ActionEnded: the next entry is a reaction to it
	single    bool                    // it comes from one request of a ZooKeeper member
	standIn   bool                    // the coordinator wrote it for a Kafka client
	record    *registry.HistoryRecord // with ActionRebalanced: what the coordinator wrote
	written   *registry.HistoryRecord // otherwise: what the member wrote

	restarts []Entry // of static members, before the coordinator's next entry
}

// explain sets the causes and their words.
func (e *Entry) explain(causes []history.Cause) {
	e.Causes, e.Reason = causes, new(history.Format(causes))
}

// beginsHolding reports whether e is a claim whose end must be inferred unless a release follows.
// A stand-in's keys vanish without an entry only when its client keeps the partitions in a Kafka group.
func (e *Entry) beginsHolding() bool { return e.Action == registry.ActionClaimed && !e.standIn }

// HasTopic reports whether the entry names a partition of that topic.
func (e *Entry) HasTopic(topic string) bool {
	transferred := e.record != nil && slices.ContainsFunc(e.record.Transfers, func(t registry.Transfer) bool { return t.Topic == topic })
	return transferred || slices.ContainsFunc(e.Partitions, func(p PartitionName) bool { return p.Topic == topic }) ||
		slices.ContainsFunc(e.Moves, func(h registry.Handover) bool { return h.Topic == topic })
}

// PartitionName is a partition in JSON.
type PartitionName struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Broker    int32  `json:"broker"` // home
}

func nameOf(p registry.Partition) PartitionName { return PartitionName{p.Topic, p.Number, p.Home} }

func (n PartitionName) partition() registry.Partition {
	return registry.Partition{Topic: n.Topic, Number: n.Partition, Home: n.Broker}
}

// HistoryFilter selects entries.
type HistoryFilter struct {
	// Only has sorted partitions by topic, and none for a whole topic. Nil selects all.
	Only  map[string][]int32
	Since time.Time
	Limit int // the newest so many; 0 is all
}

// History returns what the registry has kept of who owned what, and why it moved,
// oldest first, and what could not be read.
func History(ctx context.Context, st registry.Store, root registry.Root, group string, f HistoryFilter) ([]Entry, []error, error) {
	kvs, revision, err := readKeys(ctx, st, root, group)
	if err != nil {
		return nil, nil, fmt.Errorf("history of group %s: %w", group, err)
	}
	moves, err := cutover.ReadHandovers(ctx, st, root, group)
	if err != nil {
		return nil, nil, fmt.Errorf("history of group %s: %w", group, err)
	}
	if len(kvs)+len(moves) == 0 {
		return nil, nil, fmt.Errorf("%w: %s", ErrNotFound, group)
	}
	g := keys.Parse(root, group, kvs)
	past, bad := readPast(g)
	return f.of(past.dated(g, revision, moves)), bad, nil
}

// dated returns the entries as people read them, with their times, and with the group's changes of sides in a cut-over.
func (h past) dated(g *keys.Group, revision int64, moves []cutover.Handover) []Entry {
	entries := h.told(revision, readPresent(g))
	for _, m := range moves {
		entries = append(entries, plainEntry(m.Revision, unlessZero(m.Time), ActionMoved, m.Summary()))
	}
	if len(moves) > 0 {
		slices.SortStableFunc(entries, byRevision)
	}
	dateEntries(entries)
	return entries
}

func byRevision(a, b Entry) int { return cmp.Compare(a.Revision, b.Revision) }

// dateEntries gives an entry that nobody wrote the time of the next one. Those at the end get a lower bound.
func dateEntries(entries []Entry) {
	var before *time.Time
	undated := 0 // the first of them
	for i := range entries {
		at := entries[i].Time
		if at == nil {
			entries[i].After = before
			continue
		}
		for j := undated; j < i; j++ {
			e := &entries[j]
			e.Time, e.After = at, nil
			e.AtLatest, e.inferred = !e.prompt, true
		}
		before, undated = at, i+1
	}
}

// of keeps an entry without a time, because it may lie in any period.
func (f HistoryFilter) of(entries []Entry) []Entry {
	found := []Entry{}
	if f.Since.IsZero() {
		found = slices.Grow(found, len(entries))
	}
	for _, e := range entries {
		if e.Time != nil && e.Time.Before(f.Since) {
			continue
		}
		if f.Only == nil {
			found = append(found, e)
			continue
		}
		e.Partitions = slices.DeleteFunc(slices.Clone(e.Partitions), func(p PartitionName) bool {
			return f.excludes(p.Topic, p.Partition)
		})
		e.Moves = f.narrow(e.Moves)
		// A rebalance may have moved any partition, unless it lists all its moves. That of
		// the last member's departure lists none.
		uncertain := e.Action == ActionRebalanced && (e.Moved == nil || e.Omitted > 0 || *e.Members == 0)
		if len(e.Partitions)+len(e.Moves) > 0 || uncertain || e.Action == ActionMoved || f.concerns(e.Order) {
			found = append(found, e)
		}
	}
	return newest(mergeSingles(found), f.Limit)
}

// newest returns the last entries of a list, or all if limit is 0.
func newest[E any](list []E, limit int) []E { return list[max(len(list)-cmp.Or(limit, len(list)), 0):] }

func (f HistoryFilter) excludes(topic string, number int32) bool {
	numbers, selected := f.Only[topic]
	_, listed := slices.BinarySearch(numbers, number)
	return !selected || len(numbers) > 0 && !listed
}

// concerns reports whether an order, which may be nil, pauses or resumes a selected partition.
func (f HistoryFilter) concerns(o *registry.HistoryOrder) bool {
	if o == nil || history.IsDrain(o.Event) {
		return false
	}
	abridged := strings.Contains(o.Subject, " more") // the rest may have the partition
	for scope := range strings.FieldsSeq(o.Subject) {
		topic, numbers, _ := strings.Cut(strings.TrimSuffix(scope, ","), ":")
		wanted, selected := f.Only[topic]
		whole := numbers == "" || len(wanted) == 0 || abridged
		listed := func(n int32) bool { return slices.Contains(strings.Split(numbers, ","), fmt.Sprint(n)) }
		if selected && (whole || slices.ContainsFunc(wanted, listed)) {
			return true
		}
	}
	return strings.HasPrefix(o.Subject, placement.Scope{}.String())
}

// narrow removes the excluded partitions from moves, in place.
func (f HistoryFilter) narrow(moves []registry.Handover) []registry.Handover {
	for i, h := range moves {
		moves[i].Partitions = slices.DeleteFunc(h.Partitions, func(number int32) bool { return f.excludes(h.Topic, number) })
	}
	return slices.DeleteFunc(moves, func(h registry.Handover) bool { return len(h.Partitions) == 0 })
}

// past is the history of a group as its members wrote it, by revision.
type past []Entry

func readPast(g *keys.Group) (past, []error) {
	list := make(past, 0, len(g.History))
	var bad []error
	for _, kv := range g.History {
		e, err := readEntry(kv)
		if err != nil {
			bad = append(bad, err)
			continue
		}
		list = append(list, e)
	}
	slices.SortStableFunc(list, byRevision)
	return foldRestarts(list), bad
}

func readEntry(kv registry.KV) (Entry, error) {
	rec, err := registry.ParseHistory(kv)
	if err != nil {
		return Entry{}, err
	}
	e := Entry{Revision: kv.CreateRevision, Member: rec.Member, Action: rec.Action, Partitions: []PartitionName{},
		single: rec.ZooKeeper, standIn: rec.StandIn, departure: rec.Departure}
	e.Time, e.AtLatest = millis.Parse(rec.Time), rec.Late
	if o := rec.Order; o != nil {
		e.Member, e.Action, e.Order, e.Reason, e.departure = "", o.Event, o, new(history.FormatOrder(*o)), ""
		return e, nil
	}
	if history.IsDrain(e.departure) {
		e.drain, e.departure = e.departure, ""
	}
	if rec.Reason != "" {
		e.Reason = &rec.Reason
	}
	if rec.Strategy != "" {
		e.Strategy = &rec.Strategy
	}
	if rec.Snapshot != 0 {
		e.Snapshot = &rec.Snapshot
	}
	if rec.Generation <= 0 {
		e.written = &rec
	} else {
		e.record, e.Share = &rec, rec.Share
		e.Action, e.Generation, e.Members = ActionRebalanced, &rec.Generation, &rec.Members
		if rec.Consumer {
			e.Moved, e.Moves, e.Omitted = &rec.Moved, append([]registry.Handover{}, rec.Moves...), rec.Moved
			for _, h := range rec.Moves {
				e.Omitted = max(e.Omitted-len(h.Partitions), 0)
			}
		}
	}
	for topic := range rec.Partitions {
		if registry.ValidateTopicName(topic) != nil {
			return Entry{}, fmt.Errorf("history %s: %w: topic %q", kv.Key, registry.ErrRecord, topic)
		}
	}
	list := rec.PartitionList()
	e.Partitions = slices.Grow(e.Partitions, len(list))
	for _, p := range list {
		e.Partitions = append(e.Partitions, nameOf(p))
	}
	return e, nil
}

// claims is when each ownership began, by token.
func (h past) claims() map[registry.Partition]map[int64]time.Time {
	found := map[registry.Partition]map[int64]time.Time{}
	for _, e := range h {
		if e.Action != registry.ActionClaimed || e.Time == nil {
			continue
		}
		for _, name := range e.Partitions {
			p := name.partition()
			if found[p] == nil {
				found[p] = map[int64]time.Time{}
			}
			// The entry is written in the transaction that creates the owner key.
			found[p][e.Revision] = *e.Time
		}
	}
	return found
}

// last is the newest entry about each partition.
func (h past) last() map[registry.Partition]Entry {
	found := map[registry.Partition]Entry{}
	for _, e := range h {
		for _, name := range e.Partitions {
			found[name.partition()] = e
		}
	}
	return found
}
