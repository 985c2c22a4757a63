package api

import (
	"context"

	"github.com/google/uuid"

	"github.com/muster-io/muster/offsets"
)

// Groups is what the handlers ask of the daemon about consumer groups. What a method
// does in the order of the connection it does at once, without waiting; the function
// that it returns waits, and is called once.
//
// Errors are as those of Cluster.
type Groups interface {
	// Coordinator is the broker that coordinates a group. A cluster that has no place
	// for coordinators yet gets one; until then the error is COORDINATOR_NOT_AVAILABLE.
	Coordinator(ctx context.Context, group string) (Broker, error)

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

	// Delete removes offsets from the topic, and sets Err where that is refused. The
	// error is about the group as a whole.
	Delete(ctx context.Context, group string, list []OffsetFetch) error

	// Groups are the groups that this broker coordinates.
	Groups(ctx context.Context) ([]string, error)

	// Describe tells whether there is a group.
	Describe(ctx context.Context, group string) (there bool, err error)

	// DeleteGroup removes a group with its offsets.
	DeleteGroup(ctx context.Context, group string) error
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

	// Member, if not nil, must be in the consumer group (KIP-848) at MemberEpoch.
	Member      *string
	MemberEpoch int32
}

// OffsetFetch is one partition to be read, and what was read.
type OffsetFetch struct {
	Topic     string
	TopicID   uuid.UUID
	Partition int32
	Home      int32
	Fence     offsets.Fence

	Offset   int64
	Epoch    int32
	Metadata string
	Time     int64 // of the commit, ms since 1970; of no meaning without one
	Err      error
}
