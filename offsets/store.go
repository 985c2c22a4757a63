package offsets

import (
	"context"

	"github.com/google/uuid"

	"github.com/muster-io/muster/registry"
)

// Storage says where offsets are kept.
type Storage string

const (
	InRegistry Storage = registry.StorageRegistry
	InBoth     Storage = registry.StorageDual
	InTopic    Storage = registry.StorageTopic
)

// A Claim is a partition with its owner's fencing token, which is the create revision of the
// owner key. Token 0 means that the reader is not an owner, and fences nobody.
type Claim struct {
	Partition registry.Partition
	Token     int64
	// TopicID is the id of the partition's topic. Without it, a [Registry] returns no epoch, and
	// a [Topic] may return the offset in a topic of that name that has just been deleted.
	TopicID uuid.UUID
}

// A Store keeps the offsets of one group. It is safe for concurrent use.
type Store interface {
	// Fetch returns the positions of the partitions, in order. A partition without a commit
	// has the offset None. An owner must fetch after its claim, so that it misses no commit
	// of the previous owner. Once Fetch has returned, no commit with a lower token is stored.
	// An error, even for a single partition, never means "nothing committed".
	Fetch(ctx context.Context, claims []Claim) ([]Fetched, error)

	// Commit stores offsets and returns their outcomes, in order. After an error, outcomes
	// covers only the commits that were decided before it; the others may or may not be
	// stored.
	Commit(ctx context.Context, commits []Commit) (outcomes []Outcome, err error)

	// Since returns the registry's revision at which the group began, or 0 if no consumer has joined or
	// committed. Consumers use it to tell whether a partition is newer than the group.
	Since(ctx context.Context) (int64, error)

	// Close releases the store's own resources, but not the registry.Store that it was given.
	Close() error
}

var _ Store = (*Registry)(nil)
