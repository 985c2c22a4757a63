package migrate

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// A Topic reads and writes offsets in __consumer_offsets. When Fetch returns, the group's
// coordinator has read the migration record, and handles later commits as it says.
type Topic interface {
	// Fetch reads all offsets of a group, with their epochs.
	Fetch(ctx context.Context, group string) (map[registry.TopicPartition]Value, error)

	// Commit stores each offset whose partition still has the Previous one. It returns one
	// result for each write, in order: nil, ErrChanged or another error.
	Commit(ctx context.Context, group string, writes []Write) ([]error, error)
}

// Errors that a [Migrator] returns.
var (
	// ErrRefused means that a precondition does not hold. Result.Refusals says which.
	ErrRefused = errors.New("refused")
	// ErrUnfinished means that the run timed out. Running the command again continues it.
	ErrUnfinished = errors.New("not finished in time")
	// ErrUnusable means that the offsets of some partitions cannot be read. Run and Copy have
	// handled all others.
	ErrUnusable = errors.New("offsets that cannot be read")
	// ErrChanged means that a write was refused because the stored offset has changed.
	ErrChanged = errors.New("the offset has changed")
)

// A Migrator migrates groups. Store and Topic are required.
type Migrator struct {
	Store registry.Store
	Root  registry.Root
	// Topic should also be a [Describer], or the members of a Kafka group have no names.
	Topic Topic
	// Holder is for a cluster whose daemons run with --kafka, and nil elsewhere. Without it, a
	// migration does not notice clients that have joined the group at Kafka itself.
	Holder Holder
	// Logs goes with Holder. Without it, an idle group may move to Kafka with a partition that has no offset.
	Logs Logs

	// Now returns the time for migration records. Nil means time.Now.
	Now func() time.Time
	// Pause waits before the facts are read again. Nil means 200 ms.
	Pause func(ctx context.Context) error
	// Progress, if not nil, receives one line for each thing done.
	Progress func(text string)
	// Logger, if not nil, receives warnings about unreadable keys.
	Logger *slog.Logger
}

// pauseTime is the pause between two reads of a group. Members follow within a commit or two.
const pauseTime = 200 * time.Millisecond

// Options configures one call of [Migrator.Run], [Migrator.Copy] or [Migrator.Release].
type Options struct {
	DryRun bool // write nothing, and report what would be done
	Force  Force
	// Timeout bounds the run. Zero leaves that to the context.
	Timeout time.Duration
}

// bound applies the Timeout.
func (o Options) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	if o.Timeout > 0 {
		return context.WithTimeoutCause(ctx, o.Timeout, ErrUnfinished)
	}
	return context.WithCancel(ctx)
}

func (m *Migrator) warn(err error) {
	if m.Logger != nil {
		m.Logger.Warn("record skipped", "error", err)
	}
}

func (m *Migrator) tell(format string, args ...any) {
	if m.Progress != nil {
		m.Progress(fmt.Sprintf(format, args...))
	}
}

func (m *Migrator) now() time.Time {
	if m.Now != nil {
		return m.Now()
	}
	return time.Now()
}

func (m *Migrator) pause(ctx context.Context) error {
	if m.Pause != nil {
		return m.Pause(ctx)
	}
	pause.Sleep(ctx, pauseTime)
	return ctx.Err()
}

