package registry

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/base/safetext"
)

// ErrRecord means that a key or value in the registry is malformed. Readers report the key
// and continue without it.
var ErrRecord = errors.New("record cannot be parsed")

// BrokerRecord is the value of /brokers/ids/<id>, for example
//
//	{"version":1,"host":"node-a","port":9092,"jmx_port":-1,"timestamp":"1796009568591"}
//
// Host is a name or an address without brackets. The timestamp, in milliseconds, is a string
// because a Kafka 0.8 client reads only numbers that fit into an int32.
type BrokerRecord struct {
	Version   int32  `json:"version"`
	Host      string `json:"host"`
	Port      int32  `json:"port"`
	JMXPort   int32  `json:"jmx_port"`
	Timestamp string `json:"timestamp"`
	// Format is the newest format of stored data that the daemon knows; 0 stands for 1.
	Format int32 `json:"format,omitempty"`
	// KafkaTopics is the daemon's --kafka-topics.
	KafkaTopics string `json:"kafka_topics,omitempty"`
	// ZooKeeperFrom is set if the daemon has --zookeeper-from. It tells a member that may not read /cluster/ to wait.
	ZooKeeperFrom bool `json:"zookeeper_from,omitempty"`
	// Listeners are the daemon's listeners besides Host and Port; nil for none.
	Listeners *Listeners `json:"listeners,omitempty"`
	// ACLs is the daemon's --acls: "log", "enforce", or empty for off.
	ACLs string `json:"acls,omitempty"`
	// Keyed is set if the daemon accepts the cluster key at Host and Port.
	Keyed bool `json:"keyed,omitempty"`
	// Inner is the host:port that Muster's own processes try before Host and Port; empty for none.
	Inner string `json:"inner,omitempty"`
	// MusterVersion is the version of the daemon's program. Early releases leave it empty.
	MusterVersion string `json:"muster_version,omitempty"`
}

// Listeners holds a daemon's listeners by name. Structs point to it, so that they stay comparable.
type Listeners map[string]Listener

// All returns the listeners. l may be nil.
func (l *Listeners) All() Listeners {
	if l == nil {
		return nil
	}
	return *l
}

// A Listener is a port for Kafka clients, with the address that they are told.
type Listener struct {
	Protocol string `json:"protocol"` // PLAINTEXT, SSL, MTLS, SASL_PLAINTEXT or SASL_SSL
	Host     string `json:"host"`
	Port     int32  `json:"port"`
}

// Address returns the broker's address as host:port.
func (r BrokerRecord) Address() string { return net.JoinHostPort(r.Host, strconv.Itoa(int(r.Port))) }

// ParseBroker parses a broker record, and the broker id in its key.
func (r Root) ParseBroker(kv KV) (id int32, rec BrokerRecord, err error) {
	p := r.Locate(kv.Key)
	switch {
	case p.Problem != nil:
		return 0, rec, p.Problem
	case p.Kind != KindBroker:
		return 0, rec, fmt.Errorf("key %s: %w: it is not a broker's key", kv.Key, ErrRecord)
	}
	if err := decode(kv, &rec); err != nil {
		return 0, rec, err
	}
	if rec.Host == "" || rec.Port <= 0 || rec.Port > 65535 {
		return 0, rec, fmt.Errorf("broker record %s: %w: host %q, port %d", kv.Key, ErrRecord, rec.Host, rec.Port)
	}
	return p.Broker, rec, nil
}

