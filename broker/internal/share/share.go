package share

import (
	"context"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/kafka/private"
)

// Partition identifies a partition of a topic.
type Partition struct {
	Topic  uuid.UUID
	Number int32
}

// MaxRecordLocks is the upper bound of Settings.MaxLocks. The snapshot of so many records fits in
// a batch of 1 MiB, whatever their states are.
const MaxRecordLocks = 40_000

// MaxMemberIDBytes is Kafka's limit of a member id.
const MaxMemberIDBytes = 36

// Settings are those of a group's settings that concern the delivery of records.
type Settings struct {
	LockDuration  time.Duration // share.record.lock.duration.ms
	DeliveryLimit int           // share.delivery.count.limit
	MaxLocks      int           // share.partition.max.record.locks
	Renew         bool          // share.renew.acknowledge.enable
	ReadCommitted bool          // share.isolation.level
	Reset         Reset         // share.auto.offset.reset
	ResetDuration time.Duration // for ResetByDuration

	DeadLetterTopic string // errors.deadletterqueue.topic.name; empty for none
	CopyRecord      bool   // errors.deadletterqueue.copy.record.enable
}

// Reset says where a group begins to read a partition.
type Reset int8

// The values of share.auto.offset.reset.
const (
	ResetEarliest Reset = iota
	ResetLatest
	ResetByDuration
)

// A Start is the offset at which a share-partition is to begin, or one of the following.
type Start struct {
	Partition
	Offset int64
}

// These offsets of a Start create missing state, and leave existing state as it is.
const (
	// StartByPolicy leaves the offset to Settings.Reset, at the first fetch.
	StartByPolicy = -1
	// StartOfLog is for a partition that had state before. If its leader has lost that, any record
	// may be unfinished. It is never fenced.
	StartOfLog = -2
)

// A Summary describes a share-partition. Without state, both epochs and Start are -1.
type Summary struct {
	Err                     error
	StateEpoch, LeaderEpoch int32
	private.SharePartition
}

// States gives a group's coordinator the state of share-partitions, whichever daemon leads them.
// Each call makes one attempt of a few seconds at most, and returns a result for each partition.
// An error wraps kerr.UnknownTopicOrPartition if this daemon knows no such partition, and
// kerr.CoordinatorNotAvailable if another attempt may succeed.
type States interface {
	// Admit returns the reason why the cluster cannot have share groups, with its Kafka error. Call it
	// before a group's first record is written.
	Admit() error
	// Initialize sets up state. An older epoch than the stored one gets kerr.FencedStateEpoch, and the
	// same epoch changes nothing. A newer one with an offset drops the states of all records.
	Initialize(ctx context.Context, group string, stateEpoch int32, list []Start) []error
	// Delete removes state. It succeeds if there is none, or no such partition.
	Delete(ctx context.Context, group string, list []Partition) []error
	// Summaries describes state, each with at most so many dead letters.
	Summaries(ctx context.Context, group string, list []Partition, deadLetters int) []Summary
}

// Tickets keep a change that the network has delayed from undoing later ones. State epochs cannot do
// that, because they start again when a group is deleted. The States of a leader has these methods.
type Tickets interface {
	// IssueTicket returns the ticket for the group's next change, and revokes the previous one.
	IssueTicket(group string) string
	// WithTicket returns States for one Initialize or Delete, which fails once the ticket is revoked.
	WithTicket(ticket string) States
}