// Run carries out a command. If it fails after it has read the group, the Result still says
// what was done.
func (m *Migrator) Run(ctx context.Context, group string, c Command, o Options) (*Result, error) {
	ctx, cancel := o.bound(ctx)
	defer cancel()
	to := registry.StorageTopic
	if c == Rollback {
		to = registry.StorageRegistry
	}
	f, err := m.read(ctx, group, to, false)
	if err == nil && to == registry.StorageTopic && f.Phase() != to {
		f, err = m.followRewind(ctx, f, o)
	}
	if err != nil {
		return nil, err
	}
	step, any := f.StepOf(c)
	var inDoubt []cutover.Range
	movesToKafka := any && step.To == registry.StorageTopic && f.hold != nil && m.Logs != nil
	if movesToKafka && f.isIdle() && len(refusals(f, step, o.Force)) == 0 {
		if f, inDoubt, err = m.fill(ctx, f, o); err != nil {
			return nil, fmt.Errorf("check the partitions in which group %s has no offset: %w", group, err)
		}
		step, any = f.StepOf(c)
	}
	r := newResult(f, step, o.DryRun)
	switch {
	case len(inDoubt) > 0:
		r.refuse(noOffsetRefusal(group, inDoubt))
		return r, r.err()
	case c == Migrate && step.To == registry.StorageTopic && f.toward() == registry.StorageRegistry:
		r.refuse(Refusal{ByPhase, "the group is being rolled back to the registry: reverse that with advance, or finish with rollback"})
		return r, r.err()
	case !any && f.TopicErr != nil:
		r.refuse(Refusal{ByCoordinator, fmt.Sprintf("the topic cannot be read: %v", f.TopicErr)})
		return r, r.err()
	case !any && !f.known() && !o.Force[ByGroup]:
		r.refuse(noGroup)
		return r, r.err()
	case !any:
		r.look(f, step.To)
		r.finish(f)
		return r, r.err()
	case o.DryRun:
		r.foresee(f, step, foresee(f, step, o.Force, m.now()))
		return r, r.err()
	}
	err = m.walk(ctx, f, step, o.Force, r)
	return r, errors.Join(ended(ctx, group, r.stuck, err), r.err())
}

// ended adds to the error of an interrupted run what the run was waiting for.
func ended(ctx context.Context, group, stuck string, err error) error {
	switch cause := context.Cause(ctx); {
	case err == nil:
		return err
	case errors.Is(cause, ErrUnfinished):
		return fmt.Errorf("group %s: %w: %s", group, ErrUnfinished, stuck)
	case errors.Is(cause, context.Canceled):
		text := "interrupted; run it again to continue"
		if stuck != "" {
			text += ": " + stuck
		}
		return fmt.Errorf("group %s: %s (%w)", group, text, cause)
	}
	return err
}

// walk repeats reading, deciding and acting until the step is done or refused.
func (m *Migrator) walk(ctx context.Context, f Facts, step Step, force Force, r *Result) error {
	var carried *Facts // of the previous round, if it carried
	for first := true; ; first = false {
		if !first {
			var err error
			if f, err = m.read(ctx, f.Group, step.To, true); err != nil {
				return err
			}
		}
		r.look(f, step.To)
		f.caughtUp = carried != nil && f.covers(*carried, step.To, force)
		a := Decide(f, step, force, m.now())
		if f.unasked && a.Kind != Refuse {
			continue // read again, this time asking the coordinator, so that it learns of the record
		}
		var err error
		carried = nil
		switch a.Kind {
		case Refuse:
			r.refuse(a.Refusals...)
			return nil
		case Done:
			if !f.awaitsHold() {
				r.finish(f)
				return nil
			}
			r.wait("no daemon holds the group in Kafka yet, so clients there would not wait; see muster status")
			err = m.pause(ctx)
		case Declare:
			err = m.declare(ctx, f, a.Record, r)
		case Wait:
			if len(a.Waiting) > 0 {
				r.wait("member " + some(f.labels(a.Waiting)) + " has not applied the migration record yet")
			} else {
				r.wait(errLeaving.Error() + "; see muster registry doctor")
			}
			err = m.pause(ctx)
		case Carry:
			carried, err = new(f), m.carry(ctx, f, a.Writes, r)
		}
		if err != nil {
			return err
		}
	}
}

