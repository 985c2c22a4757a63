package migrate

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Status describes the state of a group's migration.
type Status struct {
	Group      string            `json:"group"`
	Phase      string            `json:"phase"`
	To         *string           `json:"to"`          // where a group in phase dual is going
	Since      *time.Time        `json:"since"`       // of the phase; null if none was ever written
	DualCommit bool              `json:"dual_commit"` // the group has the setting registry.GroupDualCommit
	Members    []MemberStatus    `json:"members"`
	Partitions []PartitionStatus `json:"partitions"`
	Next       []Next            `json:"next"`  // the commands that have something to do
	Notes      []string          `json:"notes"` // further advice for the operator
	// TopicError, if set, says why the offsets in the topic are unknown.
	TopicError string `json:"topic_error,omitempty"`
	// OldMembers counts the Members that are in the registry, and KafkaMembers the Kafka clients.
	OldMembers   int `json:"old_members"`
	KafkaMembers int `json:"kafka_members"`
	// UnregisteredReader says that a ZooKeeper client commits to the group without registering.
	UnregisteredReader bool `json:"unregistered_reader,omitempty"`
}

// MemberStatus is where a live consumer keeps its offsets.
type MemberStatus struct {
	ID      string  `json:"id"`
	Storage *string `json:"storage"` // null if the member does not report it
	Follows *bool   `json:"follows"` // it follows the migration record instead of its settings
	Obeys   *bool   `json:"obeys"`   // it has applied the current record; null if it does not follow
	Problem *string `json:"problem"`
	// ZooKeeper is set if the member has registered through ZooKeeper's protocol.
	ZooKeeper bool `json:"zookeeper,omitempty"`
	// Kind is zookeeper or muster for an old member, and classic or consumer for a Kafka client.
	Kind string `json:"kind"`
}

// The values of PartitionStatus.Ahead, besides the names of the stores.
const (
	AheadNobody = "equal"
	AheadNone   = "none" // neither store holds anything
)

// PartitionStatus is a partition in both stores. Offsets are null where there is none.
type PartitionStatus struct {
	Topic      string  `json:"topic"`
	Partition  int32   `json:"partition"`
	Broker     *int32  `json:"broker"`
	Registry   *int64  `json:"registry"`
	InTopic    *int64  `json:"offsets_topic"`
	Ahead      *string `json:"ahead"`      // registry, topic, equal or none; null if not known
	Difference *int64  `json:"difference"` // how far; null unless both hold an offset
	Problem    *string `json:"problem"`
	// Position is what ZooKeeper clients get in place of the group's offset, if it differs.
	Position *int64 `json:"position,omitempty"`
}

// Next describes a command that could be run now. Missing lists its refusals and remaining
// work.
type Next struct {
	Command string   `json:"command"`
	Leads   string   `json:"leads"` // to which phase
	Ready   bool     `json:"ready"` // nothing refuses it, and it need not wait for a member
	Missing []string `json:"missing"`

	Words string `json:"-"` // Command without the program and the group
	Back  bool   `json:"-"` // it is a rollback
}

// Status reads the state of a group's migration.
func (m *Migrator) Status(ctx context.Context, group string) (*Status, error) {
	reader := *m
	if c, ok := m.Topic.(*Coordinator); ok {
		reader.Topic = impatient{c}
	}
	f, err := reader.read(ctx, group, registry.StorageTopic, false)
	if err != nil {
		return nil, err
	}
	return f.status(m.now()), nil
}

