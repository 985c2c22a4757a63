package registry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
)

// Root is the common prefix of a registry's keys, without a trailing slash: "" for the whole
// key space, "/kc/prod" for a part of it. Use [ParseRoot] for text from a user.
type Root string

// ParseRoot reads the setting registry.root: "/" or a path such as "/kc/prod".
func ParseRoot(text string) (Root, error) {
	if text == "" || text[0] != '/' || strings.ContainsRune(text, 0) {
		return "", fmt.Errorf("registry root %q: want a path such as / or /kc/prod", text)
	}
	root := strings.TrimRight(text, "/")
	if strings.Contains(root, "//") {
		return "", fmt.Errorf("registry root %q has an empty path element", text)
	}
	return Root(root), nil
}

// Check refuses a root that [ParseRoot] would change or refuse, such as "/kc/". Its keys are apart
// from those of "/kc", so a partition could have an owner under each. If the spelling has keys
// already, it keeps them, and Check only warns; log may be nil. A proper root costs no request.
//
// Members, daemons, offsets.Manual, [CreateTopic], [LiveBrokers], [Backup] and [Restore] call it themselves.
// So do the functions that list, describe, migrate, reset or delete groups and their offsets.
func (r Root) Check(ctx context.Context, st Store, log *slog.Logger) error {
	var want Root
	for name := range strings.SplitSeq(strings.ReplaceAll(string(r), "\x00", ""), "/") {
		if name != "" {
			want += Root("/" + name)
		}
	}
	if r == want {
		return nil
	}
	res, err := st.Range(ctx, RangeRequest{Key: r.Prefix(), Prefix: true, KeysOnly: true, Limit: 1})
	switch {
	case errors.Is(err, ErrPermission): // the user's rights cover only some keys, which may exist
	case err != nil:
		return fmt.Errorf("check registry root %q: %w", string(r), err)
	case len(res.KVs) == 0:
		return fmt.Errorf("registry root %q is misspelled, so other processes would not see its keys: want %q", string(r), string(want))
	}
	if log != nil {
		log.Warn("the registry root is misspelled; it keeps its keys, which processes with the proper root do not see", "root", string(r), "proper", string(want))
	}
	return nil
}

// String returns the root in the form that [ParseRoot] accepts.
func (r Root) String() string {
	if r == "" {
		return "/"
	}
	return string(r)
}

// Prefix returns the prefix of all keys of the registry.
func (r Root) Prefix() string { return string(r) + "/" }

// Key returns the key of a path. The path is relative to the root and begins with a slash.
func (r Root) Key(path string) string { return string(r) + path }

// ClusterID returns the key that holds the cluster's id.
func (r Root) ClusterID() string { return r.Key("/cluster/id") }

// Restoring returns the key that marks an unfinished restore.
func (r Root) Restoring() string { return r.Key("/restoring") }

// ProducerIDs returns the key that holds the next free producer id.
func (r Root) ProducerIDs() string { return r.Key("/producer_ids/next") }

// Brokers returns the prefix of the broker records.
func (r Root) Brokers() string { return r.Key("/brokers/ids/") }

// Topics returns the prefix of all keys of topics.
func (r Root) Topics() string { return r.Key("/brokers/topics/") }

// Broker returns the key of a daemon's [BrokerRecord].
func (r Root) Broker(id int32) string { return r.Brokers() + strconv.Itoa(int(id)) }

// Topic returns the key of a topic's record. A valid topic name needs no escaping, but any
// other name is escaped.
func (r Root) Topic(name string) string { return r.Topics() + element(name) }

// TopicBroker returns the key that holds the number of a topic's partitions on one broker.
func (r Root) TopicBroker(topic string, broker int32) string {
	return r.Topic(topic) + "/" + strconv.Itoa(int(broker))
}

// PartitionState returns the key of a partition's [PartitionState].
func (r Root) PartitionState(topic string, partition int32) string {
	return r.Topic(topic) + "/partitions/" + strconv.Itoa(int(partition)) + "/state"
}

// TopicConfig returns the key of a topic's settings.
func (r Root) TopicConfig(topic string) string { return r.TopicConfigs() + element(topic) }

