package groupapi

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/registry"
)

// States of a classic group with members.
const (
	StatePreparing  = "PreparingRebalance"
	StateCompleting = "CompletingRebalance"
	StateStable     = "Stable"
)

// Further states of a consumer-protocol group (KIP-848) with members.
const (
	StateAssigning   = "Assigning"   // a new target is due
	StateReconciling = "Reconciling" // a member has not reached the target
)

// ConsumerProtocol is the protocol type of consumers and of Kafka Streams. The
// subscriptions and assignments of other types are opaque.
const ConsumerProtocol = "consumer"

// Classic is a Kafka group, as its coordinator describes it. Its strings come from clients
// and may contain anything.
//
// Despite its name it covers both protocols: Muster also describes consumer-protocol groups
// (KIP-848) in this form. Kafka reports them as dead.
type Classic struct {
	// Err says why the coordinator did not describe the group. The other fields are then unset.
	Err error

	State        string          // StateDead if the coordinator has no such group
	ProtocolType string          // empty if the group has never had members
	Assignor     string          // empty unless the group is stable
	Members      []ClassicMember // sorted by ID

	// Kafka does not report the remaining fields.
	Generation *int32
	Leader     string
	Since      time.Time // when the group entered State
	Joining    int       // clients that have begun to join but are not members yet
	Reason     string    // for the running rebalance
	Awaited    []string  // members that the running rebalance waits for
	Deadline   time.Time // when it stops waiting

	// Consumer marks a consumer-protocol group. Its Generation is the group epoch, its Since is
	// when its last rebalance began or ended, and its Reason is that of the current or the next
	// target. Its Assignor, and its members' Topics and Assigned, stay current during a rebalance.
	Consumer        bool
	AssignmentEpoch int32
	Problem         string // why the next target cannot be stored

	// Mixed marks a consumer-protocol group that shares its partitions with members in the
	// registry. Members has only the Kafka clients.
	Mixed bool

	// Share marks a share group (KIP-932), in which a partition may be assigned to several members.
	// Its Generation is the group epoch, and its Problem says why some partitions have no state yet.
	Share bool
}

// ClassicMember is a member of a Kafka group of either protocol.
type ClassicMember struct {
	ID, ClientID, Host string
	InstanceID         *string // of a static member
	// Topics is the sorted subscription. Coordinators report it only for a stable group.
	Topics []string
	// Assigned is sorted. During a rebalance it is that of the last generation.
	Assigned []registry.TopicPartition
	// These report that a consumer's bytes are not in the consumer protocol's format.
	BadSubscription, BadAssignment bool
	// Joined is zero if the coordinator has loaded the group since, and with Kafka.
	Joined time.Time

	// The remaining fields are set in a consumer-protocol group.
	Epoch       int32 // EpochAway for a static member that has left and may return
	UsesClassic bool  // it uses the classic protocol
	Rack        string
	Regex       string                    // Topics includes its matches
	Target      []registry.TopicPartition // sorted
	Revoking    []registry.TopicPartition // sorted; the part of Assigned that it has been told to give back
	// Since is when it was told to give partitions back or to join again. It is removed at
	// Deadline unless it obeys.
	Since, Deadline time.Time
}

// EpochAway is the epoch of a static member that has left and keeps its partitions.
const EpochAway = -2

// describeBatch is the number of groups per DescribeGroups request.
const describeBatch = 500

// DescribeClassic describes Kafka groups of both protocols, and returns an entry for each of
// the names. It does not report members that are in the registry.
func (c *Client) DescribeClassic(ctx context.Context, groups ...string) map[string]Classic {
	found := make(map[string]Classic, len(groups))
	retryGroups(ctx, groups, describeBatch, func(part []string) { c.describeOnce(ctx, part, found) }, func(group string) error { return found[group].Err })
	return found
}

func (c *Client) describeOnce(ctx context.Context, groups []string, found map[string]Classic) {
	work, errs := c.cluster.Coordinators(ctx, groups...)
	for group, err := range errs {
		found[group] = Classic{Err: err}
	}
	askEach(ctx, c, work, func(b *client.Broker, groups []string) (*kmsg.DescribeGroupsResponse, error) {
		req := &kmsg.DescribeGroupsRequest{Groups: groups}
		client.AskDetails(&req.UnknownTags)
		return req.RequestWith(ctx, b)
	}, func(groups []string, res *kmsg.DescribeGroupsResponse, err error) {
		for _, group := range groups {
			found[group] = Classic{Err: cmp.Or(err, client.ErrNoAnswer)}
		}
		if err != nil {
			return
		}
		for _, g := range res.Groups {
			if _, asked := found[g.Group]; asked {
				found[g.Group] = kafkaGroupOf(g)
			}
		}
	})
}

func kafkaGroupOf(g kmsg.DescribeGroupsResponseGroup) Classic {
	if g.ErrorCode == kerr.GroupIDNotFound.Code {
		g.State = StateDead
	} else if g.ErrorCode != 0 {
		return Classic{Err: kerr.ErrorForCode(g.ErrorCode)}
	}
	c := Classic{State: g.State, ProtocolType: g.ProtocolType, Assignor: g.Protocol}
	if d, ok := client.ReadDetails(&g.UnknownTags); ok {
		c.Generation, c.Leader, c.Since, c.Joining = new(d.Generation), d.Leader, d.Since, d.Joining
		c.Reason, c.Awaited, c.Deadline = d.Reason, d.Awaited, d.Deadline
		c.Consumer, c.AssignmentEpoch, c.Problem, c.Mixed = d.Consumer, d.AssignmentEpoch, d.Problem, d.Mixed
		c.Share = d.Share
		if (d.Consumer || d.Share) && len(g.Members) == 0 {
			c.Assignor = ""
		}
	}
	readable := c.ProtocolType == ConsumerProtocol || c.Share
	for _, in := range g.Members {
		m := ClassicMember{ID: in.MemberID, ClientID: in.ClientID, Host: strings.TrimPrefix(in.ClientHost, "/"), InstanceID: in.InstanceID}
		if readable && (c.State == StateStable || len(in.ProtocolMetadata) > 0) {
			topics, err := consumerproto.Topics(in.ProtocolMetadata)
			m.Topics, m.BadSubscription = topics, err != nil
		}
		if readable && len(in.MemberAssignment) > 0 {
			assigned, err := consumerproto.Partitions(in.MemberAssignment)
			m.Assigned, m.BadAssignment = assigned, err != nil
		}
		if d, ok := client.ReadMemberDetails(&in.UnknownTags); ok {
			m.Joined, m.Epoch, m.UsesClassic, m.Rack, m.Regex = d.Joined, d.Epoch, d.Classic, d.Rack, d.Regex
			m.Target, m.Revoking, m.Since, m.Deadline = sortedPartitions(d.Target), sortedPartitions(d.Revoking), d.Since, d.Deadline
		}
		c.Members = append(c.Members, m)
	}
	slices.SortFunc(c.Members, func(a, b ClassicMember) int { return cmp.Compare(a.ID, b.ID) })
	return c
}

func sortedPartitions(topics map[string][]int32) (list []registry.TopicPartition) {
	for topic, numbers := range topics {
		for _, number := range numbers {
			list = append(list, registry.TopicPartition{Topic: topic, Number: number})
		}
	}
	slices.SortFunc(list, ComparePartitions)
	return list
}
