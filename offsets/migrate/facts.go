// Package migrate moves the offsets of a group from the registry to the topic
// __consumer_offsets and back, while the group runs.
//
//	registry  -->  dual, to the topic     -->  topic
//	registry  <--  dual, to the registry  <--  topic
//
// In phase dual every commit goes to both stores. Muster's consumers write to both, and the
// daemons copy the commits of other clients. Only in this phase can registry members and Kafka
// clients share a group, so a group cannot leave it while it has both.
//
// Fill in a [Migrator], with [NewCoordinator] as its Topic. Call [Migrator.Run] with [Migrate]
// to enter phase dual, check the group with [Migrator.Status], and call Run with [Advance] to
// finish. [Rollback] goes back one phase.
//
// Where the daemons run with --kafka, the topic is Kafka's group of the same name. Set
// Migrator.Holder and Migrator.Logs then. [Migrator.Release] hands such a group to clients of Kafka itself.
//
// A reader that commits through the ZooKeeper port and never registers counts like a member: [Migrate]
// stops in phase dual, and Release refuses.
//
// Each change of phase is one compare-and-swap of the group's migration record, and comes
// after the work that makes it safe. An interrupted command can therefore be run again.
// [Decide] holds the procedure, as a function of [Facts] without I/O.
package migrate

