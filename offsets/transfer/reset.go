package transfer

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Aim tells what offset a partition is to get. ok is false if there is none, and why
// says so, or what is special about the offset.
type Aim func(at Place) (to int64, ok bool, why string)

// Place is a partition that a reset is about.
type Place struct {
	registry.Partition
	Position   *int64 // of the group, in the store that it reads; nil for none
	Start, End int64  // of the log
	Timed      int64  // offset of the first record from Reset.Time on; -1 for none

	timeDoubt string // why the age of some records around Timed is unknown
	doubt     string // why Position may not be the group's own
	lostFrom  *int64 // where the log has lost records that the group has not gone back to, or nil
	into      Which  // the stores that the reset writes
	open      int64  // how many offsets before End the oldest open transaction begins
	// named, if not nil, receives an offset that the user has named. Only such an offset can be a checkpoint.
	named *int64
}

// exactly returns the result of an Aim whose offset does not depend on the log.
func (at Place) exactly(offset int64, why string) (int64, bool, string) {
	if at.named != nil {
		*at.named = offset
	}
	return offset, true, why
}

// ToEarliest aims at the start of each log.
func ToEarliest(at Place) (int64, bool, string) { return at.Start, true, "" }

// ToLatest aims at the end of each log, or at the start of its oldest open transaction, of which
// the group would otherwise read only a part.
func ToLatest(at Place) (int64, bool, string) {
	if at.open > 0 {
		return at.End - at.open, true, "an open transaction begins there"
	}
	return at.End, true, ""
}

// ToOffset aims at one offset. Like FromLines, it also sets the checkpoint of a partition
// that has neither a log nor an owner.
func ToOffset(offset int64) Aim {
	return func(at Place) (int64, bool, string) { return at.exactly(offset, "") }
}

// ToTime aims at the first record from Reset.Time on. If the Asker is a groupapi.Client, records
// without a timestamp count as from that time on, unless an older record follows them.
func ToTime(at Place) (int64, bool, string) {
	if at.Timed < 0 {
		return at.End - at.open, true, cmp.Or(at.timeDoubt, "no record is at or after that time, so the end of the log is used")
	}
	return at.Timed, true, at.timeDoubt
}

// timedStarts are the places of a time in some logs.
type timedStarts struct {
	found map[registry.TopicPartition]groupapi.TimedStart
	err   error // why some are missing, if that is known
}

// askTime searches the logs whose ends are known.
func askTime(ctx context.Context, logs Asker, known extents, at *time.Time) (t timedStarts) {
	if at == nil || len(known.ends) == 0 {
		return t
	}
	t.found, t.err = logs.TimedStarts(ctx, slices.Collect(maps.Keys(known.ends)), *at)
	return t
}

// ShiftBy aims so many records before (below 0) or after where the group is.
func ShiftBy(n int64) Aim {
	return func(at Place) (int64, bool, string) {
		if at.Position == nil {
			return 0, false, "there is no committed offset to shift"
		}
		if at.doubt != "" {
			return 0, false, at.doubt
		}
		to := *at.Position + n
		if n > 0 && to < *at.Position { // beyond what a number can hold
			to = at.End
		}
		if n != 0 && at.lostFrom != nil && to > *at.lostFrom {
			return 0, false, fmt.Sprintf("the log has lost its records from offset %d, so the group would skip the new ones: "+
				"go back with %s, or first confirm its offset with --shift-by 0", *at.lostFrom, keys.ResetFlag(*at.lostFrom))
		}
		return to, true, ""
	}
}

