// Package position decides which of a partition's two offsets counts, and which stores a commit
// goes to. The daemon, the consumer and the tools gather the facts and ask here. It does no I/O.
package position

import (
	"strconv"

	"github.com/muster-io/muster/registry"
)

// None stands for the offset of a store that has none.
const None = -1

// InKey returns the registry's offset and the revision of its write, given the result of reading an offset
// key. A missing or empty key has the offset None and the revision 0.
func InKey(kvs []registry.KV) (offset, revision int64, err error) {
	if len(kvs) == 0 || registry.IsEmptyOffset(kvs[0]) {
		return None, 0, nil
	}
	offset, err = registry.ParseOffset(kvs[0])
	return offset, kvs[0].ModRevision, err
}

// A Reader is a set of those who ask for an offset.
type Reader uint16

const (
	// Member is Muster's consumer. It keeps its offsets in [Facts].Own.
	Member Reader = 1 << iota
	// ZooKeeper is a client that reads an offset node.
	ZooKeeper
	// FirstJoin is the coordinator, which fills the topic for the members of a Kafka group.
	FirstJoin
	// Version0, Version1 and Version2 are clients of OffsetFetch that may be old consumers.
	Version0
	Version1
	Version2
	// Observer is any other Kafka client of OffsetFetch from version 2 on, such as one of Kafka's tools.
	// Unless the topic alone counts, it gets the offset that FirstJoin would choose.
	Observer
	// Tool shows or shifts the position of a group. It follows the members, if there are any.
	Tool
)

// Facts describe a group and one of its partitions. A caller sets those that its reader's rules use.
type Facts struct {
	// Phase is that of the migration record, or empty if the group has none.
	Phase string
	// Automatic means that Kafka members, not an operator, moved the group to phase topic.
	Automatic bool
	// DualCommit means that the group has the setting offsets.dual.commit.
	DualCommit bool
	// KafkaGroup means that the group has Kafka members. For a Tool, its last members count too.
	KafkaGroup bool
	// Mixed means that the group has members of both kinds.
	Mixed bool
	// Own is the store that the partition's member commits to, named like a phase, or empty.
	Own string

	// KeyAfterSwitch means that the offset key was written after the migration record.
	KeyAfterSwitch bool
	// KeyByOwner means that, in addition, it was written after the present owner's claim.
	KeyByOwner bool
	// KeyStale means that it is a copy of the topic's offset, was written beside Kafka members, or
	// was kept from a deleted topic.
	KeyStale bool
	// TopicStale means that the topic's offset is known to be older than the key.
	TopicStale bool
	// KeyBehind means that an offset in the topic has expired, and the key was not ahead of it. Without
	// that knowledge, a key that the group has stopped using may be ahead of a rewind.
	KeyBehind bool
	// KeyAhead means that an offset in the topic has expired, and the key still has a higher one.
	KeyAhead bool
}

// AfterExpiry returns Facts.KeyBehind and Facts.KeyAhead, given the result of reading a partition's
// registry.SupersededRecord, and the offset in its key.
func AfterExpiry(kvs []registry.KV, inRegistry int64) (behind, ahead bool) {
	if len(kvs) == 0 {
		return false, false
	}
	switch rec, err := registry.ParseSuperseded(kvs[0]); {
	case err != nil:
		return false, false
	case rec.Ahead != nil:
		return false, *rec.Ahead == inRegistry
	default:
		return rec.InTopic == None, false
	}
}

// KeyRevision returns the revision from which an offset key counts, given that of its last write and
// the one that created its topic's record. An older key than the record was kept from a deleted topic,
// unless the topic is mirrored from Kafka. The mirror deletes keys with their topic, so such a key was
// imported while the topic was hidden, and nobody could use it before the record appeared.
func KeyRevision(written, topicCreated int64, mirrored bool) int64 {
	if mirrored && written != 0 {
		return max(written, topicCreated)
	}
	return written
}

// History has what the registry and the coordinator know about the order of a partition's two offsets.
// The revision of an absent key is 0.
type History struct {
	Record       *registry.MigrationRecord // nil if it is absent or unreadable
	RecordAt     int64                     // the revision of that record
	ClaimedAt    int64                     // the revision that created the protocol key
	TopicCreated int64                     // the revision that created the topic's record
	KeyWritten   int64                     // see KeyRevision

	// Superseded is the offset in the topic that the key is known to be newer than, if HasSuperseded is set.
	Superseded    int64
	HasSuperseded bool
	// CommittedAt is the time of the topic's offset in ms since 1970, or -1 if it is unknown. The offset
	// then counts as new, because clients of Kafka may have committed it.
	CommittedAt int64
}

// Facts returns those that FirstJoin and Observer need to choose between two offsets.
func (h History) Facts(inRegistry, inTopic int64) Facts {
	f := Facts{KeyAfterSwitch: h.KeyWritten > h.RecordAt}
	var left int64 // when the group last stopped using the topic: by a rollback, or because its Kafka members left
	if h.Record != nil {
		f.Phase, f.Automatic = h.Record.Phase, h.Record.Automatic
		if !f.in(inBoth) {
			left, _ = strconv.ParseInt(h.Record.Time, 10, 64) // 0 if it is unknown
		}
	}
	// Whoever writes the record under the protocol key has made sure that the topic has all offsets that count.
	recordedUnderKey := f.in(inBoth) && h.RecordAt > h.ClaimedAt
	overridden := h.ClaimedAt != 0 && (h.KeyWritten > h.ClaimedAt || recordedUnderKey)
	copied := h.HasSuperseded && h.Superseded == inRegistry
	f.KeyStale = h.KeyWritten < h.TopicCreated || overridden || copied

	outdated := left > 0 && h.CommittedAt != -1 && h.CommittedAt <= left
	superseded := h.HasSuperseded && h.Superseded == inTopic
	f.TopicStale = outdated || superseded
	f.KeyBehind = h.HasSuperseded && h.Superseded == None
	return f
}

