package api

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/agent"
	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/kafka/checkup"
	"github.com/muster-io/muster/internal/kafka/usage"
	"github.com/muster-io/muster/registry"
)

// Cluster is what the handlers ask of the daemon. Every method may be called by
// many connections at once, and none but CreateTopic, HasTopic and ProducerID may block.
//
// Errors that a client is to be told are (or wrap) a *kerr.Error. Any other error
// becomes UNKNOWN_SERVER_ERROR on the wire and a line in the log. The code of a failure that
// may pass is replaced by one that the request's clients retry; see testdata/error-codes.txt.
type Cluster interface {
	// BrokerID is the id under which this daemon is registered.
	BrokerID() int32

	// Snapshot is the registry view of this moment. It is shared: handlers never
	// write into it, and the daemon never changes one that it has handed out.
	Snapshot() Snapshot

	// Partition is the partition as this broker leads it. Errors:
	// UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_FOR_PARTITION, LEADER_NOT_AVAILABLE,
	// KAFKA_STORAGE_ERROR.
	Partition(topic string, partition int32) (partition.Partition, error)

	// CreateTopic creates a topic with the daemon's defaults. A topic that exists
	// already is TOPIC_ALREADY_EXISTS. On return Snapshot need not show it yet: the
	// client is then told LEADER_NOT_AVAILABLE and asks again.
	CreateTopic(ctx context.Context, name string) error

	// HasTopic reports whether the registry has a topic of that name for clients, which Snapshot may not show yet.
	HasTopic(ctx context.Context, name string) (bool, error)

	// ProducerID is an id that no producer has had before.
	ProducerID(ctx context.Context) (int64, error)
}

// Snapshot is the brokers and topics of one registry revision, immutable.
type Snapshot struct {
	ClusterID  string
	Controller int32 // -1 while there is none
	Brokers    []Broker
	Topics     TopicSet

	unlisted []int32 // live brokers that lack the client's listener; see through
}

// Broker is a live broker with the address that clients are to use.
type Broker struct {
	ID   int32
	Host string // a name or an address; IPv6 without brackets
	Port int32
	Rack string // "" for none

	// Listeners has its addresses for the clients of named listeners; nil for none.
	Listeners *registry.Listeners
}

// Topic is a topic with all of its partitions, also those without a leader.
type Topic struct {
	Name       string
	ID         uuid.UUID // zero for a topic that has none
	Internal   bool
	Partitions []PartitionInfo // sorted by number
	// OriginalPartitions is how many an internal topic had before it grew; 0 if it has not.
	OriginalPartitions int32
	InKafka            bool // its records are in the Kafka cluster behind the daemon
}

// Partition finds a partition by its number.
func (t Topic) Partition(number int32) (PartitionInfo, bool) {
	if number >= 0 && int(number) < len(t.Partitions) && t.Partitions[number].Number == number {
		return t.Partitions[number], true // as in every topic without gaps
	}
	at, there := slices.BinarySearchFunc(t.Partitions, number, func(p PartitionInfo, n int32) int { return cmp.Compare(p.Number, n) })
	if !there {
		return PartitionInfo{}, false
	}
	return t.Partitions[at], true
}

// PartitionInfo is the state of one partition.
type PartitionInfo struct {
	Number      int32
	Home        int32 // the broker that its keys are named by
	Leader      int32 // -1 while there is none
	LeaderEpoch int32
	Replicas    []int32
	ISR         []int32
	InEtcd      bool // its records are in etcd, not on the leader's disk
	Closed      bool // its leader has said that it cannot open the log
}

// Kafka is what the handlers ask of the Kafka cluster behind the daemon.
type Kafka struct {
	Producer KafkaProducer
	Fetcher  KafkaFetcher
	Topics   KafkaTopics
	Holds    KafkaHolds
}

// Options are the daemon's settings for the handlers. The zero value of a field
// stands for the default named beside it.
type Options struct {
	// Logger gets the errors that clients are told only as UNKNOWN_SERVER_ERROR.
	// Default: nothing is logged.
	Logger *slog.Logger

	// Self is this daemon, which Metadata lists if it would otherwise list no broker.
	// It is optional unless Kafka.Topics is set.
	Self Broker

	// AutoCreateTopics lets a Metadata request that allows it create the topics
	// that it names. Kafka: auto.create.topics.enable. Off by default.
	AutoCreateTopics bool

	// FetchMaxBytes bounds one Fetch response whatever the client asks for; a first
	// batch that is larger still goes out whole. Kafka: fetch.max.bytes, 55 MiB.
	FetchMaxBytes int

	// FetchMaxWait bounds how long one Fetch is held back for more data, whatever
	// the client asks for. A held Fetch keeps its connection's order waiting, so no
	// client should be able to ask for hours. 5 minutes.
	FetchMaxWait time.Duration

	// Offsets serves OffsetCommit, OffsetFetch, OffsetDelete and DeleteGroups, Describer serves
	// ListGroups and DescribeGroups, and Locators serve FindCoordinator. Without a field its
	// requests are not served.
	Offsets   Offsets
	Describer Describer
	Locators  Locators

	// Members serves the requests of the members of Kafka groups. Without it they are not served.
	Members Members

	// ShareGroups coordinates share groups, together with Members. Without it their consumers are refused.
	ShareGroups ShareGroups

	// Transactions serves transactional producers, together with Offsets and Locators.Transaction.
	// Without it they are refused.
	Transactions Transactions

	// Shares delivers records to share groups. Without it those requests are not served.
	Shares Shares

	// Admin answers what administers topics. Without it those requests are not served.
	Admin Admin
	// Quorum serves DescribeQuorum. Without it that is not served.
	Quorum Quorum

	// Kafka serves the topics that are InKafka. Its fields are nil without --kafka.
	Kafka Kafka

	// Usage is told what software clients say to be, and is told of to who asks. May be nil.
	Usage *usage.Table
	// SaveClients runs before Usage is told, so that the asker finds the clients' records in the registry. May be nil.
	SaveClients func(context.Context) (map[string]usage.Latest, error)

	// Drops hears of the refusals that a producer cannot notice. May be nil.
	Drops Drops

	// Agents answers the agents of other hosts. May be nil.
	Agents *agent.Desk

	// Observer tells Muster's tools about the progress of groups. May be nil.
	Observer *groups.Observer
	// OldOwners tells them who owns the partitions of a group in the old ZooKeeper. May be nil.
	OldOwners *survey.OwnersDesk
	// Checkup tells the daemons' observers what is wrong with this one. May be nil.
	Checkup interface{ Report() checkup.Report }
	// Guard contains a panic while the Observer is asked. May be nil.
	Guard *contain.Guard

	// OffsetMetadataMaxBytes bounds the metadata of a committed offset, in units of
	// UTF-16, as Kafka counts them. Kafka: offset.metadata.max.bytes, 4096.
	OffsetMetadataMaxBytes int

	// ProduceMaxWait bounds how long a Produce waits for the high
	// watermark, whatever timeout the client asks for. 5 minutes.
	ProduceMaxWait time.Duration

	// Access checks the rights of clients. Nil allows everything.
	Access *access.Authorizer
	// AccessEditor reads and changes users and ACLs for clients. Nil refuses that.
	AccessEditor *access.Editor
}