// FromLines aims at what lines of the group say, and at no partition without one.
// Of several lines for a partition it prefers those of a store that is reset, then those of
// the current home, then the larger of two stores, and then the last.
func FromLines(group string, lines []Line) (Aim, []Selection) {
	wanted := map[registry.TopicPartition][]Line{}
	var chosen []Selection
	for _, l := range lines {
		if l.Group == group {
			p := registry.TopicPartition{Topic: l.Topic, Number: l.Partition}
			wanted[p] = append(wanted[p], l)
			chosen = append(chosen, Selection{Topic: l.Topic, Numbers: []int32{l.Partition}})
		}
	}
	return func(at Place) (int64, bool, string) {
		list := wanted[onTopic(at.Partition)]
		if len(list) == 0 {
			return 0, false, "the file has no line for it"
		}
		best, why := list[0], ""
		for _, l := range list[1:] {
			if l.Offset != best.Offset {
				why = "the file has several offsets for it"
			}
			if d := at.rank(l) - at.rank(best); d > 0 || d == 0 && (l.Store == best.Store || l.Offset > best.Offset) {
				best = l
			}
		}
		return at.exactly(best.Offset, why)
	}, chosen
}

// rank is higher for a line that fits the place better.
func (at Place) rank(l Line) (n int) {
	if l.Store == registry.StorageRegistry && at.into.Registry || l.Store == registry.StorageTopic && at.into.Topic {
		n += 2
	}
	if l.Broker == nil || *l.Broker == at.Home {
		n++
	}
	return n
}

// Selection is a topic, or some of its partitions.
type Selection struct {
	Topic   string
	Numbers []int32 // none: all
}

// Reset is what a group's offsets are to become.
type Reset struct {
	Group      string
	Aim        Aim
	Time       *time.Time  // for ToTime
	Only       []Selection // none: all partitions that the group has to do with
	Store      Which       // none: where the group keeps its offsets
	Clamp      bool        // short for UseNearest
	OutOfRange OutOfRange
	// ToPosition takes the place of Aim. It makes the position of a ZooKeeper client the group's offset,
	// and leaves the partitions without one. That client may be running.
	ToPosition bool
}

// How is by what a partition gets its new offset.
type How string

// Ways.
const (
	HowWrite   How = "write"   // straight into the stores: nobody owns it
	HowAsk     How = "ask"     // its owner is asked to go on from there, and commits it
	HowRefused How = "refused" // not at all; then nothing else is done either
	HowLeft    How = "left"    // not at all, since its topic is gone or has no log, or it has no position to adopt
)

// Change is what becomes of one store's offset. Nil is none.
type Change struct {
	Before *int64 `json:"before"`
	After  *int64 `json:"after"`
	Write  bool   `json:"write"` // false: the store is left as it is
}

// PlanRow is what is to become of one partition, and after Execute what has.
type PlanRow struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Broker    *int32 `json:"broker"`
	LogStart  *int64 `json:"log_start"`
	LogEnd    *int64 `json:"log_end"`

	Registry Change  `json:"in_registry"`
	InTopic  Change  `json:"in_topic"`
	How      How     `json:"how"`
	Owner    *string `json:"owner"`
	Note     *string `json:"note"`
	// Outcome is nil before Execute.
	Outcome *Outcome `json:"outcome"`
	// Position is nil unless a ZooKeeper client has or gets its own position in the partition.
	Position *Change `json:"position,omitempty"`

	place registry.Partition
	// garbage tells that its key in the registry holds no offset, so that no owner can begin.
	garbage bool
	ask     *int64 // what its owner is asked for; nil if it cannot be asked
	seen    int64  // revision of the registry's offset
	inTopic int64  // what stood in the topic when it was read last; offsets.None for none
	outside bool   // it is refused for an offset outside the log
	stale   bool   // another offset stands in the topic
	open    int64  // as in Place
	token   int64  // of its owner; 0 for none

	lease registry.LeaseID // of its owner
	node  *keys.OffsetNode // if Position is set

	checkpoint bool   // its topic has no log
	copied     bool   // the coordinator copies the write to the topic to its key
	position   *int64 // the offset that counted before, if copied is set
}

func (r *PlanRow) note(text string) {
	if text == "" {
		return
	}
	if r.Note != nil {
		text = *r.Note + "; " + text
	}
	r.Note = &text
}

func (r *PlanRow) refuse(why string) {
	r.How = HowRefused
	r.Registry.Write, r.InTopic.Write = false, false
	r.note(why)
}