// TopicConfigs returns the prefix of the settings of all topics.
func (r Root) TopicConfigs() string { return r.Key("/config/topics/") }

// DeletedTopics returns the prefix of the keys that mark topics for deletion.
func (r Root) DeletedTopics() string { return r.Key("/admin/delete_topics/") }

// DeletedTopic returns the key that marks a topic for deletion.
func (r Root) DeletedTopic(name string) string { return r.DeletedTopics() + element(name) }

// GroupConfig returns the key of a group's settings.
func (r Root) GroupConfig(group string) string { return r.GroupConfigs() + element(group) }

// GroupConfigs returns the prefix of the settings of all groups.
func (r Root) GroupConfigs() string { return r.Key("/config/groups/") }

// Groups returns the prefix of the keys of all groups.
func (r Root) Groups() string { return r.Key("/consumers/") }

// Group returns the keys of one group. The name must not hold a NUL byte
// (ValidateGroupName).
func (r Root) Group(name string) GroupPaths {
	return GroupPaths{base: r.Groups() + element(name)}
}

// GroupPaths builds and parses the keys of one group.
type GroupPaths struct{ base string }

// Prefix returns the prefix of all keys of the group.
func (g GroupPaths) Prefix() string { return g.base + "/" }

// IDs returns the prefix of the keys under which the group's members register.
func (g GroupPaths) IDs() string { return g.base + "/ids/" }

// ID returns the key of one member's registration.
func (g GroupPaths) ID(consumer string) string { return g.IDs() + element(consumer) }

// Owners returns the prefix of the group's owner keys.
func (g GroupPaths) Owners() string { return g.base + "/owners/" }

// Owner returns the group's owner key for a partition.
func (g GroupPaths) Owner(p Partition) string { return g.partitionKey("/owners/", p) }

// partitionKey allocates once, because a commit builds such a key several times.
func (g GroupPaths) partitionKey(dir string, p Partition) string {
	return g.base + dir + element(p.Topic) + "/" + strconv.Itoa(int(p.Home)) + "-" + strconv.Itoa(int(p.Number))
}

// TopicOwners returns the prefix of the group's owner keys for one topic.
func (g GroupPaths) TopicOwners(topic string) string { return g.Owners() + element(topic) + "/" }

// Offsets returns the prefix of the group's offsets.
func (g GroupPaths) Offsets() string { return g.base + "/offsets/" }

// Offset returns the key of the group's offset for a partition.
func (g GroupPaths) Offset(p Partition) string { return g.partitionKey("/offsets/", p) }

// TopicOffsets returns the prefix of the group's offsets for one topic.
func (g GroupPaths) TopicOffsets(topic string) string { return g.Offsets() + element(topic) + "/" }

// Target returns the key of the group's target record: the assignment that a group with the
// sticky strategy moves towards.
func (g GroupPaths) Target() string { return g.base + "/target" }

// Paused returns the key that lists the group's paused partitions and drained members. It begins
// with the key of the target record, so one watch has both.
func (g GroupPaths) Paused() string { return g.Target() + "/paused" }

// History returns the prefix of the group's history entries.
func (g GroupPaths) History() string { return g.base + "/history/" }

// HistoryEntry returns the key of a member's n-th history entry, written at ms milliseconds
// since 1970. The keys sort by time until the year 2286.
func (g GroupPaths) HistoryEntry(ms int64, member string, n uint64) string {
	return fmt.Sprintf("%s%013d-%s-%d", g.History(), max(ms, 0), element(member), n)
}

// Protocol returns the key of the group's [ProtocolRecord].
func (g GroupPaths) Protocol() string { return g.base + "/protocol" }

// Migration returns the key of the group's [MigrationRecord].
func (g GroupPaths) Migration() string { return g.base + "/migration" }

// Storages returns the prefix of the group's [StorageRecord] keys.
func (g GroupPaths) Storages() string { return g.base + "/storage/" }

// Storage returns the key of a member's [StorageRecord].
func (g GroupPaths) Storage(consumer string) string { return g.Storages() + element(consumer) }

// Resets returns the prefix of the group's [ResetRecord] keys.
func (g GroupPaths) Resets() string { return g.base + "/resets/" }

