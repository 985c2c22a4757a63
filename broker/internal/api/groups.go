package api

import (
	"context"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/offsets"
)

// Offsets stores the offsets of groups. A method that returns a function puts the request in the
// connection's order at once, without waiting. The function waits, and is called once.
//
// Errors are as those of Cluster.
type Offsets interface {
	// Partitions are those of some topics that the registry has at this moment; the
	// snapshot is always a little behind. A name may come several times.
	Partitions(ctx context.Context, topics []string) (map[string]map[int32]bool, error)

	// CommitToRegistry stores what has no Err yet, each under the home of its partition,
	// and sets Err where that fails. Of a partition that is there twice the last counts.
	// A group that is migrated has it stored in the topic, too, or only there.
	CommitToRegistry(group string, commits []OffsetCommit) (wait func(context.Context))

	// FetchFromRegistry reads the offsets of partitions; Offset is offsets.None where
	// there is none.
	FetchFromRegistry(ctx context.Context, group string, list []OffsetFetch)

	// Commit stores what has no Err yet in the topic, and sets Err where that fails.
	Commit(req *OffsetCommitRequest) (wait func(context.Context) error)

	// Fetch reads offsets from the topic. The error is about the group as a whole.
	Fetch(req *OffsetFetchRequest) (wait func(context.Context) error)

	// Delete removes offsets from the topic, and perhaps from the registry. It sets Err where that is
	// refused. The error is about the group as a whole.
	Delete(ctx context.Context, caller Caller, group string, list []OffsetFetch) error

	// DeleteGroup removes a group with its offsets.
	DeleteGroup(ctx context.Context, caller Caller, group string) error

	// RefuseReset sets Err for the commits that would change the offsets of a group behind
	// the back of its members in the registry. It rarely waits, and only for seconds.
	RefuseReset(ctx context.Context, group string, commits []OffsetCommit)
}

// Describer lists and describes groups. With ownView, its methods omit the members in the
// registry, which Muster's tools read themselves.
type Describer interface {
	// DescribeGroups returns an entry or an error for each name. A group that does not
	// exist has no State.
	DescribeGroups(ctx context.Context, names []string, ownView bool) ([]kmsg.DescribeGroupsResponseGroup, []error)
	// ListGroups returns the groups that this broker coordinates, in any order.
	ListGroups(ctx context.Context, ownView bool) ([]kmsg.ListGroupsResponseGroup, error)
}

// Locator finds the coordinators of one type of key.
type Locator interface {
	// Coordinator returns the broker that coordinates a key. While there is none, the error is
	// COORDINATOR_NOT_AVAILABLE.
	Coordinator(ctx context.Context, key string) (Broker, error)
	// Starting reports whether a key's partition is being created, taken over, opened or loaded.
	Starting(ctx context.Context, key string) bool
	// CutOff reports whether only another daemon can know a key's coordinator.
	CutOff(key string) bool
}

// Locators has a Locator for each type of key in FindCoordinator. A type without one is refused.
type Locators struct {
	Group, Transaction, Share Locator
}

// OffsetCommitRequest is a commit of a group to the topic.
type OffsetCommitRequest struct {
	Group  string
	Member string
	// Joined is true if the request has version 2 or later and names a generation.
	Joined    bool
	Retention int64 // milliseconds; -1 for the daemon's
	ClientID  string
	Version   int16
	Fenced    bool // each of Commits has a Fence
	// Echo tells that the committer has both stores in hand: the commit is for this one only.
	Echo    bool
	Commits []OffsetCommit

	Generation int32
	Instance   *string // of a static member
	Caller     Caller

	// Transaction, if not nil, makes the offsets pending until that transaction ends.
	Transaction *txn.Verified

	// Sole means that the commit comes from a connection whose earlier commits are complete.
	Sole bool
	// Inspects means that the connection has listed or described groups, as an admin client does.
	Inspects bool
}

// OffsetCommit is the offset of one partition to be committed.
type OffsetCommit struct {
	Topic     string
	TopicID   uuid.UUID
	Partition int32
	Home      int32
	Offset    int64
	Epoch     int32 // of the leader that it was read from; -1 if not told
	Timestamp int64 // milliseconds since 1970; -1 for now
	Metadata  string
	Fence     offsets.Fence
	Expects   bool // it is to replace exactly the offset Expected, offsets.None for none
	Expected  int64
	Sender    *Sender // the same for all of a request; nil for the daemon's own commits
	Err       error
}

// OffsetFetchRequest asks for offsets of a group.
type OffsetFetchRequest struct {
	Group  string
	All    bool          // every partition: they come in List
	Fenced bool          // each of List has a Fence
	Bulk   bool          // one of Muster's tools asks for several groups, which no migration does
	List   []OffsetFetch // answered in place

	// Member, if not nil, must be in the consumer-protocol group at MemberEpoch.
	Member      *string
	MemberEpoch int32

	// Fallback asks that the registry supply the offsets that the topic lacks. With All, or without
	// OldConsumer, it asks for the offsets at which the group would resume.
	Fallback bool
	// Peek says that no consumer will read from these offsets and commit to the topic. A daemon in
	// front of Kafka then does not hold the group.
	Peek bool
	// Foreign says that the sender is none of Muster's programs. OldConsumer adds that it may be a
	// consumer that registers in ZooKeeper.
	Foreign, OldConsumer bool
	ClientID             string
	// RequireStable asks for UNSTABLE_OFFSET_COMMIT beside the offset of each partition that has a
	// pending one.
	RequireStable bool
	// ListPending, with All, asks for the oldest pending offset of each partition in Pending.
	ListPending bool
	Pending     []private.PendingOffset
}

// OffsetFetch is one partition to be read, and what was read.
type OffsetFetch struct {
	Topic     string
	TopicID   uuid.UUID
	Partition int32
	Home      int32
	Fence     offsets.Fence
	Peek      bool // OffsetFetchRequest.Peek for FetchFromRegistry; the same for all of a list

	Offset   int64
	Epoch    int32
	Metadata string
	Time     int64 // of the commit, ms since 1970; of no meaning without one
	Err      error
}