// Plan is a reset, or the undoing of one, that is worked out and not done.
type Plan struct {
	Group    string    `json:"group"`
	Store    string    `json:"store"` // registry, topic or both
	Members  int       `json:"members"`
	Executed bool      `json:"executed"`
	Rows     []PlanRow `json:"partitions"`
	// NewGroup is set if the stores that were read hold nothing of the group.
	NewGroup bool `json:"new_group,omitempty"`
	// Time is Reset.Time in UTC, as in RFC 3339.
	Time string `json:"time,omitempty"`
	// Share is set by PlanShareReset.
	Share bool `json:"share,omitempty"`

	brokers  *groupapi.Client // of a share group
	paths    registry.GroupPaths
	uses     Which            // stores that the group keeps its offsets in
	storages map[string]Which // those of members that tell, by id
	movedAt  int64            // revision of the group's migration record, 0 if there is none
	undoes   bool             // the last reset
	// lostLogs are the group's marks. An undo has none, because it may bring back an offset of a lost log.
	lostLogs []keys.Key[keys.LostLog]
	// Only an undo has losses, and undoneAt, the time of the reset that it undoes in milliseconds.
	losses   map[keys.LogID]keys.Losses
	undoneAt int64
	topics   map[string]registry.TopicRecord

	zooKeeper bool // a row is refused because a ZooKeeper member owns it
	facts     authority.Facts
	permitted []registry.Cond
}

// commitsTo are the stores that an owner commits to.
func (p *Plan) commitsTo(r *PlanRow) Which {
	if r.Owner == nil {
		return Which{}
	}
	thread := *r.Owner
	if w, ok := p.storages[thread[:max(0, strings.LastIndexByte(thread, '-'))]]; ok {
		return w
	}
	return p.uses
}

func (g *groupOffsets) plan(store Which) *Plan {
	return &Plan{Group: g.group, Store: store.String(), Members: len(g.members), Rows: []PlanRow{},
		paths: g.paths, topics: g.topics, uses: g.uses(), storages: g.storages, movedAt: g.movedAt, facts: g.facts, permitted: g.permitted}
}

// Refused tells how many rows are.
func (p *Plan) Refused() int {
	n := 0
	for _, r := range p.Rows {
		if r.How == HowRefused {
			n++
		}
	}
	return n
}

// Err returns ErrRefused if any row is refused, or with ErrUnregistered.
func (p *Plan) Err() error {
	if _, err := permit(p.facts, authority.Reset); err != nil {
		return fmt.Errorf("%w, or add --force readers", err)
	}
	if p.Refused() == 0 {
		return nil
	}
	err := fmt.Errorf("%d of %s: %w", p.Refused(), safetext.Count(len(p.Rows), "partition"), ErrRefused)
	if p.zooKeeper {
		err = fmt.Errorf("%w: %w", err, errZooKeeperOwner)
	}
	if slices.ContainsFunc(p.Rows, func(r PlanRow) bool { return r.outside }) {
		return fmt.Errorf("%w: an offset is %w", err, ErrOutOfRange)
	}
	return err
}

// Todo are the rows that something is done about.
func (p *Plan) Todo() (rows []*PlanRow) {
	for i := range p.Rows {
		if r := &p.Rows[i]; r.How != HowLeft {
			rows = append(rows, r)
		}
	}
	return rows
}

// PlanReset works a reset out; nothing is written. Records that cannot be read are left
// out and returned.
func (s Stores) PlanReset(ctx context.Context, r Reset, logs Asker) (*Plan, []error, error) {
	g, err := s.loadStable(ctx, r.Group)
	if err != nil {
		return nil, nil, err
	}
	if g.inKafka, err = s.inKafka(ctx); err != nil {
		return nil, nil, err
	}
	return s.planReset(ctx, g, r, logs)
}