// declare writes the record, unless the record or the members have changed since they were
// read. That is not an error: the caller reads the facts again.
func (m *Migrator) declare(ctx context.Context, f Facts, rec registry.MigrationRecord, r *Result) error {
	value, err := registry.Encode(rec)
	if err != nil {
		return err
	}
	if err := m.dropStaleKeys(ctx, f, r); err != nil {
		return fmt.Errorf("delete the outdated offset keys of group %s: %w", f.Group, err)
	}
	// Once the group has left the other store, nobody reads the epochs there. An offset that has changed meanwhile has a newer one.
	if writes := f.epochWrites(rec.Phase); rec.Phase != registry.StorageDual && len(writes) > 0 {
		if _, err := m.write(ctx, f, writes); err != nil {
			return fmt.Errorf("copy the epochs of group %s to the %s: %w", f.Group, rec.Phase, err)
		}
	}
	paths := m.Root.Group(f.Group)
	t := registry.Txn{
		If: append(m.sameRules(f),
			registry.CreatedAt(paths.Mixed(), f.mixedAt),
			registry.UnmodifiedSince(paths.Joinings(), f.Revision),
			registry.UnmodifiedSince(paths.IDs(), f.Revision),
			registry.UnmodifiedSince(paths.Storages(), f.Revision),
			registry.UnmodifiedSince(paths.Resets(), f.Revision),
		),
		Then: []registry.Op{registry.Put(paths.Migration(), value, 0)},
	}
	if rec.To == registry.StorageTopic {
		// The group exists in the topic from now on. Partitions created later start at their
		// beginning.
		t.Then = append(t.Then, registry.Nested(registry.Txn{
			If:   []registry.Cond{registry.Absent(paths.Since())},
			Then: []registry.Op{registry.Put(paths.Since(), []byte(rec.Time), 0)},
		}))
	}
	res, err := m.Store.Txn(ctx, t)
	if err != nil {
		return fmt.Errorf("write the migration record of group %s: %w", f.Group, err)
	}
	if !res.Succeeded {
		r.wait("members, resets or the migration record keep changing")
		return m.pause(ctx)
	}
	r.declared(rec)
	m.tell("group %s: %s", f.Group, phaseText(rec))
	return nil
}

// sameRules returns the conditions under which the same offsets count as when f was read.
func (m *Migrator) sameRules(f Facts) []registry.Cond {
	paths := m.Root.Group(f.Group)
	return []registry.Cond{registry.ModifiedAt(paths.Migration(), f.RecordAt), registry.CreatedAt(paths.Protocol(), f.classicAt)}
}

func phaseText(rec registry.MigrationRecord) string {
	if rec.Phase == registry.StorageDual {
		return "phase dual, to the " + rec.To
	}
	return "phase " + rec.Phase
}

// carry copies offsets by compare-and-swap. The next round handles those that have changed
// meanwhile.
func (m *Migrator) carry(ctx context.Context, f Facts, writes []Write, r *Result) error {
	group := f.Group
	names := make([]registry.Partition, len(writes))
	for i, w := range writes {
		names[i] = w.Partition
	}
	r.wait("the " + writes[0].Store + " is behind on " + namesOf(names))
	errs, err := m.write(ctx, f, writes)
	if err != nil {
		return fmt.Errorf("copy offsets of group %s to the %s: %w", group, writes[0].Store, err)
	}
	var carried, changed int
	var failed []error
	for i, err := range errs {
		switch {
		case err == nil:
			r.carried(writes[i])
			carried++
		case errors.Is(err, ErrChanged):
			changed++
		default:
			failed = append(failed, fmt.Errorf("%s: %w", nameInMessage(writes[i].Partition), err))
		}
	}
	if carried > 0 {
		m.tell("group %s: %s copied to the %s", group, safetext.Count(carried, "offset"), writes[0].Store)
	}
	if len(failed) > 0 {
		return fmt.Errorf("copy offsets of group %s to the %s: %w", group, writes[0].Store, errors.Join(failed...))
	}
	if changed > 0 {
		return m.pause(ctx) // commits are under way; they are in both stores when they are answered
	}
	return nil
}

// write returns one result for each of the writes, which are all for one store.
func (m *Migrator) write(ctx context.Context, f Facts, writes []Write) ([]error, error) {
	if writes[0].Store == registry.StorageTopic {
		return m.Topic.Commit(ctx, f.Group, writes)
	}
	return m.carryToRegistry(ctx, f, writes)
}

func (m *Migrator) carryToRegistry(ctx context.Context, f Facts, writes []Write) ([]error, error) {
	paths := m.Root.Group(f.Group)
	var errs []error
	for part := range slices.Chunk(writes, registry.MaxNested) {
		var t registry.Txn
		for _, w := range part {
			key := paths.Offset(w.Partition)
			t.Then = append(t.Then, registry.Nested(registry.Txn{
				If:   append(m.sameRules(f), registry.ModifiedAt(key, w.Previous.Revision), registry.CreatedAt(m.Root.Topic(w.Topic), w.made)),
				Then: []registry.Op{registry.Put(key, registry.FormatOffset(w.Offset), 0), paths.SetEpoch(w.Partition, w.Offset, w.Epoch.Number(), w.topicID)},
			}))
		}
		res, err := m.Store.Txn(ctx, t)
		if err != nil {
			return nil, err
		}
		for _, item := range res.Items {
			if item.Txn.Succeeded {
				errs = append(errs, nil)
			} else {
				errs = append(errs, ErrChanged)
			}
		}
	}
	return errs, nil
}

