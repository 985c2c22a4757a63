package groupapi

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/coordclient"
)

// States of a classic group with members.
const (
	StatePreparing  = "PreparingRebalance"
	StateCompleting = "CompletingRebalance"
	StateStable     = "Stable"
)

// ConsumerProtocol is the protocol type of consumers and of Kafka Streams. The
// subscriptions and assignments of other types are opaque.
const ConsumerProtocol = "consumer"

// Classic is a group of Kafka's group protocol, as its coordinator describes it. Its
// strings come from clients and may contain anything.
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
}

// ClassicMember is a member of a classic group.
type ClassicMember struct {
	ID, ClientID, Host string
	InstanceID         *string // of a static member
	// Topics is the sorted subscription. Coordinators report it only for a stable group.
	Topics []string
	// Assigned is sorted. During a rebalance it is that of the last generation.
	Assigned []Partition
	// These report that a consumer's bytes are not in the consumer protocol's format.
	BadSubscription, BadAssignment bool
}

// describeBatch is the number of groups per DescribeGroups request.
const describeBatch = 500

// DescribeClassic returns an entry for each of the groups. It does not report members that
// are in the registry.
func (c *Client) DescribeClassic(ctx context.Context, groups ...string) map[string]Classic {
	found := make(map[string]Classic, len(groups))
	pending := slices.Compact(slices.Sorted(slices.Values(groups)))
	coordclient.Repeat(ctx, coordclient.Patience(ctx), func() bool {
		for part := range slices.Chunk(pending, describeBatch) {
			c.describeOnce(ctx, part, found)
		}
		pending = slices.DeleteFunc(pending, func(group string) bool { return !coordclient.Moving(found[group].Err) })
		return len(pending) > 0
	})
	return found
}

func (c *Client) describeOnce(ctx context.Context, groups []string, found map[string]Classic) {
	work, errs := c.cluster.Coordinators(ctx, groups...)
	for group, err := range errs {
		found[group] = Classic{Err: err}
	}
	askEach(ctx, c, work, func(b *coordclient.Broker, groups []string) (*kmsg.DescribeGroupsResponse, error) {
		req := &kmsg.DescribeGroupsRequest{Groups: groups}
		coordclient.AskDetails(&req.UnknownTags)
		return req.RequestWith(ctx, b)
	}, func(groups []string, res *kmsg.DescribeGroupsResponse, err error) {
		for _, group := range groups {
			found[group] = Classic{Err: cmp.Or(err, coordclient.ErrNoAnswer)}
		}
		if err != nil {
			return
		}
		for _, g := range res.Groups {
			if _, asked := found[g.Group]; asked {
				found[g.Group] = classicOf(g)
			}
		}
	})
}

func classicOf(g kmsg.DescribeGroupsResponseGroup) Classic {
	if g.ErrorCode == kerr.GroupIDNotFound.Code {
		g.State = StateDead
	} else if g.ErrorCode != 0 {
		return Classic{Err: kerr.ErrorForCode(g.ErrorCode)}
	}
	c := Classic{State: g.State, ProtocolType: g.ProtocolType, Assignor: g.Protocol}
	if d, ok := coordclient.ReadDetails(&g.UnknownTags); ok {
		c.Generation, c.Leader, c.Since, c.Joining = new(d.Generation), d.Leader, d.Since, d.Joining
		c.Reason, c.Awaited, c.Deadline = d.Reason, d.Awaited, d.Deadline
	}
	for _, in := range g.Members {
		m := ClassicMember{ID: in.MemberID, ClientID: in.ClientID, Host: strings.TrimPrefix(in.ClientHost, "/"), InstanceID: in.InstanceID}
		if c.ProtocolType == ConsumerProtocol && (c.State == StateStable || len(in.ProtocolMetadata) > 0) {
			m.Topics, m.BadSubscription = readSubscription(in.ProtocolMetadata)
		}
		if c.ProtocolType == ConsumerProtocol && len(in.MemberAssignment) > 0 {
			m.Assigned, m.BadAssignment = readAssignment(in.MemberAssignment)
		}
		c.Members = append(c.Members, m)
	}
	slices.SortFunc(c.Members, func(a, b ClassicMember) int { return cmp.Compare(a.ID, b.ID) })
	return c
}

// readSubscription reads only the topics, with which every version begins: some clients
// state a version whose later fields they omit. It allocates nothing for announced counts.
func readSubscription(b []byte) (topics []string, bad bool) {
	r := kbin.Reader{Src: b}
	version, n := r.Int16(), r.Int32()
	for ; n > 0 && r.Ok(); n-- {
		topics = append(topics, r.String())
	}
	if version < 0 || n < 0 || !r.Ok() {
		return nil, true
	}
	slices.Sort(topics)
	return slices.Compact(topics), false
}

// maxTopicName is Kafka's limit. A longer name, repeated for each of its partitions, would
// turn a small assignment into gigabytes of output.
const maxTopicName = 249

// readAssignment is like readSubscription for the partitions of an assignment.
func readAssignment(b []byte) (list []Partition, bad bool) {
	r := kbin.Reader{Src: b}
	version, n := r.Int16(), r.Int32()
	for ; n > 0 && r.Ok(); n-- {
		topic := r.String()
		if len(topic) > maxTopicName {
			return nil, true
		}
		for count := r.Int32(); count > 0 && r.Ok(); count-- {
			list = append(list, Partition{topic, r.Int32()})
		}
	}
	if version < 0 || n < -1 || !r.Ok() {
		return nil, true
	}
	slices.SortFunc(list, ComparePartitions)
	return slices.Compact(list), false
}