func (s Stores) planReset(ctx context.Context, g *groupOffsets, r Reset, logs Asker) (*Plan, []error, error) {
	var selected []string
	for _, sel := range r.Only {
		selected = append(selected, sel.Topic)
	}
	if err := g.addTopics(ctx, s, selected); err != nil {
		return nil, g.bad, err
	}
	chosen, err := g.choose(r.Only)
	if err != nil {
		return nil, g.bad, err
	}
	if len(chosen) == 0 {
		return nil, g.bad, fmt.Errorf("group %s: %w; choose the topics with --topic", r.Group, ErrNotFound)
	}
	into := r.Store
	if into == (Which{}) {
		into = g.uses()
	}
	if g.onlyCheckpoints(chosen) {
		into = Which{Registry: true}
	}
	if into.Topic && s.Topic == nil && !s.Unborn {
		return nil, g.bad, fmt.Errorf("reset offsets in the topic: %w", ErrNoTopic)
	}
	known := askLogs(ctx, logs, g.withLogs(chosen))
	stable := stableEnds(ctx, logs, known)
	timed := askTime(ctx, logs, known, r.Time)
	plan := g.plan(into)
	plan.NewGroup, plan.lostLogs = g.empty(), g.lostLogs
	if r.ToPosition {
		plan.IgnoreReaders() // their commits count from then on
	}
	if r.Time != nil {
		plan.Time = r.Time.UTC().Format(time.RFC3339Nano)
	}
	for _, p := range chosen {
		row := g.planRow(p, known)
		if g.hasCheckpoints(p.Topic) {
			g.resetCheckpoint(&row, r)
			plan.Rows = append(plan.Rows, row)
			continue
		}
		if end, ok := stable[onTopic(p)]; ok && row.LogEnd != nil {
			row.open = max(*row.LogEnd-end, 0)
		} else {
			row.LogEnd = nil
		}
		to, ok := g.aim(&row, r, timed)
		if ok {
			row.Registry = Change{row.Registry.Before, &to, into.Registry}
			row.InTopic = Change{row.InTopic.Before, &to, into.Topic}
			row.ask = &to
			g.planKeyCopy(&row)
			if r.Store == (Which{}) {
				row.lower(to, g.inUse())
			} else {
				row.warn(to)
			}
			g.planPosition(&row, nil)
		}
		plan.Rows = append(plan.Rows, row)
	}
	return plan, g.bad, s.refuseZooKeeperOwners(ctx, plan)
}

// planKeyCopy adds to a row what the coordinator will write to its key, so that the plan shows it and
// an undo can restore the key.
func (g *groupOffsets) planKeyCopy(r *PlanRow) {
	hasKey := r.Registry.Before != nil || r.Registry.Write
	if !g.keysFollowTopic() || !hasKey || !r.InTopic.Write || r.InTopic.After == nil {
		return
	}
	r.copied = true
	r.position = g.position(r.place)
	if !r.Registry.Write {
		r.Registry.After, r.Registry.Write = r.InTopic.After, true
	}
}

// lower has a store that the group does not use hold no more than the new offset: the
// larger of both counts while a group moves, so that it would be back where it was.
func (r *PlanRow) lower(to int64, inUse Which) {
	for _, c := range []struct {
		*Change
		used bool
	}{{&r.Registry, inUse.Registry}, {&r.InTopic, inUse.Topic}} {
		if !c.Write && !c.used && c.Before != nil && *c.Before > to {
			c.After, c.Write = &to, true
			r.note("the offset in the store that the group does not use is lowered too")
		}
	}
}

// warn tells of a larger offset in a store that was not named.
func (r *PlanRow) warn(to int64) {
	for store, c := range map[string]Change{registry.StorageRegistry: r.Registry, registry.StorageTopic: r.InTopic} {
		if !c.Write && c.Before != nil && *c.Before > to {
			r.note(fmt.Sprintf("the larger offset in the %s stays, and wins if the group migrates", store))
		}
	}
}

// choose lists the partitions that a reset is about.
func (g *groupOffsets) choose(only []Selection) ([]registry.Partition, error) {
	if len(only) == 0 {
		return g.partitions(), nil
	}
	chosen := map[registry.Partition]bool{}
	for _, sel := range only {
		rec, ok := g.topics[sel.Topic]
		if !ok {
			return nil, fmt.Errorf("topic %s does not exist: %w", sel.Topic, ErrRefused)
		}
		if len(sel.Numbers) == 0 {
			for _, p := range rec.List(sel.Topic) {
				chosen[p] = true
			}
		}
		for _, n := range sel.Numbers {
			p, ok := homeOf(g.topics, sel.Topic, n)
			if !ok {
				return nil, fmt.Errorf("topic %s has %s, and no number %d: %w", sel.Topic, safetext.Count(len(rec.Partitions), "partition"), n, ErrRefused)
			}
			chosen[p] = true
		}
	}
	var list []registry.Partition
	for p := range chosen {
		list = append(list, p)
	}
	slices.SortFunc(list, registry.ComparePartitions)
	return list, nil
}

