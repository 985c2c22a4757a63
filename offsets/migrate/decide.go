package migrate

import (
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// A Command is a change of phase that the operator asks for.
type Command string

const (
	// Migrate puts a group with live members into phase dual. A group without members goes
	// straight on to phase topic, because it has no commits to watch meanwhile.
	Migrate Command = "migrate"
	// Advance moves one phase toward the topic, and Rollback one phase toward the registry.
	Advance  Command = "advance"
	Rollback Command = "rollback"
)

// A Step is the goal of one command. To is the store that must get all offsets. Final says
// that the group then stops using the other store.
type Step struct {
	To    string // registry.StorageRegistry or registry.StorageTopic
	Final bool
}

func (s Step) op() authority.Op {
	return map[Step]authority.Op{
		{registry.StorageTopic, false}:    authority.Migrate,
		{registry.StorageTopic, true}:     authority.Advance,
		{registry.StorageRegistry, false}: authority.Rollback,
		{registry.StorageRegistry, true}:  authority.FinishRollback,
	}[s]
}

// The names of refusals. A [Force] can override those that [Forceable] lists.
const (
	ByMembers     = "members"     // a live member cannot follow the migration
	ByUnusable    = "unusable"    // a store holds a value that is not an offset
	ByResets      = "resets"      // a reset has not been applied yet
	ByPhase       = "phase"       // the migration record is unreadable or contradicts the command
	ByCoordinator = "coordinator" // the topic cannot be read
	ByBrokers     = "brokers"     // no daemon is alive
	ByBackwards   = "backwards"   // offsets would go back under live members
	ByTarget      = "target"      // the target of a copy has offsets, or is migrating itself
	ByGroup       = "group"       // the group does not exist
	ByProtocol    = "protocol"    // Kafka clients are in the way, or registry members beside them
	ByKafka       = "kafka"       // the Kafka behind the daemons, or a client of it, is in the way
	ByBehind      = "behind"      // the topic lacks offsets of the registry, and the command cannot carry them
	ByAhead       = "ahead"       // the store that the group does not use has larger offsets, so it would skip records
	ByCutover     = "cutover"     // the old ZooKeeper has the group, and its newest offsets
	ByReaders     = "readers"     // a reader that never registers is at work
	ByPositions   = "positions"   // a ZooKeeper client has its own position, which differs from the group's offset
	ByNoOffset    = "no-offset"   // an idle group has no offset in a partition with records, and may or may not have read them
)

// Backwards, in a [Force], also copies an offset that is lower than the one it replaces.
// Unlike the other names, it does not override the refusal of that name.
const Backwards = ByBackwards

// Forceable returns the names that a [Force] may hold.
func Forceable() []string {
	return []string{ByMembers, ByUnusable, ByResets, ByPhase, Backwards, ByTarget, ByGroup, ByBehind, ByAhead, ByReaders, ByPositions, ByNoOffset}
}

// Force is the set of refusals that the operator overrides.
type Force map[string]bool

// A Refusal is a reason why a step cannot be taken.
type Refusal struct {
	Name string `json:"name"` // one of the By… constants
	Text string `json:"text"`
}

// Kind is the kind of an [Action].
type Kind int

const (
	Refuse  Kind = iota // nothing can be done; see Refusals
	Declare             // write Record, and go on
	Wait                // until the members in Waiting have applied the record, or, without any, for the coordinator
	Carry               // copy the offsets in Writes, and read the facts again
	Done                // nothing is left to do
)

// An Action is the next thing to do for a [Step].
type Action struct {
	Kind     Kind
	Refusals []Refusal
	Record   registry.MigrationRecord
	Waiting  []string // ids of members
	Writes   []Write
}

// A Write copies an offset to a store, provided that the store still holds Previous.
type Write struct {
	registry.Partition
	Store    string
	Offset   int64
	Epoch    offsets.Epoch // of the record before Offset
	Previous Value

	topicID uuid.UUID
	made    int64 // the create revision of the topic's record, so that a new topic of that name gets nothing
}

// StepOf returns the step that a command means in the group's current phase. ok is false if
// there is nothing to do.
func (f Facts) StepOf(c Command) (step Step, ok bool) {
	dual := f.Phase() == registry.StorageDual
	switch c {
	case Migrate:
		step = Step{To: registry.StorageTopic, Final: len(f.oldMemberIDs()) == 0 && !f.coordinated() && f.users().Reader == ""}
		if f.coordinated() && f.toward() == registry.StorageRegistry {
			step.To = registry.StorageRegistry // a Kafka group enters phase dual by a rollback, so finish that
		}
	case Advance:
		step = Step{To: registry.StorageTopic, Final: dual}
	case Rollback:
		step = Step{To: registry.StorageRegistry, Final: dual}
	}
	return step, f.RecordErr != nil || f.Phase() != step.To
}

// Decide returns the next action for a step. It returns Done only if step.To had each offset
// of the other store, or a later one, when the facts were read, or if a commit was still on
// its way there.
func Decide(f Facts, step Step, force Force, now time.Time) Action {
	if f.RecordErr == nil && f.Phase() == step.To {
		return Action{Kind: Done}
	}
	if refusals := refusals(f, step, force); len(refusals) > 0 {
		return Action{Kind: Refuse, Refusals: refusals}
	}
	if f.awaitsCoordinator(step) {
		return Action{Kind: Wait}
	}
	if writes := f.writes(step.To, force); force[Backwards] && len(f.unread) > 0 && len(writes) > 0 {
		// Lower them first. After the record, a consumer that starts would take the larger offsets.
		return Action{Kind: Carry, Writes: writes}
	}
	stamp := fmt.Sprint(now.UnixMilli())
	if f.toward() != step.To {
		// Write the record before copying any offset. From then on every commit goes to both
		// stores, so the copy stays complete.
		return Action{Kind: Declare, Record: registry.MigrationRecord{
			Version: 1, Phase: registry.StorageDual, From: opposite(step.To), To: step.To, Time: stamp,
		}}
	}
	if waiting := f.waiting(); len(waiting) > 0 {
		return Action{Kind: Wait, Waiting: waiting}
	}
	if writes := f.writes(step.To, force); len(writes) > 0 && !f.caughtUp {
		return Action{Kind: Carry, Writes: writes}
	}
	if !step.Final {
		return Action{Kind: Done}
	}
	// Check this only now, after all readable offsets have been copied.
	if bad := f.unusable(); len(bad) > 0 && !force[ByUnusable] {
		return Action{Kind: Refuse, Refusals: []Refusal{{ByUnusable, fmt.Sprintf("cannot read the offset of %s: correct or delete these keys", namesOf(bad))}}}
	}
	// The facts may be old by now, but nothing is lost: until the record changes, each commit
	// reaches both stores before it is answered.
	return Action{Kind: Declare, Record: registry.MigrationRecord{
		Version: 1, Phase: step.To, From: registry.StorageDual, Time: stamp,
	}}
}

// waiting returns the members that follow the record but have not applied it yet. Their
// commits may still go to only one store.
func (f Facts) waiting() []string {
	var list []string
	for _, m := range f.Members {
		if s := m.Storage; s != nil && s.Follows && (s.Revision < f.RecordAt || s.Offsets != f.Phase()) {
			list = append(list, m.ID)
		}
	}
	return list
}

// writes returns the offsets that a store lacks. It lowers an offset only with Backwards, or
// in a Kafka group, whose keys follow the topic.
func (f Facts) writes(store string, force Force) []Write {
	if f.classicAt != 0 {
		if store == registry.StorageTopic {
			return nil
		}
		force = Force{Backwards: true, ByUnusable: true}
	}
	var list []Write
	for _, r := range f.Rows {
		here, there := r.in(store)
		if r.Gone || f.handed[r.Partition] || there.Problem != nil || there.Offset == offsets.None {
			continue
		}
		switch {
		case here.Problem != nil && !force[ByUnusable]:
			continue
		case here.Problem == nil && here.Offset == there.Offset,
			here.Problem == nil && here.Offset > there.Offset && !force[Backwards]:
			continue
		}
		list = append(list, r.write(store))
	}
	return list
}

// epochWrites returns the offsets that a store has, but without the epoch that the other store knows.
// They are no part of writes, because a daemon of an earlier release may never store the epoch.
func (f Facts) epochWrites(store string) (list []Write) {
	if f.classicAt != 0 && store == registry.StorageTopic {
		return nil
	}
	for _, r := range f.Rows {
		here, there := r.in(store)
		lacksEpoch := here.Offset == there.Offset && here.Epoch == (offsets.Epoch{}) && there.Epoch != (offsets.Epoch{})
		if lacksEpoch && !r.Gone && !f.handed[r.Partition] {
			list = append(list, r.write(store))
		}
	}
	return list
}

// covers reports whether the store has all that it lacked in earlier facts, in which every
// member had obeyed. Later commits reach both stores before they are answered. A busy group
// always has one under way, so waiting for equal stores would never end.
func (f Facts) covers(earlier Facts, store string, force Force) bool {
	if f.RecordAt != earlier.RecordAt || f.classicAt != earlier.classicAt || !reflect.DeepEqual(f.Members, earlier.Members) {
		return false
	}
	lacked := map[registry.Partition]int64{}
	for _, w := range earlier.writes(store, force) {
		lacked[w.Partition] = w.Offset
	}
	return !slices.ContainsFunc(f.writes(store, force), func(w Write) bool {
		due, ok := lacked[w.Partition]
		return w.Previous.Problem != nil || w.Offset < w.Previous.Offset || ok && w.Previous.Offset < due
	})
}

var noGroup = Refusal{ByGroup, "there is no such group: no member, no offset in either store"}

// refusals returns the preconditions that do not hold.
func refusals(f Facts, step Step, force Force) []Refusal {
	list := f.objections(step.op(), force)
	if len(list) > 0 && list[0].Name != ByKafka {
		return list[:1] // the other checks would mislead
	}
	refuse := func(name, format string, args ...any) {
		list = append(list, Refusal{name, fmt.Sprintf(format, args...)})
	}
	if f.Brokers == 0 {
		refuse(ByBrokers, "no daemon is alive to serve the offsets topic or to commit to both stores")
	}
	if f.TopicErr != nil {
		refuse(ByCoordinator, "the topic cannot be read: %v", f.TopicErr)
	} else if !f.known() && !force[ByGroup] {
		list = append(list, noGroup)
	}
	if f.RecordErr != nil && !force[ByPhase] {
		refuse(ByPhase, "the migration record cannot be read: %v", f.RecordErr)
	}
	if to := f.toward(); f.Phase() == registry.StorageDual && to != registry.StorageRegistry && to != registry.StorageTopic && !force[ByPhase] {
		refuse(ByPhase, "the migration record says phase dual and goes to %q", to)
	}
	if !force[ByMembers] {
		for _, text := range f.misfits(step) {
			refuse(ByMembers, "%s", text)
		}
	}
	if len(f.Resets) > 0 && !force[ByResets] {
		refuse(ByResets, "resets that their owners have not applied yet: %s", namesOf(f.Resets))
	}
	if force[Backwards] && (len(f.Members) > 0 || f.coordinated()) {
		refuse(ByBackwards, "members are alive, and their next commit would undo it: stop them, or use offsets reset")
	}
	if force[Backwards] {
		list = append(list, slices.DeleteFunc(f.objections(authority.Rewind, force), func(r Refusal) bool { return r.Name != ByReaders })...)
	}
	list = append(list, f.positionRefusals(force)...)
	if len(f.unread) > 0 && !force[ByAhead] && !force[Backwards] {
		refuse(ByAhead, "%s", f.unread.describe(f.Group, f.Phase(), f.hold != nil))
	}
	if step.To == registry.StorageTopic {
		list = append(list, f.rewindRefusals(force)...)
	}
	if f.TopicErr == nil {
		if early := f.unsettled(); len(early) > 0 && !force[ByBehind] && !f.awaitsCoordinator(step) {
			refuse(ByBehind, "the coordinator has not copied the registry's offsets of %s to the topic: try again, stop the Kafka clients so that it does, "+
				"or add --force behind if the topic's are right", namesOf(early))
		}
		list = append(list, f.kafkaRefusals(step, force)...)
	}
	return list
}

// misfits describes each live member that cannot follow the step. A member without a storage
// record can, because the daemons or offsets.Manual copy its commits.
func (f Facts) misfits(step Step) []string {
	phase := registry.StorageDual
	if step.Final && f.Phase() == registry.StorageDual {
		phase = step.To
	}
	var list []string
	if phase == registry.StorageTopic && len(f.uncopied) > 0 {
		list = append(list, "the owners of "+namesOf(f.uncopied)+" commit to the registry alone, which would no longer count: stop them, or build them with the current offsets.Manual")
	}
	for _, m := range f.Members {
		switch {
		case m.Problem != nil:
			list = append(list, fmt.Sprintf("member %s: its storage record cannot be read: %v", m.ID, m.Problem))
		case m.Storage != nil && !m.Storage.Follows && m.Storage.Offsets != phase:
			list = append(list, fmt.Sprintf("member %s is set to %s and ignores the migration: restart it without offsets.storage and dual.commit.enabled, or with those of %s",
				f.label(m.ID), m.Storage.Offsets, phase))
		}
	}
	return list
}

// known reports whether the group has a record, a member or an offset.
func (f Facts) known() bool {
	return f.RecordAt != 0 || len(f.Members) > 0 || f.coordinated() || len(f.Rows) > 0 || f.checkpoints
}

// silent returns the live members without a storage record, except ZooKeeper members.
func (f Facts) silent() []string {
	var list []string
	for _, m := range f.Members {
		if m.Storage == nil && m.Problem == nil && !m.zooKeeper {
			list = append(list, m.ID)
		}
	}
	return list
}

func (f Facts) unusable() []registry.Partition {
	var list []registry.Partition
	for _, r := range f.Rows {
		if r.unusable() {
			list = append(list, r.Partition)
		}
	}
	return list
}

// Behind returns the partitions in which the store has a lower offset than the other store.
func (f Facts) Behind(store string) []registry.Partition {
	var list []registry.Partition
	for _, r := range f.Rows {
		if r.behind(store) {
			list = append(list, r.Partition)
		}
	}
	return list
}

// shownNames bounds how many partitions or members a text names.
const shownNames = 5

func namesOf(list []registry.Partition) string {
	names := make([]string, len(list))
	for i, p := range list {
		names[i] = nameInMessage(p)
	}
	return some(names)
}

func nameInMessage(p registry.Partition) string { return safetext.Partition(p.Topic, p.Number) }

// some names the first few of a list.
func some(names []string) string {
	return safetext.List(names, shownNames)
}
