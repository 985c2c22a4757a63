package group

import (
	"cmp"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/internal/kafka/consumerproto"
)

// DescribeShareGroup returns a group's entry in ShareGroupDescribe.
func (m *Machine) DescribeShareGroup(name string) (d kmsg.ShareGroupDescribeResponseGroup, err error) {
	if err := m.checkShareName(name, false); err != nil {
		return d, err
	}
	g := m.groups[name]
	d.GroupID, d.GroupState, d.GroupEpoch, d.AssignmentEpoch, d.Assignor = name, g.state.String(), g.generation, g.share.targetEpoch, assignor.Simple
	for _, mb := range g.share.sortedMembers() {
		out := kmsg.ShareGroupDescribeResponseGroupMember{MemberID: mb.id, RackID: mb.rack, MemberEpoch: mb.epoch, ClientID: mb.clientID, ClientHost: mb.host,
			SubscribedTopicNames: mb.sub.names}
		for _, t := range m.namedTopics(g.share.names, grants(mb.assigned, 0)) {
			out.Assignment.TopicPartitions = append(out.Assignment.TopicPartitions, kmsg.ShareGroupDescribeResponseGroupMemberAssignmentTopicPartition(t))
		}
		d.Members = append(d.Members, out)
	}
	return d, nil
}

// describeSharers is like describeConsumers.
func (m *Machine) describeSharers(sh *shareGroup, d *Description) {
	d.Kind, d.AssignmentEpoch, d.Protocol, d.Reason = groupkind.Share, sh.targetEpoch, assignor.Simple, sh.latestReason()
	if problem := cmp.Or(sh.states.noRoom, sh.states.failure); problem != nil {
		d.Problem = messageOf(problem)
	}
	encoded := map[*subscription][]byte{}
	for _, mb := range sh.sortedMembers() {
		if encoded[mb.sub] == nil {
			encoded[mb.sub] = consumerproto.EncodeSubscription(mb.sub.names)
		}
		d.Members = append(d.Members, kmsg.DescribeGroupsResponseGroupMember{MemberID: mb.id, ClientID: mb.clientID, ClientHost: mb.host,
			ProtocolMetadata: encoded[mb.sub], MemberAssignment: m.encodeAssignment(sh.names, grants(mb.assigned, 0), 0)})
		d.MemberDetails = append(d.MemberDetails, MemberDetails{Joined: fromMillis(mb.since), Epoch: mb.epoch, Rack: text(mb.rack)})
	}
}

// coverage is Machine.Coverage for a share group.
func (sh *shareGroup) coverage() (assigned, unassigned int) {
	taken := map[partition]bool{}
	for _, mb := range sh.members {
		for _, p := range mb.assigned {
			if sh.covers(mb.sub, p) {
				taken[p] = true
			}
		}
	}
	for _, t := range sh.topics {
		unassigned += int(t.Partitions)
	}
	return len(taken), max(unassigned-len(taken), 0)
}