// Reset returns the key of a partition's [ResetRecord].
func (g GroupPaths) Reset(p Partition) string {
	return g.TopicResets(p.Topic) + p.Name()
}

// TopicResets returns the prefix of the reset requests for one topic.
func (g GroupPaths) TopicResets(topic string) string { return g.Resets() + element(topic) + "/" }

// LastReset returns the key of the group's [LastReset].
func (g GroupPaths) LastReset() string { return g.base + "/last_reset" }

// LostLogs returns the prefix of the keys that mark the partitions whose logs were lost while the
// group had an offset in them.
func (g GroupPaths) LostLogs() string { return g.base + "/lost_logs/" }

// LostLog returns the key below [GroupPaths.LostLogs] that marks a partition.
func (g GroupPaths) LostLog(p Partition) string { return g.partitionKey("/lost_logs/", p) }

// Since returns the key that records the group's age; see [ParseSince].
func (g GroupPaths) Since() string { return g.base + "/since" }

// ParsePartition returns the partition that an owner, offset or reset key of the group names.
func (g GroupPaths) ParsePartition(key string) (Partition, error) {
	p := g.locate(key)
	if p.Problem == nil && p.Kind.Layout().Shape != ShapePerPartition {
		return Partition{}, fmt.Errorf("key %s names no partition of the group", key)
	}
	return p.Partition, p.Problem
}

// ParseID returns the consumer id in a registration key of the group.
func (g GroupPaths) ParseID(key string) (string, error) {
	p := g.locate(key)
	if p.Problem == nil && p.Kind != KindMember {
		return "", fmt.Errorf("key %s is not a registration of the group", key)
	}
	return p.Member, p.Problem
}

// ParseStorage returns the consumer id in a key below Storages.
func (g GroupPaths) ParseStorage(key string) (string, error) {
	p := g.locate(key)
	if p.Problem == nil && p.Kind != KindStorage {
		return "", fmt.Errorf("key %s is not a storage record of the group", key)
	}
	return p.Member, p.Problem
}

// A TopicPartition is a partition as Kafka's protocol names it. Keys need a [Partition], which also has the home.
type TopicPartition struct {
	Topic  string
	Number int32
}

func (p TopicPartition) String() string { return p.Topic + "/" + strconv.Itoa(int(p.Number)) }

// Compare orders partitions by topic and number.
func (p TopicPartition) Compare(q TopicPartition) int {
	return cmp.Or(strings.Compare(p.Topic, q.Topic), cmp.Compare(p.Number, q.Number))
}

// Partition identifies a partition: Number within its topic, and Home, the
// broker that was its first replica at creation, which never changes.
type Partition struct {
	Topic  string
	Home   int32
	Number int32
}

// TopicPartition returns the partition without its home.
func (p Partition) TopicPartition() TopicPartition {
	return TopicPartition{Topic: p.Topic, Number: p.Number}
}

// Name returns the partition's name in keys: "1-3" is partition 3 with home broker 1.
func (p Partition) Name() string {
	return strconv.Itoa(int(p.Home)) + "-" + strconv.Itoa(int(p.Number))
}

// String returns the topic and the name, such as "orders/1-3".
func (p Partition) String() string { return p.Topic + "/" + p.Name() }

// ComparePartitions orders partitions by topic, then number, then home broker.
func ComparePartitions(a, b Partition) int {
	if c := strings.Compare(a.Topic, b.Topic); c != 0 {
		return c
	}
	if a.Number != b.Number {
		return int(a.Number) - int(b.Number)
	}
	return int(a.Home) - int(b.Home)
}

func parsePartitionName(name string) (home, number int32, err error) {
	h, n, ok := strings.Cut(name, "-")
	home, errHome := parseInt31(h)
	number, errNumber := parseInt31(n)
	if !ok || errHome != nil || errNumber != nil {
		return 0, 0, fmt.Errorf("partition name %q: want broker-partition, such as 1-3", name)
	}
	return home, number, nil
}

// element escapes a name. An invalid name becomes an element that no valid name produces, so
// it matches no existing key.
func element(name string) string {
	e, err := EscapeName(name)
	if err != nil {
		return "%00"
	}
	return e
}
