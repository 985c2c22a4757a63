package groups

import (
	"context"
	"errors"

	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Topic is what groups have in the topic __consumer_offsets; *groupapi.Client is one.
// Where a function takes one, nil means that no coordinator is asked. The members of Kafka
// groups are unknown unless it also has [groupapi.Client.DescribeClassic], and the offsets of
// share groups unless it has [groupapi.Client.DescribeShares].
type Topic interface {
	// Groups lists them.
	Groups(ctx context.Context) ([]groupapi.Group, error)
	// Fetch reads what they have committed.
	Fetch(ctx context.Context, groups ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, error)
	// DeleteGroup removes one: groupapi.ErrNotFound, groupapi.ErrInUse.
	DeleteGroup(ctx context.Context, group string) error
}

// ErrUnknownOffsets is wrapped by the errors with which List and Describe report a
// coordinator that did not answer.
var ErrUnknownOffsets = errors.New("offsets in the topic are unknown")

// ErrUnknownMembers is wrapped by the errors about a Kafka group whose coordinator did
// not answer.
var ErrUnknownMembers = errors.New("members are unknown")

// ErrNotFound says that nothing of the group exists.
var ErrNotFound = errors.New("group not found")