func (f Facts) status(now time.Time) *Status {
	s := &Status{Group: f.Group, Phase: f.Phase(), DualCommit: f.DualCommit,
		Members: []MemberStatus{}, Partitions: []PartitionStatus{}, Next: []Next{}, Notes: []string{}}
	if f.TopicErr != nil {
		s.TopicError = f.TopicErr.Error()
	}
	if f.Record != nil {
		if at := millis.Parse(f.Record.Time); at != nil {
			s.Since = new(at.UTC())
		}
		if to := f.toward(); to != "" {
			s.To = &to
		}
	}
	for _, m := range f.Members {
		s.Members = append(s.Members, f.memberStatus(m))
	}
	for _, m := range f.kafkaMembers { // their coordinator follows the record for them
		s.Members = append(s.Members, MemberStatus{ID: m.id, Kind: m.kind, Storage: new(f.Phase()), Follows: new(true), Obeys: new(true)})
	}
	s.OldMembers, s.KafkaMembers = len(f.Members), len(f.kafkaMembers)
	for _, r := range f.Rows {
		s.Partitions = append(s.Partitions, f.partitionStatus(r))
	}
	for _, c := range []Command{Advance, Rollback} {
		if n, ok := f.next(c, now); ok {
			s.Next = append(s.Next, n)
		}
	}
	s.UnregisteredReader = f.unregistered.AtWork()
	s.Notes = append(s.Notes, slices.Concat(f.notes(), f.unregisteredNotes())...)
	if note := f.kafkaNote(); note != "" {
		s.Notes = append(s.Notes, note)
	}
	return s
}

func (f Facts) memberStatus(m Member) MemberStatus {
	s := MemberStatus{ID: m.ID, ZooKeeper: m.zooKeeper, Kind: "muster"}
	if m.zooKeeper {
		s.Kind, m.Storage = "zookeeper", f.zooKeeperStorage()
	}
	if m.Problem != nil {
		text := m.Problem.Error()
		s.Problem = &text
	}
	if m.Storage != nil {
		s.Storage, s.Follows = &m.Storage.Offsets, &m.Storage.Follows
		if m.Storage.Follows {
			obeys := m.Storage.Offsets == f.Phase() && m.Storage.Revision >= f.RecordAt
			s.Obeys = &obeys
		}
	}
	return s
}

func (f Facts) partitionStatus(r Row) PartitionStatus {
	s := PartitionStatus{Topic: r.Topic, Partition: r.Number, Registry: number(r.InRegistry.Offset), InTopic: number(r.InTopic.Offset)}
	if r.Home >= 0 {
		s.Broker = &r.Home
	}
	problem := func(text string) { s.Problem = &text }
	ahead := func(text string) { s.Ahead = &text }
	a, b := r.InRegistry, r.InTopic
	switch {
	case a.Problem != nil:
		problem(a.Problem.Error())
		return s
	case f.TopicErr != nil:
		s.InTopic = nil
		problem("the topic cannot be read")
		return s
	}
	switch {
	case a.Offset == b.Offset && a.Offset == offsets.None:
		ahead(AheadNone)
	case a.Offset == b.Offset:
		ahead(AheadNobody)
	case a.Offset > b.Offset:
		ahead(registry.StorageRegistry)
	default:
		ahead(registry.StorageTopic)
	}
	if s.Registry != nil && s.InTopic != nil {
		d := max(a.Offset-b.Offset, b.Offset-a.Offset)
		s.Difference = &d
	}
	if f.hasPosition(r) {
		s.Position = f.unregistered.Position(r.Partition)
		problem(fmt.Sprintf("a ZooKeeper client resumes at its own position, %d", *s.Position))
	}
	if r.Gone {
		problem("there is no such partition")
	}
	return s
}