// The values of Moved.Outcome.
const (
	OutcomeCarried  = "carried"
	OutcomeKept     = "kept"     // the target already has this offset or a later one
	OutcomeLeft     = "left"     // the other store is ahead, but the group no longer uses it
	OutcomeUnusable = "unusable" // a stored value is not an offset
	OutcomeGone     = "gone"     // there is no such partition
)

// Moved is the outcome of a run for one partition. An offset is nil if the store has none.
type Moved struct {
	Topic     string  `json:"topic"`
	Partition int32   `json:"partition"`
	Broker    *int32  `json:"broker"`
	Outcome   string  `json:"outcome"`
	Source    *int64  `json:"source"`
	Previous  *int64  `json:"previous"` // the target store's offset before the run
	Problem   *string `json:"problem"`

	at registry.Partition
}

// Text describes the outcome in one line.
func (v Moved) Text() string {
	name := nameInMessage(v.at)
	number := func(n *int64) string {
		if n == nil {
			return "none"
		}
		return fmt.Sprint(*n)
	}
	switch v.Outcome {
	case OutcomeCarried:
		return fmt.Sprintf("%s copied (%s -> %s)", name, number(v.Previous), number(v.Source))
	case OutcomeKept:
		return fmt.Sprintf("%s kept (%s >= %s)", name, number(v.Previous), number(v.Source))
	case OutcomeLeft:
		return fmt.Sprintf("%s skipped (%s < %s): the group no longer uses that offset", name, number(v.Previous), number(v.Source))
	case OutcomeGone:
		return fmt.Sprintf("%s skipped: there is no such partition", name)
	}
	return fmt.Sprintf("%s unusable: %s", name, *v.Problem)
}

// Result is what a run has done, or would do.
type Result struct {
	Group      string    `json:"group"`
	DryRun     bool      `json:"dry_run"`
	Before     string    `json:"before"`   // phase
	Phase      string    `json:"phase"`    // the current phase, or the one that a dry run would reach
	To         *string   `json:"to"`       // where a group in phase dual is going
	Declared   []string  `json:"declared"` // phases written, in order
	Partitions []Moved   `json:"partitions"`
	Refusals   []Refusal `json:"refusals"`
	Waiting    []string  `json:"waiting"` // dry run: the members that would have to apply the record
	Silent     []string  `json:"silent"`  // the members without a storage record
	// Unset names the partitions in which a Copy leaves the new group without an offset, although their topics have some.
	Unset []string `json:"unset,omitempty"`
	Done  bool     `json:"done"`

	moved    map[registry.Partition]Moved
	dropped  map[registry.Partition]int64 // what the keys held that dropStaleKeys has deleted
	behind   map[registry.Partition]int64 // the target's offsets that were behind when the run began
	unusable bool
	stuck    string // what the run waits for
}

func newResult(f Facts, step Step, dry bool) *Result {
	r := &Result{Group: f.Group, DryRun: dry, Before: f.Phase(), moved: map[registry.Partition]Moved{}, stuck: "the stores were not read",
		Declared: []string{}, Refusals: []Refusal{}, Waiting: []string{}, dropped: map[registry.Partition]int64{},
		behind: map[registry.Partition]int64{}}
	for _, row := range f.Rows {
		if here, there := row.in(step.To); f.TopicErr == nil && here.Offset < there.Offset {
			r.behind[row.Partition] = here.Offset
		}
	}
	r.at(f.Record, f.Phase())
	r.Silent = append([]string{}, f.silent()...)
	r.look(f, step.To)
	return r
}

func (r *Result) at(rec *registry.MigrationRecord, phase string) {
	r.Phase, r.To = phase, nil
	if rec != nil && rec.Phase == registry.StorageDual {
		r.To = &rec.To
	}
}

func (r *Result) wait(text string) { r.stuck = text }

func (r *Result) refuse(list ...Refusal) {
	r.Refusals = append(r.Refusals, list...)
	r.arrange()
}

