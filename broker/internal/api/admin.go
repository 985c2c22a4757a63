package api

import (
	"context"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/base/contain"
)

// Admin is what the handlers ask of the daemon about the administration of topics.
// Any daemon serves these requests: what Kafka has a controller for is the registry
// here. A change has reached the registry, and this daemon follows it, when its method
// returns; an error from the end of ctx leaves open whether it took place.
//
// Errors are as those of Cluster. What a client is to be told in words is a Refusal.
type Admin interface {
	// CreateTopic creates a topic. Errors: TOPIC_ALREADY_EXISTS,
	// INVALID_TOPIC_EXCEPTION, INVALID_PARTITIONS, INVALID_REPLICATION_FACTOR,
	// INVALID_REPLICA_ASSIGNMENT, INVALID_CONFIG.
	CreateTopic(ctx context.Context, t NewTopic) (CreatedTopic, error)

	// DeleteTopic deletes the topic of a name, if it has the id, which may be zero for
	// any, and returns its id. Errors: UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID,
	// INVALID_TOPIC_EXCEPTION for one of Kafka's own.
	DeleteTopic(ctx context.Context, name string, id uuid.UUID) (uuid.UUID, error)

	// AddPartitions makes a topic larger. Errors: those of CreateTopic, and
	// UNKNOWN_TOPIC_OR_PARTITION.
	AddPartitions(ctx context.Context, p NewPartitions) error

	// TopicSettings are the settings of those topics that are there, own and inherited.
	TopicSettings(ctx context.Context, topics []string) (map[string][]Setting, error)

	// BrokerSettings are those of this daemon.
	BrokerSettings() []Setting

	// AlterTopic changes settings of a topic, all of them or none. Errors:
	// UNKNOWN_TOPIC_OR_PARTITION, INVALID_CONFIG.
	AlterTopic(ctx context.Context, a AlterTopic) error

	// GroupSettings returns the settings of groups, own and inherited. The groups need not exist.
	GroupSettings(ctx context.Context, groups []string) (map[string][]Setting, error)

	// AlterGroup is AlterTopic for a group. Errors: INVALID_CONFIG.
	AlterGroup(ctx context.Context, group string, changes []SettingChange, replace, validateOnly bool) error

	// ConfiguredGroups returns the groups that have settings of their own.
	ConfiguredGroups() []string

	// LogDir is where this daemon has its logs.
	LogDir() LogDir
}

// NewTopic is a topic to be created.
type NewTopic struct {
	Name              string
	Partitions        int32     // -1 for the daemon's default
	ReplicationFactor int32     // -1 for the daemon's default
	Placement         [][]int32 // the replicas of each partition; nil leaves it to the daemon
	Config            map[string]string
	ValidateOnly      bool
}

// CreatedTopic is how a topic was created.
type CreatedTopic struct {
	ID                uuid.UUID // zero if it was not, but would be
	Partitions        int32
	ReplicationFactor int16
	Settings          []Setting
}

// NewPartitions are partitions to be added to a topic.
type NewPartitions struct {
	Topic        string
	Total        int32     // how many it is to have
	Placement    [][]int32 // the replicas of each new one; nil leaves it to the daemon
	ValidateOnly bool
}

// Setting is one setting as it is in effect.
type Setting struct {
	Name          string
	Value         string
	Source        kmsg.ConfigSource
	Type          kmsg.ConfigType
	ReadOnly      bool
	Sensitive     bool // its value is not told
	Synonyms      []Synonym
	Documentation string
}

// Synonym is a place that a setting may come from. The first of them is in effect.
type Synonym struct {
	Name   string
	Value  string
	Source kmsg.ConfigSource
}

// AlterTopic is a change of a topic's settings.
type AlterTopic struct {
	Topic        string
	Changes      []SettingChange
	Replace      bool // what Changes does not name goes back to its default
	ValidateOnly bool
}

// SettingChange is what is to be done with one setting.
type SettingChange struct {
	Name  string
	Op    kmsg.IncrementalAlterConfigOp
	Value string // of no meaning for a deletion
}

// LogDir is a directory with logs.
type LogDir struct {
	Path          string
	Total, Usable int64          // bytes of its file system; -1 if that is not known
	Logs          []PartitionLog // by topic and partition
}

// PartitionLog is the log of one partition on disk.
type PartitionLog struct {
	Topic     string
	Partition int32
	Bytes     int64
}

// Refusal is an error of Kafka with words for the client.
type Refusal struct {
	Code    *kerr.Error
	Message string
}

func refuse(code *kerr.Error, format string, args ...any) error {
	return &Refusal{Code: code, Message: fmt.Sprintf(format, args...)}
}

func (r *Refusal) Error() string { return r.Message }

// Unwrap returns the code.
func (r *Refusal) Unwrap() error { return r.Code }

func (h *handlers) registerAdmin(srv *wire.Server) {
	h.registerCreateTopics(srv)
	h.registerDeleteTopics(srv)
	h.registerDeleteRecords(srv)
	h.registerCreatePartitions(srv)
	h.registerDescribeConfigs(srv)
	h.registerAlterConfigs(srv)
	h.registerDescribeLogDirs(srv)
	h.registerIncrementalAlterConfigs(srv)
	h.registerListConfigResources(srv)
	h.registerReplicas(srv)
	h.registerClusterMembers(srv)
	srv.Register(int16(kmsg.UpdateFeatures), 0, updateFeaturesMax, h.updateFeatures)
}

// within bounds a change by the time that its client allows, but never by more than a
// request may take. Kafka's clients say 0, or less, for "do not wait"; since an answer
// that is known costs little more, they get one.
func within(ctx context.Context, timeoutMillis int32) (context.Context, context.CancelFunc) {
	limit := registryWait
	if asked := time.Duration(timeoutMillis) * time.Millisecond; asked > 0 {
		limit = min(limit, asked)
	}
	return context.WithTimeout(ctx, limit)
}

// changesAtOnce is how many changes of one request are under way: the registry makes
// those durable together that come together.
const changesAtOnce = 16

// each calls f for 0 to n-1, several at a time.
func each(n int, f func(i int)) { contain.Each(n, changesAtOnce, f) }

// unique are the first places of all keys, and those keys that come again. Kafka
// refuses them, each once.
func unique[K comparable](n int, key func(i int) K) (first []int, again map[K]bool) {
	seen := make(map[K]bool, n)
	again = map[K]bool{}
	for i := range n {
		k := key(i)
		if seen[k] {
			again[k] = true
			continue
		}
		seen[k] = true
		first = append(first, i)
	}
	return first, again
}
