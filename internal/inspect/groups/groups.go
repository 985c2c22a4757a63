package groups

import (
	"context"
	"errors"

	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Topic is what the coordinators know of groups; *groupapi.Client is one, and describes the methods.
// Where a function takes one, nil means that no coordinator is asked.
type Topic interface {
	Groups(ctx context.Context) ([]groupapi.Group, error)
	HidesGroups() bool
	FetchPending(ctx context.Context, groups ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, map[string]groupapi.Pending, error)
	DescribeClassic(ctx context.Context, groups ...string) map[string]groupapi.Classic
	DescribeShares(ctx context.Context, deadLetters int, groups ...string) map[string]groupapi.Shares
	Holds(ctx context.Context, groups ...string) (map[string]groupapi.Hold, error)
	FetchFromKafka(ctx context.Context, group string) (groupapi.KafkaOffsets, error)
	kafkagroup.Deleter
}

// ErrUnknownOffsets is wrapped by the errors with which Survey and Describe report a
// coordinator that did not answer.
var ErrUnknownOffsets = errors.New("offsets in the topic are unknown")

// ErrUnknownMembers is wrapped by the errors about a Kafka group whose coordinator did
// not answer.
var ErrUnknownMembers = errors.New("members are unknown")

// ErrNotFound says that nothing of the group exists.
var ErrNotFound = errors.New("group not found")