func (r *Result) declared(rec registry.MigrationRecord) {
	r.Declared = append(r.Declared, phaseText(rec))
	r.at(&rec, rec.Phase)
}

// number is an offset for JSON, nil for none.
func number(offset int64) *int64 {
	if offset == offsets.None {
		return nil
	}
	return &offset
}

func newMoved(p registry.Partition, outcome string, source, previous int64) Moved {
	v := Moved{Topic: p.Topic, Partition: p.Number, Outcome: outcome, Source: number(source), Previous: number(previous), at: p}
	if p.Home >= 0 {
		v.Broker = &p.Home
	}
	return v
}

// look records the outcomes of the partitions that need no copy. It keeps the outcome of a
// partition that this run has copied.
func (r *Result) look(f Facts, to string) {
	r.unusable = false
	for _, row := range f.Rows {
		here, there := row.in(to)
		v := newMoved(row.Partition, "", there.Offset, here.Offset)
		problem := errors.Join(here.Problem, there.Problem)
		before, wasBehind := r.behind[row.Partition]
		switch {
		case row.Gone:
			v.Outcome = OutcomeGone
		case problem != nil:
			text := strings.ReplaceAll(problem.Error(), "\n", "; ")
			v.Outcome, v.Problem = OutcomeUnusable, &text
			r.unusable = true
		case here.Offset == offsets.None && there.Offset == offsets.None:
			continue // neither store has an offset
		case here.Offset >= there.Offset && wasBehind:
			v.Outcome, v.Previous = OutcomeCarried, number(before) // by the partition's owner
		case here.Offset >= there.Offset:
			v.Outcome = OutcomeKept
		case f.Phase() == to:
			v.Outcome = OutcomeLeft
		default:
			continue
		}
		if old, ok := r.moved[row.Partition]; !ok || old.Outcome != OutcomeCarried {
			r.moved[row.Partition] = v
		}
	}
}

func (r *Result) carried(w Write) {
	v := newMoved(w.Partition, OutcomeCarried, w.Offset, w.Previous.Offset)
	if old, ok := r.moved[w.Partition]; ok && old.Outcome == OutcomeCarried {
		v.Previous = old.Previous
	} else if before, ok := r.dropped[w.Partition]; ok {
		v.Previous = number(before)
		if before == w.Offset {
			v.Outcome = OutcomeKept
		}
	}
	r.moved[w.Partition] = v
}

func (r *Result) finish(f Facts) {
	r.at(f.Record, f.Phase())
	r.Done = true
	r.arrange()
}

// foresee records the actions of a dry run as if they were done.
func (r *Result) foresee(f Facts, step Step, actions []Action) {
	for _, a := range actions {
		switch a.Kind {
		case Refuse:
			r.refuse(a.Refusals...)
		case Declare:
			r.declared(a.Record)
		case Wait:
			r.Waiting = append(r.Waiting, a.Waiting...)
		case Carry:
			for _, w := range a.Writes {
				r.carried(w)
			}
		case Done:
			r.Done = true
		}
	}
	r.arrange()
}

func (r *Result) arrange() {
	r.Partitions = make([]Moved, 0, len(r.moved))
	for _, v := range r.moved {
		r.Partitions = append(r.Partitions, v)
	}
	slices.SortFunc(r.Partitions, func(a, b Moved) int { return registry.ComparePartitions(a.at, b.at) })
}

func refusedError(group string, list []Refusal) error {
	texts := make([]string, len(list))
	for i, one := range list {
		texts[i] = one.Text + " (" + one.Name + ")"
	}
	return fmt.Errorf("group %s: %w: %s", group, ErrRefused, strings.Join(texts, "; "))
}

// err returns why the run has not done everything, or nil.
func (r *Result) err() error {
	r.arrange()
	if len(r.Refusals) > 0 {
		return refusedError(r.Group, r.Refusals)
	}
	if r.Done && r.unusable {
		var names []registry.Partition
		for _, v := range r.Partitions {
			if v.Outcome == OutcomeUnusable {
				names = append(names, v.at)
			}
		}
		return fmt.Errorf("group %s: %w: %s; all other offsets were handled", r.Group, ErrUnusable, namesOf(names))
	}
	return nil
}