// TopicRecord is the value of /brokers/topics/<topic>, for example
//
//	{"version":1,"partitions":{"0":[1,2]},"home":{"0":1},"topic_id":"5f8a…"}
//
// Partitions maps each partition to its replicas, the preferred leader first. Records from
// Kafka 0.8.2 have neither home nor topic_id; the first replica is then the home broker, whose
// id is part of a partition's name in keys. A topic with no_log has no logs and no partition
// states. Its partitions exist only to be owned, so it needs no daemon and may have no
// replicas.
type TopicRecord struct {
	Version    int32             `json:"version"`
	Partitions map[int32][]int32 `json:"partitions"`
	Home       map[int32]int32   `json:"home,omitempty"`
	TopicID    string            `json:"topic_id,omitempty"`
	NoLog      bool              `json:"no_log,omitempty"`
	// OriginalPartitions is the number of partitions that an internal topic had before
	// it first grew, or 0 if it has not grown.
	OriginalPartitions int32 `json:"original_partitions,omitempty"`
	// Kafka marks a topic whose records are in the Kafka cluster behind the daemons. It has no
	// replicas and no partition states, and every daemon serves it.
	Kafka bool `json:"kafka,omitempty"`
	// Gone is the time in milliseconds since which Kafka has not had this topic or no daemon has
	// served it, or "". Such a topic is hidden.
	Gone string `json:"gone,omitempty"`
	// Sizes tells the ages of the partitions once the record has been rewritten; see [TopicRecord.PartitionSince].
	Sizes []TopicSize `json:"sizes,omitempty"`
}

// ParseTopic parses a topic record, and the topic name in its key. ok is false for other keys
// below a topic.
func (r Root) ParseTopic(kv KV) (name string, rec TopicRecord, ok bool, err error) {
	p := r.Locate(kv.Key)
	name = p.Topic
	if p.Kind != KindTopic || p.Problem != nil {
		return "", rec, false, ofKind(p, KindTopic)
	}
	if err := decode(kv, &rec); err != nil {
		return name, rec, false, err
	}
	if rec.Partitions == nil {
		return name, rec, false, fmt.Errorf("topic record %s: %w: no partitions", kv.Key, ErrRecord)
	}
	for p, replicas := range rec.Partitions {
		if p < 0 || len(replicas) == 0 && !rec.NoLog && !rec.Kafka {
			return name, rec, false, fmt.Errorf("topic record %s: %w: partition %d has no replica", kv.Key, ErrRecord, p)
		}
		// The id of the home broker is part of the partition's name in keys, as in "1-3". With
		// a negative id, that name could not be parsed.
		if rec.home(p) < 0 || len(replicas) > 0 && slices.Min(replicas) < 0 {
			return name, rec, false, fmt.Errorf("topic record %s: %w: partition %d has a negative broker id", kv.Key, ErrRecord, p)
		}
	}
	return name, rec, true, nil
}

// ofKind returns p.Problem if p is of the given kind, and nil otherwise.
func ofKind(p Location, kind Kind) error {
	if p.Kind != kind {
		return nil
	}
	return p.Problem
}

// List returns the topic's partitions, sorted by number.
func (t TopicRecord) List(topic string) []Partition {
	list := make([]Partition, 0, len(t.Partitions))
	for n := range t.Partitions {
		list = append(list, Partition{Topic: topic, Home: t.home(n), Number: n})
	}
	slices.SortFunc(list, ComparePartitions)
	return list
}

// Partition returns partition n of the topic.
func (t TopicRecord) Partition(topic string, n int32) Partition {
	return Partition{Topic: topic, Home: t.home(n), Number: n}
}

// home returns partition n's home broker, whose id is the 1 in a partition name such as "1-3".
// It is t.Home[n], or else the partition's first replica, or else 0.
func (t TopicRecord) home(n int32) int32 {
	if home, ok := t.Home[n]; ok {
		return home
	}
	if replicas := t.Partitions[n]; len(replicas) > 0 {
		return replicas[0]
	}
	return 0
}

// ID returns the topic id, or the nil id for a record without one.
func (t TopicRecord) ID() uuid.UUID {
	id, err := uuid.Parse(t.TopicID)
	if err != nil {
		return uuid.Nil
	}
	return id
}

// PartitionState is the value of /brokers/topics/<topic>/partitions/<p>/state, for example
//
//	{"controller_epoch":1,"leader":1,"version":1,"leader_epoch":0,"isr":[1]}
//
// Leader -1 means that there is none.
type PartitionState struct {
	ControllerEpoch int32   `json:"controller_epoch"`
	Leader          int32   `json:"leader"`
	Version         int32   `json:"version"`
	LeaderEpoch     int32   `json:"leader_epoch"`
	ISR             []int32 `json:"isr"`
	// Store is StoreEtcd, or empty if the records are on the leader's disk.
	Store string `json:"store,omitempty"`
	// MovedToDisk is set when the partition moves from etcd to disk. An older program that
	// rewrites the state drops Store by accident, so daemons accept the removal of Store only
	// if MovedToDisk is set.
	MovedToDisk bool `json:"moved_to_disk,omitempty"`
}