import (
	"cmp"
	"slices"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Facts holds what is known about a group. The members and the record are from one revision,
// and the offsets are no older.
type Facts struct {
	Group string

	Record    *registry.MigrationRecord // nil if it is missing or unreadable
	RecordAt  int64                     // revision of its last change, 0 if there is no key
	RecordErr error                     // why the record is unreadable

	DualCommit bool     // the group has the setting registry.GroupDualCommit
	Members    []Member // by id, without Kafka clients
	Resets     []registry.Partition
	Rows       []Row // by topic, number and home
	Brokers    int   // daemons alive

	checkpoints bool // the group has offsets of topics without a log, which Rows leaves out

	TopicErr error // why the offsets topic is unreadable; Rows then lack its offsets
	unasked  bool  // the offsets topic does not exist, and was not read

	hold *groupapi.Hold // the group in the Kafka behind the daemons, or nil

	Revision int64 // of the registry when members and record were read

	caughtUp bool // the target lacks only commits that are on their way to it; see covers

	classicAt int64                        // create revision of the protocol key, 0 if there is none
	resets    map[registry.Partition]Value // the readable ones of Resets

	mixedAt      int64         // create revision of the mixed key, 0 if there is none
	joining      []string      // consumers that wait for the coordinator to let them register
	kafkaMembers []kafkaMember // by id
	// handed are the partitions that stand-ins own. The coordinator keeps both stores equal for
	// them, and a copy could undo a rewind that has reached only one.
	handed      map[registry.Partition]bool
	undescribed bool // the group has the protocol key, and kafkaMembers are unknown

	sessions    []registry.KV // of the ZooKeeper members
	withClients *keys.Group   // the members, owners, offsets and epochs of keys, parsed with sessions
	unread      unread        // what the group would skip in phase dual

	unregistered keys.Unregistered
	keys         *keys.Group // without the offsets
	side         *cutover.Group
	uncopied     []registry.Partition // see findUncopied
	copies       cutover.Copies       // the copier's state for the group; zero unless behindInKafka has partitions

	superseded map[registry.Partition]int64 // only Settle reads them
	unset      []string                     // only Copy sets it; see Result.Unset
}

// present reports whether the store has an offset, or something unusable in its place.
func (v Value) present() bool { return v.Offset != offsets.None || v.Problem != nil }

// Member is a live consumer of the group.
type Member struct {
	ID      string
	Storage *registry.StorageRecord // nil if the member has no storage record
	Problem error                   // why its storage record is unreadable

	zooKeeper bool // it has registered through ZooKeeper's protocol
}

// Row is a partition in both stores.
type Row struct {
	registry.Partition
	InRegistry Value
	InTopic    Value
	Gone       bool // the partition does not exist

	made     int64 // create-revision of the topic's record
	topicID  uuid.UUID
	mirrored bool // the topic is Kafka's
	// hidden means that the row is Gone, but Kafka may still have its topic.
	hidden bool
}

// A Value is what one store holds for a partition.
type Value struct {
	Offset   int64         // offsets.None if there is none
	Epoch    offsets.Epoch // of the record before Offset
	Revision int64         // of the registry's key, 0 if there is none
	Problem  error         // set if the stored value is not an offset
}

// in returns the value in a store, and the one in the other.
func (r Row) in(store string) (here, there Value) {
	if store == registry.StorageTopic {
		return r.InTopic, r.InRegistry
	}
	return r.InRegistry, r.InTopic
}

// write returns the write that gives a store the offset that the other one has, with its epoch.
func (r Row) write(store string) Write {
	here, there := r.in(store)
	return Write{Partition: r.Partition, Store: store, Offset: there.Offset, Epoch: there.Epoch, Previous: here, made: r.made, topicID: r.topicID}
}

// behind reports whether the store has a lower offset than the other one.
func (r Row) behind(store string) bool {
	here, there := r.in(store)
	return !r.Gone && here.Problem == nil && there.Problem == nil && here.Offset < there.Offset
}

// unusable reports whether a store holds a value that is not an offset.
func (r Row) unusable() bool {
	return !r.Gone && (r.InRegistry.Problem != nil || r.InTopic.Problem != nil)
}

// Phase returns the group's phase, which is registry.StorageRegistry if it has no record. A Kafka
// group uses the topic even before a record says so.
func (f Facts) Phase() string {
	switch {
	case f.Record != nil && f.Record.Phase != registry.StorageRegistry:
		return f.Record.Phase
	case f.classicAt != 0:
		return registry.StorageTopic
	}
	return registry.StorageRegistry
}

// toward is the store to which a group in phase dual is going.
func (f Facts) toward() string {
	if f.Record == nil || f.Record.Phase != registry.StorageDual {
		return ""
	}
	return f.Record.To
}

// opposite is the other one of the two stores.
func opposite(store string) string {
	if store == registry.StorageTopic {
		return registry.StorageRegistry
	}
	return registry.StorageTopic
}

// none is the value of a store that holds nothing.
func none() Value { return Value{Offset: offsets.None} }

// label returns a member's id for a message, and explains a reserved place.
func (f Facts) label(id string) string { return cmp.Or(f.keys, &keys.Group{}).Label(f.Group, id) }

func (f Facts) labels(ids []string) (list []string) {
	for _, id := range ids {
		list = append(list, f.label(id))
	}
	return list
}

// users completes the gathered facts with what the coordinator has told.
func (f Facts) users() authority.Facts {
	u := cmp.Or(f.keys, &keys.Group{}).Authority(f.Group, f.side, f.unregistered)
	u.Migrating = f.Phase() != registry.StorageRegistry
	u.Members, u.KafkaGroup = f.labels(f.oldMemberIDs()), f.coordinated()
	clients := f.kafkaMemberIDs()
	if f.undescribed && len(clients) == 0 {
		clients = []string{"their names are unknown"}
	}
	u.KafkaMembers = authority.Answered(clients)
	// Without a hold, there is no Kafka to ask. If Kafka has not answered, TopicErr refuses each step.
	u.Upstream = authority.Answered("")
	if f.hold != nil && len(f.hold.Others) > 0 {
		u.Upstream, u.Held = authority.Answered(f.hold.Clients()), f.hold.Held
	}
	return u
}

// objections returns the refusals of op by the users of the group, except those that are forced.
func (f Facts) objections(op authority.Op, force Force) (list []Refusal) {
	for _, o := range f.users().Objections(op) {
		if name := string(o.Cause); !force[name] || !slices.Contains(Forceable(), name) {
			list = append(list, Refusal{name, o.Text})
		}
	}
	return list
}
