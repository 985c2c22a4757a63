// Package migrate moves the offsets of a group from the registry to the topic
// __consumer_offsets and back, while the group runs.
//
//	registry  -->  dual, to the topic     -->  topic
//	registry  <--  dual, to the registry  <--  topic
//
// In phase dual every commit goes to both stores: members write to both, daemons carry
// what is committed by Kafka requests. Each change of phase is one compare-and-swap of
// the group's record, and comes after all that makes it safe; so a run that was cut off
// anywhere is simply made again.
//
//	facts.go   what a decision stands on
//	decide.go  the procedure, as a function of facts
//	dry.go     the procedure without the world
//	read.go    how the facts are read
//	run.go     does what was decided
//	copy.go    offsets for a group of another name
//	settle.go  the switch to and from members of Kafka's group protocol
//	status.go  where a group stands, and what is missing for the next step
//	zookeeper.go  the status of ZooKeeper members
//	client.go  the topic, through Kafka requests to the daemons
package migrate

import (
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Facts are all that is known of a group. Members and record are of one revision, and
// the stores were read after it.
type Facts struct {
	Group string

	Record    *registry.MigrationRecord // nil if there is none, or none that can be read
	RecordAt  int64                     // revision of its last change, 0 if there is no key
	RecordErr error                     // it cannot be read

	DualCommit bool     // the group's settings ask the daemons for it
	Members    []Member // by id
	Resets     []registry.Partition
	Rows       []Row // by topic, number and home
	Brokers    int   // daemons alive

	TopicErr error // the topic could not be read; Rows say nothing of it
	unasked  bool  // the topic was not asked, since it is not there

	Revision int64 // of the registry when members and record were read

	caughtUp bool // the target lacks only commits that are on their way to it; see covers

	classicAt int64                        // create revision of the protocol key, 0 if there is none
	resets    map[registry.Partition]Value // the readable ones of Resets

	superseded map[registry.Partition]int64 // only Settle reads them
}

// present reports whether the store has an offset, or something unusable in its place.
func (v Value) present() bool { return v.Offset != offsets.None || v.Problem != nil }

// Member is a live consumer of the group.
type Member struct {
	ID      string
	Storage *registry.StorageRecord // nil if it tells nothing
	Problem error                   // what it tells cannot be read

	zooKeeper bool // it has registered through ZooKeeper's protocol
}

// Row is a partition in both stores.
type Row struct {
	registry.Partition
	InRegistry Value
	InTopic    Value
	Gone       bool // there is no such partition (any more)

	made int64 // create-revision of the topic's record
}

// Value is what one store holds.
type Value struct {
	Offset   int64 // offsets.None if there is none
	Revision int64 // of the registry's key, 0 if there is none
	Problem  error // something stands there that is no offset
}

// in returns the value in a store, and the one in the other.
func (r Row) in(store string) (here, there Value) {
	if store == registry.StorageTopic {
		return r.InTopic, r.InRegistry
	}
	return r.InRegistry, r.InTopic
}

// behind tells whether the store lacks what the other one has.
func (r Row) behind(store string) bool {
	here, there := r.in(store)
	return !r.Gone && here.Problem == nil && there.Problem == nil && here.Offset < there.Offset
}

// unusable tells whether something stands there that nobody can take for a position.
func (r Row) unusable() bool {
	return !r.Gone && (r.InRegistry.Problem != nil || r.InTopic.Problem != nil)
}

// Phase is where the group's offsets are kept.
func (f Facts) Phase() string {
	if f.Record == nil {
		return registry.StorageRegistry
	}
	return f.Record.Phase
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
