package registry

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
)

// ErrTopicConfig means that a topic setting has an unknown name or an invalid value.
var ErrTopicConfig = errors.New("invalid topic setting")

// ConfigType is the type of a setting, by Kafka's codes in DescribeConfigs.
type ConfigType int8

// The types that settings of topics have.
const (
	TypeBoolean ConfigType = 1
	TypeString  ConfigType = 2
	TypeInt     ConfigType = 3 // 32 bits
	TypeLong    ConfigType = 5 // 64 bits
	TypeDouble  ConfigType = 6
	TypeList    ConfigType = 7 // comma-separated
)

// A TopicSetting describes one of Kafka's topic settings.
type TopicSetting struct {
	Name string
	Type ConfigType
	// Default applies if neither the topic nor the daemon sets a value. It equals Kafka's
	// default, except that flush.messages is 1, so that only records on disk are acknowledged.
	Default string
	// Synonym is Kafka's name for the broker setting that supplies the default, or empty if
	// there is none.
	Synonym string
	Doc     string // one sentence
	// Honoured is set if the daemons act on the setting. A setting without it is stored, but
	// has no effect.
	Honoured bool
	// Removed is set if Kafka 4 no longer has the setting. It is accepted from older tools,
	// and shown only for topics that set it.
	Removed bool

	internal bool // internal topics obey this setting; if false, they use its default
	check    func(value string) error
	// unmet is the reason for refusing any value but Default as a daemon's default: the value
	// asks for a feature that Muster lacks. If unmet is empty and Honoured is false, the
	// setting only tunes Kafka, and ignoring it is harmless.
	unmet string
}

const (
	maxInt64 = "9223372036854775807" // means "never"
	week     = "604800000"
)