// next says what a command would do now, and what is missing for it.
func (f Facts) next(c Command, now time.Time) (Next, bool) {
	step, ok := f.StepOf(c)
	if !ok {
		return Next{}, false
	}
	n := Next{Words: fmt.Sprint("offsets migrate ", c), Back: c == Rollback, Leads: registry.StorageDual, Missing: []string{}}
	if c == Advance && f.Phase() == registry.StorageRegistry {
		n.Words = "offsets migrate"
	}
	n.Command = "muster " + n.Words + " " + safetext.ShellWord(f.Group)
	if step.Final {
		n.Leads = step.To
	}
	obeyed := true
	for _, a := range foresee(f, step, nil, now) {
		switch a.Kind {
		case Refuse:
			for _, r := range a.Refusals {
				n.Missing = append(n.Missing, r.Text)
			}
		case Wait:
			if len(a.Waiting) == 0 {
				obeyed = false
				n.Missing = append(n.Missing, errLeaving.Error()+" (the command waits for it)")
			} else if f.toward() == step.To {
				obeyed = false
				n.Missing = append(n.Missing, "not yet in phase dual: member "+some(f.labels(a.Waiting))+" (the command waits for it)")
			}
		case Carry:
			if f.toward() == step.To {
				n.Missing = append(n.Missing, fmt.Sprintf("the %s is behind on %s (the command copies it)", step.To, namesOf(f.Behind(step.To))))
			}
		}
		n.Ready = a.Kind == Done && obeyed
	}
	return n, true
}

// notes returns advice about members without a storage record, and about the rolling restart
// in Kafka 0.8.2's documentation, which needs no migration record.
func (f Facts) notes() []string {
	var list []string
	if silent := f.silent(); len(silent) > 0 {
		list = append(list, fmt.Sprintf("does not report its store, so the daemons or offsets.Manual copy its commits: member %s", some(silent)))
	}
	pinned := map[string][]string{}
	for _, m := range f.Members {
		if m.Storage != nil && !m.Storage.Follows {
			pinned[m.Storage.Offsets] = append(pinned[m.Storage.Offsets], m.ID)
		}
	}
	if note := f.zooKeeperNote(); note != "" {
		if ids := pinned[registry.StorageTopic]; len(ids) > 0 && f.Phase() == registry.StorageRegistry {
			list = append(list, "members with offsets.storage=zookeeper do not see the commits of those set to the topic: "+some(ids))
		}
		return append(list, note) // the advice below needs the settings of all members
	}
	if len(pinned) == 0 || f.Record != nil {
		return list
	}
	var kinds []string
	for kind := range pinned {
		kinds = append(kinds, kind)
	}
	slices.Sort(kinds)
	return append(list, f.roll(strings.Join(kinds, " "), pinned))
}

// roll returns the next step for a group whose members take their stores from their own
// settings.
func (f Facts) roll(kinds string, pinned map[string][]string) string {
	const both, topicOnly = "offsets.storage=kafka and dual.commit.enabled=true", "dual.commit.enabled=false"
	behind := f.Behind(registry.StorageTopic)
	switch {
	case f.TopicErr != nil:
		return "members use the stores in their own settings; the topic cannot be read: do not continue"
	case len(f.unread) > 0:
		return "do not migrate by settings: members that use both stores would skip to the larger offsets"
	case kinds == registry.StorageRegistry:
		return "all members are set to the registry; to migrate by settings: restart each with " + both
	case kinds == "dual registry":
		return fmt.Sprintf("migrating by settings: restart with %s: member %s", both, some(pinned[registry.StorageRegistry]))
	case kinds == registry.StorageDual && len(behind) > 0:
		return fmt.Sprintf("all members are set to both stores, but the topic is behind on %s: do not continue; wait for a commit interval, or copy it: muster offsets migrate %s",
			namesOf(behind), safetext.ShellWord(f.Group))
	case kinds == registry.StorageDual:
		return "all members are set to both stores, and the topic holds everything: restart each with " + topicOnly
	case kinds == "dual topic":
		return fmt.Sprintf("migrating by settings: restart with %s: member %s", topicOnly, some(pinned[registry.StorageDual]))
	case kinds == registry.StorageTopic:
		return "all members are set to the topic"
	}
	return fmt.Sprintf("members do not see each other's commits: set to the registry: %s; set to the topic: %s",
		some(pinned[registry.StorageRegistry]), some(pinned[registry.StorageTopic]))
}
