package migrate

import (
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Command is what the operator asks for.
type Command string

const (
	// Migrate brings a group with live members into phase dual, and one without to the
	// topic, since there is nobody whose commits could be watched meanwhile.
	Migrate Command = "migrate"
	// Advance goes one phase on toward the topic, Rollback one back toward the registry.
	Advance  Command = "advance"
	Rollback Command = "rollback"
)

// Step is one passage of the procedure: the store that is to hold everything, and
// whether the other one is given up then.
type Step struct {
	To    string // registry.StorageRegistry or registry.StorageTopic
	Final bool
}

// Names of refusals. Force overrides those in Forceable.
const (
	ByMembers     = "members"     // a live member cannot go along
	ByUnusable    = "unusable"    // a store holds what is no offset
	ByResets      = "resets"      // a reset is not obeyed yet
	ByPhase       = "phase"       // the record is not as it should be
	ByCoordinator = "coordinator" // the topic cannot be read
	ByBrokers     = "brokers"     // no daemon is alive
	ByBackwards   = "backwards"   // offsets would go back under live members
	ByTarget      = "target"      // the group of another name has offsets, or is under way itself
	ByGroup       = "group"       // nobody knows the group
	ByProtocol    = "protocol"    // the group has members of Kafka's group protocol
)

// Backwards is not the name of a refusal that can be overridden but of what is never
// done unless it is said: the target's offsets become the source's where they are ahead.
const Backwards = ByBackwards

// Forceable are the names that Force may hold.
func Forceable() []string {
	return []string{ByMembers, ByUnusable, ByResets, ByPhase, Backwards, ByTarget, ByGroup}
}

// Force is what the operator overrides, by name.
type Force map[string]bool

// Refusal is why a step is not taken.
type Refusal struct {
	Name string `json:"name"` // one of the By… constants
	Text string `json:"text"`
}

// Kind says what an Action is.
type Kind int

const (
	Refuse  Kind = iota // nothing can be done; see Refusals
	Declare             // write Record, and go on
	Wait                // until the members in Waiting obey the record
	Carry               // write Writes, and look again
	Done                // nothing is left to do
)

// Action is what is to be done next.
type Action struct {
	Kind     Kind
	Refusals []Refusal
	Record   registry.MigrationRecord
	Waiting  []string // ids of members
	Writes   []Write
}

// Write is an offset to be carried into a store, where it replaces exactly Previous.
type Write struct {
	registry.Partition
	Store    string
	Offset   int64
	Previous Value

	made int64 // create-revision of the topic's record: nothing is carried to another topic of its name
}

// StepOf is what a command means for a group as it stands. ok is false if there is
// nothing to do.
func (f Facts) StepOf(c Command) (step Step, ok bool) {
	dual := f.Phase() == registry.StorageDual
	switch c {
	case Migrate:
		step = Step{To: registry.StorageTopic, Final: len(f.Members) == 0}
	case Advance:
		step = Step{To: registry.StorageTopic, Final: dual}
	case Rollback:
		step = Step{To: registry.StorageRegistry, Final: dual}
	}
	return step, f.RecordErr != nil || f.Phase() != step.To
}

// Decide tells what is to be done next for a step. When it is Done for facts, every
// offset of the other store, or a later one, was in step.To when they were read, or was
// still on its way there.
func Decide(f Facts, step Step, force Force, now time.Time) Action {
	if f.RecordErr == nil && f.Phase() == step.To {
		return Action{Kind: Done}
	}
	if refusals := refusals(f, step, force); len(refusals) > 0 {
		return Action{Kind: Refuse, Refusals: refusals}
	}
	stamp := fmt.Sprint(now.UnixMilli())
	if f.toward() != step.To {
		// The record comes before the first offset is carried: from here on nothing is
		// committed to one store alone, so that what was carried stays complete.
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
	// Only now: what can be read has been carried.
	if bad := f.unusable(); len(bad) > 0 && !force[ByUnusable] {
		return Action{Kind: Refuse, Refusals: []Refusal{{ByUnusable, fmt.Sprintf("cannot read the offset of %s: correct or delete these keys", namesOf(bad))}}}
	}
	// Who pauses here after these facts were read loses nothing: until the record
	// changes, each commit is in both stores before it is answered.
	return Action{Kind: Declare, Record: registry.MigrationRecord{
		Version: 1, Phase: step.To, From: registry.StorageDual, Time: stamp,
	}}
}

// waiting are the members that follow the record and have not obeyed it yet: what they
// commit may still go to one store alone.
func (f Facts) waiting() []string {
	var list []string
	for _, m := range f.Members {
		if s := m.Storage; s != nil && s.Follows && (s.Revision < f.RecordAt || s.Offsets != f.Phase()) {
			list = append(list, m.ID)
		}
	}
	return list
}

// writes are the offsets that a store lacks. Forward only, unless forced.
func (f Facts) writes(store string, force Force) []Write {
	var list []Write
	for _, r := range f.Rows {
		here, there := r.in(store)
		if r.Gone || there.Problem != nil || there.Offset == offsets.None {
			continue
		}
		switch {
		case here.Problem != nil && !force[ByUnusable]:
			continue
		case here.Problem == nil && here.Offset == there.Offset,
			here.Problem == nil && here.Offset > there.Offset && !force[Backwards]:
			continue
		}
		list = append(list, Write{Partition: r.Partition, Store: store, Offset: there.Offset, Previous: here, made: r.made})
	}
	return list
}

// covers reports whether the store has all that it lacked in earlier facts, in which every
// member had obeyed. Later commits reach both stores before they are answered. A busy group
// always has one under way, so waiting for equal stores would never end.
func (f Facts) covers(earlier Facts, store string, force Force) bool {
	if f.RecordAt != earlier.RecordAt || !reflect.DeepEqual(f.Members, earlier.Members) {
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

func classicRefusal(group string) Refusal {
	return Refusal{ByProtocol, fmt.Sprintf("group %s has members of Kafka's group protocol, which keep its offsets in the topic: stop them first", group)}
}

// refusals are the preconditions that do not hold.
func refusals(f Facts, step Step, force Force) []Refusal {
	if f.classicAt != 0 {
		return []Refusal{classicRefusal(f.Group)}
	}
	var list []Refusal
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
	if force[Backwards] && len(f.Members) > 0 {
		refuse(ByBackwards, "members are alive, and their next commit would undo it: stop them, or use offsets reset")
	}
	return list
}

// misfits says of each live member why it cannot go along. One that tells nothing of
// its storage can: the daemons carry what it commits.
func (f Facts) misfits(step Step) []string {
	phase := registry.StorageDual
	if step.Final && f.Phase() == registry.StorageDual {
		phase = step.To
	}
	var list []string
	for _, m := range f.Members {
		switch {
		case m.Problem != nil:
			list = append(list, fmt.Sprintf("member %s: its storage record cannot be read: %v", m.ID, m.Problem))
		case m.Storage != nil && !m.Storage.Follows && m.Storage.Offsets != phase:
			list = append(list, fmt.Sprintf("member %s is set to %s and does not follow: restart it without offsets.storage and dual.commit.enabled, or with those of %s",
				m.ID, m.Storage.Offsets, phase))
		}
	}
	return list
}

// known tells whether there is anything of the group.
func (f Facts) known() bool { return f.RecordAt != 0 || len(f.Members) > 0 || len(f.Rows) > 0 }

// silent are the live members that tell nothing of their storage.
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

// Behind are the partitions of which a store lacks what the other one has.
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
		names[i] = NameOf(p)
	}
	return some(names)
}

// NameOf is how reports name a partition: orders-0.
func NameOf(p registry.Partition) string { return fmt.Sprintf("%s-%d", p.Topic, p.Number) }

// some names the first few of a list.
func some(names []string) string {
	return safetext.List(names, shownNames)
}