// topicSettings lists the topic settings of Kafka 0.8 to 4, and SettingStore, sorted by name.
var topicSettings = []TopicSetting{
	{Name: "cleanup.policy", Type: TypeList, Default: "delete", Synonym: "log.cleanup.policy", Honoured: true, internal: true, check: listOf("compact", "delete"),
		Doc: "What removes old records: delete by age and size, compact by key, or both."},
	{Name: "compression.gzip.level", Type: TypeInt, Default: "-1", Synonym: "compression.gzip.level", Honoured: true, check: integer(-1, 9),
		Doc: "Level of gzip where the broker compresses with it; -1 is its default."},
	{Name: "compression.lz4.level", Type: TypeInt, Default: "9", Synonym: "compression.lz4.level", Honoured: true, check: integer(1, 17),
		Doc: "Level of lz4 where the broker compresses with it."},
	{Name: "compression.type", Type: TypeString, Default: "producer", Synonym: "compression.type", Honoured: true, check: oneOf("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"),
		Doc: "How batches are stored: with a codec of this name, uncompressed, or as their producer sent them."},
	{Name: "compression.zstd.level", Type: TypeInt, Default: "3", Synonym: "compression.zstd.level", Honoured: true, check: integer(-131072, 22),
		Doc: "Level of zstd where the broker compresses with it."},
	{Name: "delete.retention.ms", Type: TypeLong, Default: "86400000", Synonym: "log.cleaner.delete.retention.ms", Honoured: true, internal: true, check: integer(0, math.MaxInt64),
		Doc: "How long a tombstone stays after it was first cleaned."},
	{Name: "errors.deadletterqueue.group.enable", Type: TypeBoolean, Default: "false", Honoured: true, check: oneOf("true", "false"),
		Doc: "Whether share groups may write records here that nobody could process."},
	{Name: "file.delete.delay.ms", Type: TypeLong, Default: "60000", Synonym: "log.segment.delete.delay.ms", check: integer(0, math.MaxInt64),
		Doc: "How long the files of a removed segment are kept; Muster deletes them when nobody reads them."},
	{Name: "flush.messages", Type: TypeLong, Default: "1", Synonym: "log.flush.interval.messages", Honoured: true, check: integer(1, math.MaxInt64),
		Doc: "After how many records the log is synced; 1 acknowledges only what is on disk."},
	{Name: "flush.ms", Type: TypeLong, Default: maxInt64, Synonym: "log.flush.interval.ms", Honoured: true, check: integer(0, math.MaxInt64),
		Doc: "The longest time until a record is synced; if it is set, records are acknowledged before their sync."},
	{Name: "follower.replication.throttled.replicas", Type: TypeList, check: anything,
		Doc: "Replicas whose fetching is throttled."},
	{Name: "index.interval.bytes", Type: TypeInt, Default: "4096", Synonym: "log.index.interval.bytes", Honoured: true, internal: true, check: integer(0, math.MaxInt32),
		Doc: "How many bytes lie between two entries of the index."},
	{Name: "leader.replication.throttled.replicas", Type: TypeList, check: anything,
		Doc: "Replicas whose sending is throttled."},
	{Name: "local.retention.bytes", Type: TypeLong, Default: "-2", Synonym: "log.local.retention.bytes", check: integer(-2, math.MaxInt64),
		Doc: "What stays on the broker of a topic in remote storage, by size."},
	{Name: "local.retention.ms", Type: TypeLong, Default: "-2", Synonym: "log.local.retention.ms", check: integer(-2, math.MaxInt64),
		Doc: "What stays on the broker of a topic in remote storage, by age."},
	{Name: "max.compaction.lag.ms", Type: TypeLong, Default: maxInt64, Synonym: "log.cleaner.max.compaction.lag.ms", Honoured: true, internal: true, check: integer(1, math.MaxInt64),
		Doc: "The longest time until compaction considers a record."},
	{Name: "max.decompressed.message.bytes", Type: TypeInt, Default: "2147483639", Synonym: "max.decompressed.message.bytes", unmet: "Muster has no such limit for a topic; use max.message.bytes", check: integer(0, math.MaxInt32),
		Doc: "The largest size of a batch once it is decompressed."},
	{Name: "max.message.bytes", Type: TypeInt, Default: "1048588", Synonym: "message.max.bytes", Honoured: true, check: integer(0, math.MaxInt32),
		Doc: "The largest batch that is accepted, by its size as sent."},
	{Name: "message.downconversion.enable", Type: TypeBoolean, Default: "true", Synonym: "log.message.downconversion.enable", Removed: true, check: oneOf("true", "false"),
		Doc: "Whether old consumers are served by conversion."},
	{Name: "message.format.version", Type: TypeString, Default: "3.0-IV1", Synonym: "log.message.format.version", Removed: true, check: anything,
		Doc: "The format of messages on disk."},
	{Name: "message.timestamp.after.max.ms", Type: TypeLong, Default: "3600000", Synonym: "log.message.timestamp.after.max.ms", Honoured: true, check: integer(0, math.MaxInt64),
		Doc: "How far a record's time may be ahead of the broker's clock."},
	{Name: "message.timestamp.before.max.ms", Type: TypeLong, Default: maxInt64, Synonym: "log.message.timestamp.before.max.ms", Honoured: true, check: integer(0, math.MaxInt64),
		Doc: "How far a record's time may be behind the broker's clock."},
	{Name: "message.timestamp.difference.max.ms", Type: TypeLong, Default: maxInt64, Synonym: "log.message.timestamp.difference.max.ms", Removed: true, check: integer(0, math.MaxInt64),
		unmet: "use message.timestamp.before.max.ms and message.timestamp.after.max.ms",
		Doc:   "How far a record's time may be from the broker's clock."},
	{Name: "message.timestamp.type", Type: TypeString, Default: "CreateTime", Synonym: "log.message.timestamp.type", Honoured: true, check: oneOf("CreateTime", "LogAppendTime"),
		Doc: "Whether a record's timestamp is its producer's or the time of the append."},
	{Name: "min.cleanable.dirty.ratio", Type: TypeDouble, Default: "0.5", Synonym: "log.cleaner.min.cleanable.ratio", Honoured: true, internal: true, check: ratio,
		Doc: "The share of a log that must be uncompacted before it is compacted again."},
	{Name: "min.compaction.lag.ms", Type: TypeLong, Default: "0", Synonym: "log.cleaner.min.compaction.lag.ms", Honoured: true, internal: true, check: integer(0, math.MaxInt64),
		Doc: "How long a record is left alone by compaction."},
	{Name: minInSync, Type: TypeInt, Default: "1", Synonym: minInSync, Honoured: true, check: integer(1, math.MaxInt32),
		unmet: "want 1, because Muster's own logs have one copy; for more, keep the topic in Kafka with --kafka, and set it there",
		Doc:   "How many replicas must have what is produced with acks=all; Muster's own logs have one, and accept no other new value."},
	{Name: SettingStore, Type: TypeString, Default: StoreDisk, Honoured: true, internal: true, check: oneOf(StoreDisk, StoreEtcd),
		Doc: "Where __consumer_offsets is stored: on the disk of each partition's leader, or in etcd."},
	{Name: "preallocate", Type: TypeBoolean, Default: "false", Synonym: "log.preallocate", check: oneOf("true", "false"),
		Doc: "Whether the file of a segment gets its full size at once."},
	{Name: "remote.copy.lag.bytes", Type: TypeLong, Default: "-1", Synonym: "log.remote.copy.lag.bytes", check: integer(-1, math.MaxInt64),
		Doc: "How much is not yet copied to remote storage."},
	{Name: "remote.copy.lag.ms", Type: TypeLong, Default: "0", Synonym: "log.remote.copy.lag.ms", check: integer(-1, math.MaxInt64),
		Doc: "For how long records are not yet copied to remote storage."},
	{Name: "remote.log.copy.disable", Type: TypeBoolean, Default: "false", check: oneOf("true", "false"),
		Doc: "Whether nothing more is copied to remote storage."},
	{Name: "remote.log.delete.on.disable", Type: TypeBoolean, Default: "false", check: oneOf("true", "false"),
		Doc: "Whether remote data is deleted when remote storage is switched off."},
	{Name: "remote.storage.enable", Type: TypeBoolean, Default: "false", unmet: "Muster has no remote storage", check: oneOf("true", "false"),
		Doc: "Whether old segments go to remote storage."},
	{Name: "retention.bytes", Type: TypeLong, Default: "-1", Synonym: "log.retention.bytes", Honoured: true, check: integer(math.MinInt64, math.MaxInt64),
		Doc: "The size above which the oldest segments of a partition are removed; -1 for none."},
	{Name: "retention.ms", Type: TypeLong, Default: week, Synonym: "log.retention.ms", Honoured: true, check: integer(-1, math.MaxInt64),
		Doc: "The age at which records are removed, a segment at a time; -1 for never."},
	{Name: "segment.bytes", Type: TypeInt, Default: "1073741824", Synonym: "log.segment.bytes", Honoured: true, internal: true, check: integer(14, math.MaxInt32),
		Doc: "The size at which a segment is sealed and the next one begins."},
	{Name: "segment.index.bytes", Type: TypeInt, Default: "10485760", Synonym: "log.index.size.max.bytes", check: integer(4, math.MaxInt32),
		Doc: "The largest size of an index file; in Muster it grows with its segment."},
	{Name: "segment.jitter.ms", Type: TypeLong, Default: "0", Synonym: "log.roll.jitter.ms", check: integer(0, math.MaxInt64),
		Doc: "How much earlier than segment.ms a segment may be sealed, at random."},
	{Name: "segment.ms", Type: TypeLong, Default: week, Synonym: "log.roll.ms", Honoured: true, internal: true, check: integer(1, math.MaxInt64),
		Doc: "The age at which a segment is sealed though it is not full."},
	{Name: "unclean.leader.election.enable", Type: TypeBoolean, Default: "false", Synonym: "unclean.leader.election.enable", check: oneOf("true", "false"),
		Doc: "Whether a replica that lacks records may lead if no other is left."},
}