func (g *groupOffsets) planRow(p registry.Partition, known extents) PlanRow {
	before := g.before(p)
	row := PlanRow{Topic: p.Topic, Partition: p.Number, How: HowWrite, place: p, seen: max(g.registry[p].Revision, g.emptyKeys[p]),
		inTopic: offsets.None, Registry: Change{Before: before.registry}, InTopic: Change{Before: before.topic}}
	if before.topic != nil {
		row.inTopic = *before.topic
	}
	if p.Home != noHome {
		row.Broker = &p.Home
	}
	if start, ok := known.starts[onTopic(p)]; ok {
		row.LogStart = &start
	}
	if end, ok := known.ends[onTopic(p)]; ok {
		row.LogEnd = &end
	}
	if revision, ok := g.unreadable[p]; ok {
		row.seen, row.garbage = revision, true
		row.note("the value in the registry is not an offset")
	}
	if o, ok := g.owners[p]; ok {
		row.How, row.Owner, row.token, row.lease = HowAsk, &o.Thread, o.Token, g.leases[p]
	}
	return row
}

// aim finds the offset for a row, or says in the row why there is none.
func (g *groupOffsets) aim(row *PlanRow, r Reset, timed timedStarts) (to int64, ok bool) {
	_, exists := g.topics[row.Topic]
	own := g.unregistered.Position(row.place)
	switch {
	case !exists:
		row.How = HowLeft
		row.note("its topic does not exist")
		return 0, false
	case r.ToPosition && own == nil:
		row.How = HowLeft
		row.note("no ZooKeeper client has its own position there")
		return 0, false
	case row.LogStart == nil || row.LogEnd == nil:
		row.refuse("no broker reports its log")
		return 0, false
	case r.ToPosition:
		r.Aim = ToOffset(*own)
	}
	at := Place{Partition: row.place, Position: g.position(row.place), Start: *row.LogStart, End: *row.LogEnd, Timed: -1, open: row.open, into: cmp.Or(r.Store, g.current())}
	if n := g.unreadBefore(row, at.Position); n > 0 && at.into.Registry && at.into.Topic {
		at.doubt = fmt.Sprintf("Kafka is %s ahead of the registry: choose the offset to shift with --store registry or --store topic", safetext.Count(int(n), "record"))
	}
	if r.Store == (Which{}) && g.ownPosition(row.place) != nil {
		at.doubt = "a ZooKeeper client has its own position: adopt it with --to-position first, or shift the group's offset with --store"
	}
	if mark, marked := g.marks[row.place]; marked && mark.IsOf(g.topics[row.Topic].TopicID) && position.Value(at.Position) > mark.End {
		at.lostFrom = &mark.End
	}
	if r.Time != nil {
		start, found := timed.found[onTopic(row.place)]
		if !found {
			row.refuse("no broker reports its offset at that time")
			if timed.err != nil {
				row.note(safetext.Abridge(timed.err.Error(), 200))
			}
			return 0, false
		}
		at.Timed, at.timeDoubt = start.Offset, start.Doubt
	}
	to, ok, why := r.Aim(at)
	if !ok {
		row.refuse(why)
		return 0, false
	}
	row.note(why)
	if r.Clamp {
		r.OutOfRange = UseNearest
	}
	return row.confine(to, r.OutOfRange)
}

// confine returns what to write for offset, or refuses the row. Its log must be known.
func (r *PlanRow) confine(offset int64, choice OutOfRange) (int64, bool) {
	to, note, err := choice.resolve(offset, *r.LogStart, *r.LogEnd)
	r.outside = err != nil
	if r.outside {
		r.refuse(note)
	} else {
		r.note(note)
	}
	return to, !r.outside
}

