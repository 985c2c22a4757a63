package groupcoord

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/registry"
)

// maxString is the length of the longest string in Kafka's protocol. The registry has no such limit.
const maxString = math.MaxInt16

func clip(s string) string { return safetext.Clip(s, maxString) }

// describeRegistered presents a group's members in the registry as Kafka's consumers, and
// reports whether there are any. A member's assignment is what it owns now. A stand-in
// appears as its Kafka client.
func describeRegistered(root registry.Root, name string, all registry.Snapshot) (kmsg.DescribeGroupsResponseGroup, bool) {
	paths := root.Group(name)
	ids := all.WithPrefix(paths.IDs())
	if len(ids) == 0 {
		return kmsg.DescribeGroupsResponseGroup{}, false
	}
	p, _ := follower.Paint(root, name, all)
	topics, owned := map[string][]string{}, map[string][]registry.Partition{}
	for _, member := range p.Snapshot.Members {
		topics[member.ID] = slices.Sorted(maps.Keys(member.Subscription))
	}
	for partition, owner := range p.Owners {
		owned[owner.Member] = append(owned[owner.Member], partition)
	}
	g := kmsg.DescribeGroupsResponseGroup{State: kafkaState(p.State(p.Places())).String(), ProtocolType: group.ConsumerType, Protocol: clip(p.Strategy())}
	for _, kv := range ids {
		id := root.Locate(kv.Key).Member
		member := kmsg.DescribeGroupsResponseGroupMember{
			MemberID: clip(id), ClientHost: clip(memberHost(id, p.Members[id].Host)),
			ClientID:         clip(name), // as in the members' fetches
			ProtocolMetadata: consumerproto.EncodeSubscription(topics[id]),
			MemberAssignment: encodeAssignment(owned[id]),
		}
		if s := p.Members[id].StandIn; s != nil { // tools remove members by these ids
			member.MemberID, member.ClientID = clip(s.Member), clip(s.ClientID)
			if s.Instance != "" {
				member.InstanceID = new(clip(s.Instance))
			}
		}
		g.Members = append(g.Members, member)
	}
	return g, true
}

// describeStopped marks as Empty the unknown groups whose offsets OffsetFetch finds in the
// registry, so that Kafka's tools show their lag.
func (m *Manager) describeStopped(ctx context.Context, names []string, list []kmsg.DescribeGroupsResponseGroup, errs []error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	for i, name := range names {
		if errs[i] != nil || list[i].State != "" {
			continue
		}
		if has, err := m.router.HasRegistryOffsets(ctx, name); err != nil { // Dead would say that the group has no offsets
			errs[i] = fmt.Errorf("%w: look for offsets in the registry: %w", kerr.CoordinatorLoadInProgress, err)
		} else if has {
			list[i].State = group.Empty.String()
		}
	}
}

// kafkaState translates the state of a registry group with members. Those of a group that
// cannot be divided keep their partitions, so it is stable. A reserved place is like a static member that is away.
func kafkaState(s groups.State) group.State {
	if s == groups.StateStable || s == groups.StateRefused || s == groups.StateReserved {
		return group.Stable
	}
	return group.PreparingRebalance
}

// memberHost returns, in Kafka's form, the registered host or else that in an id <host>:<uuid>.
func memberHost(id, host string) string {
	if i := strings.LastIndexByte(id, ':'); host == "" && i > 0 {
		host = id[:i]
	}
	return "/" + host
}

func encodeAssignment(list []registry.Partition) []byte {
	slices.SortFunc(list, registry.ComparePartitions)
	var topics []consumerproto.AssignedTopic
	for i, p := range list {
		if i == 0 || p.Topic != list[i-1].Topic {
			topics = append(topics, consumerproto.AssignedTopic{Topic: p.Topic})
		}
		last := &topics[len(topics)-1]
		last.Partitions = append(last.Partitions, p.Number)
	}
	return consumerproto.EncodeAssignment(0, topics)
}