// ValidateTopicConfig returns an error for the first setting, in order of names, that is
// unknown or has an invalid value.
func ValidateTopicConfig(config map[string]string) error {
	for _, name := range slices.Sorted(maps.Keys(config)) {
		setting, known := LookupTopicSetting(name)
		if !known {
			return fmt.Errorf("%w %q: no such setting", ErrTopicConfig, name)
		}
		if err := setting.check(setting.normalize(config[name])); err != nil {
			return fmt.Errorf("%w %s=%q: %w", ErrTopicConfig, name, excerpt([]byte(config[name])), err)
		}
	}
	return nil
}

// normalize returns a value as Kafka reads it.
func (s *TopicSetting) normalize(value string) string {
	if s.Type == TypeBoolean {
		value = strings.ToLower(value)
	}
	return strings.TrimSpace(value)
}

// Compacted reports whether a value of cleanup.policy includes "compact".
func Compacted(policy string) bool { return hasPolicy(policy, "compact") }

// CleanedUpByAge reports whether a value of cleanup.policy includes "delete".
func CleanedUpByAge(policy string) bool { return hasPolicy(policy, "delete") }

func hasPolicy(policy, name string) bool {
	for part := range strings.SplitSeq(policy, ",") {
		if strings.TrimSpace(part) == name {
			return true
		}
	}
	return false
}

func anything(string) error { return nil }

func integer(least, most int64) func(string) error {
	return func(value string) error {
		n, err := strconv.ParseInt(value, 10, 64)
		if err != nil || n < least || n > most {
			return fmt.Errorf("want a number from %d to %d", least, most)
		}
		return nil
	}
}

func ratio(value string) error {
	f, err := strconv.ParseFloat(value, 64)
	if err != nil || !(f >= 0 && f <= 1) {
		return errors.New("want a number from 0 to 1")
	}
	return nil
}

func oneOf(values ...string) func(string) error {
	return func(value string) error {
		if !slices.Contains(values, value) {
			return fmt.Errorf("want %s", strings.Join(values, " or "))
		}
		return nil
	}
}

func listOf(values ...string) func(string) error {
	one := oneOf(values...)
	return func(value string) error {
		if value == "" {
			return nil
		}
		for part := range strings.SplitSeq(value, ",") {
			if err := one(strings.TrimSpace(part)); err != nil {
				return fmt.Errorf("%w, or both with a comma", err)
			}
		}
		return nil
	}
}

// appliesToInternal reports whether internal topics, such as __consumer_offsets, obey this
// value of the setting. They obey max.message.bytes only above its default: a large group
// needs a higher limit, while a lower one would only make commits fail.
func (s *TopicSetting) appliesToInternal(value string) bool {
	if s.Name != "max.message.bytes" {
		return s.internal
	}
	least, _ := strconv.ParseInt(s.Default, 10, 64)
	n, err := strconv.ParseInt(s.normalize(value), 10, 64)
	return err == nil && n > least
}