// unreadBefore returns how many records before the offset that counts may be unread, because a client
// of Kafka may have committed that offset.
func (g *groupOffsets) unreadBefore(r *PlanRow, counts *int64) int64 {
	inRegistry := position.Value(r.Registry.Before)
	if !g.inKafka || position.Value(counts) <= inRegistry {
		return 0
	}
	return g.positions.Unread(r.place, inRegistry, r.inTopic, true)
}

// position returns the offset that counts for a partition, or nil.
func (g *groupOffsets) position(p registry.Partition) *int64 {
	b := g.before(p)
	if g.share {
		return b.topic
	}
	return b.choose(g.positions.Rule(p, position.Value(b.topic)))
}

// choose returns the offset that counts by a rule, or nil.
func (b pair) choose(rule position.Rule) *int64 {
	if _, store := rule.Apply(position.Value(b.registry), position.Value(b.topic)); store == registry.StorageTopic {
		return b.topic
	}
	return b.registry
}

// noResetError is ErrNotFound for callers. It has its own text, because the group may well have offsets.
type noResetError struct{}

func (noResetError) Error() string { return "no reset is recorded" }
func (noResetError) Unwrap() error { return ErrNotFound }

// PlanUndo works out how the last reset of a group is undone; nothing is written.
func (s Stores) PlanUndo(ctx context.Context, group string, logs Asker, choice OutOfRange) (*Plan, *registry.LastReset, error) {
	g, err := s.loadStable(ctx, group)
	if err != nil {
		return nil, nil, err
	}
	if g.last == nil {
		return nil, nil, fmt.Errorf("undo the last reset of group %s: %w", group, noResetError{})
	}
	if len(g.last.Topic) > 0 && s.Topic == nil {
		return nil, nil, fmt.Errorf("undo the last reset of group %s: %w", group, ErrNoTopic)
	}
	inRegistry, err := kept(g.paths, g.last.Registry)
	if err != nil {
		return nil, nil, err
	}
	inTopic, err := kept(g.paths, g.last.Topic)
	if err != nil {
		return nil, nil, err
	}
	positions, err := kept(g.paths, g.last.Positions)
	if err != nil {
		return nil, nil, err
	}
	all := map[registry.Partition]bool{}
	for p := range inRegistry {
		all[p] = true
	}
	for p := range inTopic {
		all[p] = true
	}
	var chosen []registry.Partition
	for p := range all {
		chosen = append(chosen, p)
	}
	slices.SortFunc(chosen, registry.ComparePartitions)
	remade, err := s.remade(ctx, chosen, g.lastAt)
	if err != nil {
		return nil, nil, err
	}
	uses := g.uses()
	if uses.Topic && s.Topic == nil && !s.Unborn && !g.onlyCheckpoints(chosen) {
		return nil, nil, fmt.Errorf("undo the last reset of group %s: %w", group, ErrNoTopic)
	}
	known := askLogs(ctx, logs, g.withLogs(chosen))
	plan := g.plan(Which{len(inRegistry) > 0, len(inTopic) > 0})
	plan.undoes = true
	plan.undoneAt, _ = strconv.ParseInt(g.last.Time, 10, 64) // without a time, the reset counts as older than any loss
	if plan.losses, err = s.readLosses(ctx); err != nil {
		return nil, nil, err
	}
	for _, p := range chosen {
		row := g.planRow(p, known)
		if why := remade[p.Topic]; why != "" {
			row.How = HowLeft
			row.note(why)
			plan.Rows = append(plan.Rows, row)
			continue
		}
		if g.hasCheckpoints(p.Topic) {
			g.planCheckpoint(&row, inRegistry[p])
			plan.Rows = append(plan.Rows, row)
			continue
		}
		into := g.current()
		if g.migration != nil && g.movedAt < g.lastAt && row.How != HowAsk { // no store has come into use since
			into = Which{into.Registry && has(inRegistry, p), into.Topic && has(inTopic, p)}
		}
		row.undo(into, saved{inRegistry[p], has(inRegistry, p)}, saved{inTopic[p], has(inTopic, p)})
		row.confineUndo(choice)
		g.planKeyCopy(&row)
		if row.ask != nil && row.How != HowRefused {
			row.lower(*row.ask, g.inUse())
		}
		g.planPosition(&row, positions[p])
		plan.Rows = append(plan.Rows, row)
	}
	return plan, g.last, s.refuseZooKeeperOwners(ctx, plan)
}

