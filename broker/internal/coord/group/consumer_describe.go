package group

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/kafka/consumerproto"
)

// The member types of ConsumerGroupDescribe.
const (
	memberTypeClassic  = 0
	memberTypeConsumer = 1
)

// DescribeConsumerGroup returns a group's entry in ConsumerGroupDescribe. It reports false
// unless it is a consumer group.
func (m *Machine) DescribeConsumerGroup(name string) (d kmsg.ConsumerGroupDescribeResponseGroup, ok bool) {
	g := m.groups[name]
	if g == nil || g.consumer == nil {
		return d, false
	}
	c := g.consumer
	d.Group, d.State, d.Epoch, d.AssignmentEpoch, d.AssignorName = name, g.state.String(), g.generation, c.targetEpoch, m.preferredAssignor(c)
	d.Members = make([]kmsg.ConsumerGroupDescribeResponseGroupMember, len(c.members))
	for i, mb := range c.members {
		out := &d.Members[i]
		out.MemberID, out.InstanceID, out.RackID, out.MemberEpoch, out.ClientID, out.ClientHost = mb.id, mb.instance, mb.rack, mb.epoch, mb.clientID, mb.host
		out.SubscribedTopics, out.SubscribedTopicRegex, out.MemberType = mb.sub.names, &mb.sub.regex, memberTypeConsumer
		out.Assignment.TopicPartitions = m.namedTopics(c.names, sortGrants(slices.Collect(mb.partitions)))
		out.TargetAssignment.TopicPartitions = m.namedTopics(c.names, grants(mb.target, 0))
		if mb.classic != nil {
			out.MemberType = memberTypeClassic
		}
	}
	return d, true
}

// namedTopics groups a sorted list by topic. It omits deleted topics.
func (m *Machine) namedTopics(names map[uuid.UUID]string, list []grant) (topics []kmsg.AssignmentTopicPartition) {
	for _, t := range byTopic(list) {
		if now, exists := m.env.Topic(names[t.ID]); exists && now.ID == t.ID {
			topics = append(topics, kmsg.AssignmentTopicPartition{TopicID: t.ID, Topic: now.Name, Partitions: t.Partitions})
		}
	}
	return topics
}

// MemberDetails is what DescribeGroups has no fields for. In a classic group, only Joined is set.
type MemberDetails struct {
	Joined           time.Time // zero if unknown
	Epoch            int32
	Classic          bool
	Rack, Regex      string
	Target, Revoking map[string][]int32
	Since, Deadline  time.Time // of its duty to give partitions back or to join again
}

// describeConsumers completes the description of a consumer group, in the form of a classic one.
func (m *Machine) describeConsumers(c *consumerGroup, d *Description) {
	d.Kind, d.AssignmentEpoch, d.Protocol, d.Reason = groupkind.Consumer, c.targetEpoch, m.preferredAssignor(c), c.latestReason()
	problem := c.problem
	for _, rx := range c.regexes {
		problem = cmp.Or(problem, rx.problem)
	}
	if problem != nil {
		d.Problem = problem.Error()
	}
	byName := func(list []grant) map[string][]int32 {
		topics := map[string][]int32{}
		for _, t := range m.namedTopics(c.names, list) {
			topics[t.Topic] = t.Partitions
		}
		return topics
	}
	encoded := map[*subscription][]byte{}
	for _, mb := range c.members {
		if encoded[mb.sub] == nil {
			encoded[mb.sub] = consumerproto.EncodeSubscription(slices.Sorted(maps.Keys(mb.sub.topics)))
		}
		d.Members = append(d.Members, kmsg.DescribeGroupsResponseGroupMember{MemberID: mb.id, InstanceID: mb.instance, ClientID: mb.clientID, ClientHost: mb.host,
			ProtocolMetadata: encoded[mb.sub], MemberAssignment: m.encodeAssignment(c.names, sortGrants(slices.Collect(mb.partitions)), 0)})
		details := MemberDetails{Joined: fromMillis(mb.since), Epoch: mb.epoch, Classic: mb.classic != nil, Rack: text(mb.rack), Regex: mb.sub.regex,
			Target: byName(grants(mb.target, 0)), Revoking: byName(mb.revoking)}
		if mb.deadline != never || len(mb.revoking) > 0 {
			details.Since = m.timeOf(mb.asked)
		}
		if mb.deadline != never {
			details.Deadline = m.timeOf(mb.deadline)
		}
		if !c.reached(mb) && len(d.Awaited) < maxAwaited {
			d.Awaited = append(d.Awaited, mb.id)
		}
		d.MemberDetails = append(d.MemberDetails, details)
	}
}

// coverage is Machine.Coverage for a consumer group.
func (c *consumerGroup) coverage() (assigned, unassigned int) {
	for _, t := range c.topics {
		for n := range t.Partitions {
			if c.owners[partition{Topic: t.ID, Number: n}] == nil {
				unassigned++
			}
		}
	}
	return len(c.owners), unassigned
}