// ParsePartitionState parses a [PartitionState], and the topic and partition in its key. ok is
// false for other keys below a topic.
func (r Root) ParsePartitionState(kv KV) (topic string, partition int32, rec PartitionState, ok bool, err error) {
	p := r.Locate(kv.Key)
	if p.Kind != KindState || p.Problem != nil {
		return "", 0, rec, false, ofKind(p, KindState)
	}
	var leader struct {
		Leader *int32 `json:"leader"` // a pointer, because 0 is a valid broker id
	}
	if err := errors.Join(decode(kv, &rec), decode(kv, &leader)); err != nil {
		return "", 0, rec, false, err
	}
	if rec.ISR == nil || leader.Leader == nil {
		return "", 0, rec, false, fmt.Errorf("state %s: %w: leader or isr is missing", kv.Key, ErrRecord)
	}
	return p.Topic, p.Partition.Number, rec, true, nil
}

// TopicConfig is the value of /config/topics/<topic>, for example
//
//	{"version":1,"config":{"cleanup.policy":"compact"}}
type TopicConfig struct {
	Version int32             `json:"version"`
	Config  map[string]string `json:"config"`
}

// Patterns of a consumer's subscription.
const (
	PatternStatic    = "static"
	PatternWhiteList = "white_list"
	PatternBlackList = "black_list"
)

// ConsumerRecord is the value of /consumers/<group>/ids/<consumer id>, for example
//
//	{"version":1,"subscription":{"orders":2},"pattern":"static","timestamp":"1796009631365","strategy":["range"]}
//
// Subscription maps each topic to a number of streams (consumer threads). If Pattern is
// white_list or black_list, its only key is a regular expression. A record without a strategy,
// as Kafka 0.8.2 writes it, means the strategy range-numeric.
//
// ExcludeInternalTopics says whether a white_list or black_list pattern skips internal topics;
// nil means true. Notice is the SHA-256 hash, in hex, of a secret with which the member proves
// to a local daemon that the registration is its own. The daemon may then revoke the lease as
// soon as the member's process dies.
type ConsumerRecord struct {
	Version               int32            `json:"version"`
	Subscription          map[string]int32 `json:"subscription"`
	Pattern               string           `json:"pattern"`
	Timestamp             string           `json:"timestamp"`
	Strategy              []string         `json:"strategy,omitempty"`
	ExcludeInternalTopics *bool            `json:"exclude_internal_topics,omitempty"`
	Notice                string           `json:"notice,omitempty"`
	Host                  string           `json:"host,omitempty"` // the member's host, if its id does not include that
	PID                   int32            `json:"pid,omitempty"`  // of the member's process, in its pid namespace
	// StandIn is set if the group's coordinator has written the record for a Kafka client.
	StandIn *StandIn `json:"stand_in,omitempty"`
	// Address tells callers where they reach the member. Readers replace {partition} in it.
	Address string `json:"address,omitempty"`
	// Obeys is set if the member follows the pauses and drains at [GroupPaths.Paused].
	Obeys bool `json:"obeys,omitempty"`
	// BatchWait is how many milliseconds a record may wait for the rest of its batch, before the member
	// works on it. It is a string, because Kafka 0.8 fails on a number beyond 32 bits in any field.
	BatchWait string `json:"batch_wait_ms,omitempty"`
	// BatchRecords is the most records that the member works on at once. It is a string for the same reason.
	BatchRecords string `json:"batch_records,omitempty"`
	// Reserved is the time in milliseconds at which the member stopped, if the registration only
	// keeps its place for a successor. Nobody renews the lease of such a registration.
	Reserved string `json:"reserved,omitempty"`
	// Drained has the former subscription of a drained member, whose own Subscription is empty.
	Drained *ConsumerRecord `json:"drained,omitempty"`
	// Stopping is set together with Drained if the member has given up its subscription because its stop takes long.
	Stopping bool `json:"stopping,omitempty"`
}