// A Rule says how the two offsets of a partition give one.
type Rule uint8

const (
	RegistryOnly Rule = iota
	TopicOnly
	RegistryFirst // the topic's if the registry has none
	TopicFirst    // the registry's if the topic has none
	Larger
)

// A row applies to its readers if its condition holds.
type row struct {
	readers Reader
	when    string // the condition in the manual's words
	holds   func(Facts) bool
	rule    Rule
}

func always(Facts) bool { return true }

func (f Facts) in(phase string) bool { return f.Phase == phase }

func (f Facts) leftRegistry() bool { return f.in(inTopic) && !(f.Automatic && f.KeyAfterSwitch) }

const inRegistry, inBoth, inTopic = registry.StorageRegistry, registry.StorageDual, registry.StorageTopic

// rows is the whole rule. The first row that applies decides. "make docs" copies it to the manual.
var rows = []row{
	{Version1, "always", always, TopicOnly},
	{Version2 | Observer | Tool, "the group is a Kafka group", func(f Facts) bool { return f.KafkaGroup }, TopicOnly},

	{Member | Tool, "the member commits to both stores", func(f Facts) bool { return f.Own == inBoth }, Larger},
	{Member | Tool, "it commits to the registry, in phase `registry`", func(f Facts) bool { return f.Own == inRegistry && f.in(inRegistry) }, RegistryOnly},
	{Member | Tool, "it commits to the registry", func(f Facts) bool { return f.Own == inRegistry }, RegistryFirst},
	{Member | Tool, "it commits to the topic, in phase `topic`, unless the key is [known to be safe](#after-an-expiry)",
		func(f Facts) bool { return f.Own == inTopic && f.in(inTopic) && !f.KeyBehind }, TopicOnly},
	{Member, "it commits to the topic, and the key was ahead of an offset that has expired", func(f Facts) bool { return f.Own == inTopic && f.KeyAhead }, TopicOnly},
	{Member | Tool, "it commits to the topic", func(f Facts) bool { return f.Own == inTopic }, TopicFirst},

	{Version0 | Version2 | Observer, "the phase is `topic`", func(f Facts) bool { return f.in(inTopic) }, TopicOnly},
	{FirstJoin | Tool, "the phase is `topic` and the key is known to be safe, unless Kafka members set the phase and the key was written since",
		func(f Facts) bool { return f.leftRegistry() && f.KeyBehind }, TopicFirst},
	{FirstJoin | Tool, "the phase is `topic`, unless Kafka members set it and the key was written since", Facts.leftRegistry, TopicOnly},
	{FirstJoin | Observer, "the key is a copy of the topic's, was written beside Kafka members, or was kept from a deleted topic",
		func(f Facts) bool { return f.KeyStale }, TopicFirst},
	{ZooKeeper | FirstJoin | Version0 | Observer | Tool, "the phase is `dual`", func(f Facts) bool { return f.in(inBoth) }, Larger},

	// The migration record is written only when the first members leave.
	{ZooKeeper | Version0, "Kafka members are there before phase `topic`", func(f Facts) bool { return f.KafkaGroup && !f.in(inTopic) }, Larger},
	{ZooKeeper | Version0, "the phase is not `topic`", func(f Facts) bool { return !f.in(inTopic) }, RegistryOnly},
	// The owner's commit may be on its way to the topic.
	{ZooKeeper, "the owner has written the key, or anybody has since the Kafka members left",
		func(f Facts) bool { return f.KeyByOwner || f.Automatic && !f.KafkaGroup && f.KeyAfterSwitch }, Larger},
	{ZooKeeper, "the key is not known to be safe", func(f Facts) bool { return !f.KeyBehind }, TopicOnly},
	// Offsets expire in the topic, but never in ZooKeeper.
	{ZooKeeper | Version2, "otherwise", always, TopicFirst},

	{Tool, "the phase is `registry`", func(f Facts) bool { return f.in(inRegistry) }, RegistryOnly},
	{FirstJoin | Observer | Tool, "the topic's offset is [known to be older](#which-commit-is-the-last) than the key", func(f Facts) bool { return f.TopicStale }, RegistryFirst},
	{Member | FirstJoin | Observer | Tool, "otherwise", always, Larger},
}

// For returns the rule for a reader. It tells the caller which stores it must read.
func For(reader Reader, f Facts) Rule { return rows[find(reader, f)].rule }

func find(reader Reader, f Facts) int {
	for i := range rows {
		if r := &rows[i]; r.readers&reader != 0 && r.holds(f) {
			return i
		}
	}
	panic("position: no rule for the reader") // each has a last row that always holds
}

// Choose returns the offset that counts for a reader, and the store that it comes from.
func Choose(reader Reader, f Facts, inRegistry, inTopic int64) (offset int64, store string) {
	return For(reader, f).Apply(inRegistry, inTopic)
}

// Apply returns the offset that counts, and the store that it comes from. A negative offset is none.
func (r Rule) Apply(inRegistry, inTopic int64) (offset int64, store string) {
	switch {
	case r == TopicOnly,
		r == RegistryFirst && inRegistry < 0,
		r == TopicFirst && inTopic >= 0,
		r == Larger && inTopic > inRegistry:
		return inTopic, registry.StorageTopic
	}
	return inRegistry, registry.StorageRegistry
}

// Value returns *offset, or None for nil.
func Value(offset *int64) int64 {
	if offset == nil {
		return None
	}
	return *offset
}