// saved is what one store is to have again.
type saved struct {
	offset *int64
	kept   bool // false: the store was left as it was
}

// undo gives back what was kept. Where the group goes on is what the store had that it
// uses; a store that has come into use since gets that, too.
func (r *PlanRow) undo(uses Which, inRegistry, inTopic saved) {
	switch {
	case !uses.Topic && inRegistry.kept:
		r.ask = inRegistry.offset
	case !uses.Registry && inTopic.kept:
		r.ask = inTopic.offset
	default:
		r.ask = pair{inRegistry.offset, inTopic.offset}.choose(position.Larger)
	}
	if uses.Registry && !inRegistry.kept && r.ask != nil {
		inRegistry = saved{r.ask, true}
	}
	if uses.Topic && !inTopic.kept && r.ask != nil {
		inTopic = saved{r.ask, true}
	}
	r.Registry.After, r.Registry.Write = inRegistry.offset, inRegistry.kept
	r.InTopic.After, r.InTopic.Write = inTopic.offset, inTopic.kept
	if r.ask == nil && r.How == HowAsk {
		r.refuse("it had no offset before, and a running owner cannot delete its offset: stop the group first")
	}
}

// confineUndo compares the offset that the group returns to with the log.
func (r *PlanRow) confineUndo(choice OutOfRange) {
	if r.ask == nil {
		return
	}
	if r.LogStart == nil || r.LogEnd == nil {
		r.note("not compared with the log, which no broker reported")
		return
	}
	if to, ok := r.confine(*r.ask, choice); ok && to != *r.ask {
		r.ask = &to
		for _, c := range []*Change{&r.Registry, &r.InTopic} {
			if c.After != nil {
				c.After = &to
			}
		}
	}
}

// remade says of topics why what was kept at a revision says nothing of them: they are
// gone, or others have their names by now.
func (s Stores) remade(ctx context.Context, list []registry.Partition, since int64) (map[string]string, error) {
	why := map[string]string{}
	for _, p := range list {
		if _, asked := why[p.Topic]; asked {
			continue
		}
		kv, _, err := registry.GetKey(ctx, s.Registry, s.Root.Topic(p.Topic))
		switch {
		case err != nil:
			return nil, fmt.Errorf("look for topic %s: %w", p.Topic, err)
		case kv == nil || s.goneFromKafka(*kv):
			why[p.Topic] = "its topic does not exist"
		case kv.CreateRevision > since:
			why[p.Topic] = "its topic has been deleted and created again"
		default:
			why[p.Topic] = ""
		}
	}
	return why, nil
}

func has[V any](m map[registry.Partition]V, p registry.Partition) bool { _, ok := m[p]; return ok }

// kept reads one store's part of a LastReset.
func kept(paths registry.GroupPaths, store map[string]map[string]*int64) (map[registry.Partition]*int64, error) {
	found := map[registry.Partition]*int64{}
	for topic, list := range store {
		for name, offset := range list {
			p, err := paths.ParsePartition(paths.TopicOffsets(topic) + name)
			if err != nil {
				return nil, fmt.Errorf("last reset: %w", err)
			}
			found[p] = offset
		}
	}
	return found, nil
}

// Outcome is what became of a row.
type Outcome string

// Outcomes.
const (
	OutcomeWritten    Outcome = "written"
	OutcomeObeyed     Outcome = "obeyed"     // by its owner
	OutcomeUnanswered Outcome = "unanswered" // its owner did not in time; the request is withdrawn
	OutcomeChanged    Outcome = "changed"    // somebody else has committed meanwhile; left as it is
	OutcomeFailed     Outcome = "failed"     // the note says why
)
