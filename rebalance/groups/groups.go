// Package groups describes the members, owners, offsets and history of groups, and deletes groups
// that have no members.
//
// A group is either a registry group or a Kafka group, which a daemon coordinates. A Kafka
// group is a classic group, a consumer-protocol group (KIP-848) or a share group (KIP-932). During
// a migration, a mixed group has members of both.
//
// [Survey], [Describe], [Verify], [History] and [MakePlan] each take one look at the registry
// and the coordinators. An [Observer] follows all groups over time. [Read] does no I/O: it
// judges the partitions for callers that have the keys already.
package groups

import (
	"context"
	"errors"

	"github.com/muster-io/muster/offsets/groupapi"
)

// Topic is what groups have in the topic __consumer_offsets; *groupapi.Client is one.
// Where a function takes one, nil means that no coordinator is asked. The members of Kafka
// groups are unknown unless it also has [groupapi.Client.DescribeClassic], and the offsets of
// share groups unless it has [groupapi.Client.DescribeShares].
type Topic interface {
	// Groups lists them.
	Groups(ctx context.Context) ([]groupapi.Group, error)
	// Fetch reads what they have committed.
	Fetch(ctx context.Context, groups ...string) (map[string]map[groupapi.Partition]groupapi.Offset, error)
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