// ExcludesInternal reports whether a subscription by regular expression (white_list or
// black_list) skips internal topics.
func (c ConsumerRecord) ExcludesInternal() bool {
	return c.ExcludeInternalTopics == nil || *c.ExcludeInternalTopics
}

// ParseConsumer parses the value of a group member's registration key.
func ParseConsumer(kv KV) (ConsumerRecord, error) {
	var rec ConsumerRecord
	if err := decode(kv, &rec); err != nil {
		return rec, err
	}
	if rec.Subscription == nil || rec.Pattern == "" {
		return rec, fmt.Errorf("consumer record %s: %w: subscription or pattern is missing", kv.Key, ErrRecord)
	}
	for topic, streams := range rec.Subscription {
		if streams < 1 || streams > MaxStreams {
			return rec, fmt.Errorf("consumer record %s: %w: %d streams for %q", kv.Key, ErrRecord, streams, topic)
		}
	}
	return rec, nil
}

// MaxStreams is the most streams (consumer threads, in Kafka 0.8) that a subscription may
// have. It stops a bad record from exhausting the memory of every member of the group.
const MaxStreams = 10_000

// ParseOffset reads the value of an offset key: the offset of the next record to
// read, in decimal.
func ParseOffset(kv KV) (int64, error) {
	n, err := strconv.ParseInt(string(bytes.TrimSpace(kv.Value)), 10, 64)
	if err != nil || n < 0 {
		return 0, fmt.Errorf("offset %s: %w: %q", kv.Key, ErrRecord, excerpt(kv.Value))
	}
	return n, nil
}

// IsEmptyOffset reports whether an offset key has no value, which means that nothing is
// committed. Some ZooKeeper clients, such as Flink's, create the key before their first
// commit. Call it before [ParseOffset], which refuses such a key.
func IsEmptyOffset(kv KV) bool { return len(kv.Value) == 0 }

// FormatOffset is the inverse of ParseOffset.
func FormatOffset(offset int64) []byte { return strconv.AppendInt(nil, offset, 10) }

// Encode returns a record as JSON without blanks.
func Encode(record any) ([]byte, error) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false) // Kafka 0.8 does not need \u003c, and people read these values
	if err := enc.Encode(record); err != nil {
		return nil, fmt.Errorf("encode %T: %w", record, err)
	}
	return bytes.TrimRight(b.Bytes(), "\n"), nil
}

func decode(kv KV, into any) error {
	if err := json.Unmarshal(kv.Value, into); err != nil {
		return fmt.Errorf("record %s: %w: %w", kv.Key, ErrRecord, err)
	}
	return nil
}

// excerpt returns the start of a value for an error message.
func excerpt(value []byte) string { return safetext.Abridge(string(value), 40) }

// MaxTopicName is Kafka's limit on the length of a topic name, which leaves room for a suffix
// in a file name.
const MaxTopicName = 249

// ErrTopicName means that a topic name is invalid.
var ErrTopicName = errors.New("invalid topic name")

// ValidateTopicName accepts what Kafka accepts: 1 to 249 of letters, digits and
// "._-", other than "." and "..".
func ValidateTopicName(name string) error {
	if name == "" || name == "." || name == ".." || len(name) > MaxTopicName {
		return fmt.Errorf("%w %q: want 1 to %d characters, and neither . nor .. alone", ErrTopicName, excerpt([]byte(name)), MaxTopicName)
	}
	for i := 0; i < len(name); i++ {
		if !plainByte(name[i]) || name[i] == ':' {
			return fmt.Errorf("%w %q: only letters, digits and ._- are allowed", ErrTopicName, excerpt([]byte(name)))
		}
	}
	return nil
}

// ValidateGroupName returns an error if name is empty or has a NUL byte.
func ValidateGroupName(name string) error {
	if name == "" {
		return errors.New("group name is empty")
	}
	return refuseNUL(name)
}

// ParseTopicConfig reads a topic's settings.
func ParseTopicConfig(kv KV) (TopicConfig, error) {
	var rec TopicConfig
	return rec, decode(kv, &rec)
}
