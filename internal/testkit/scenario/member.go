package scenario

import (
	"cmp"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	defaultGroup         = "$g"
	defaultTimeoutMillis = 10_000
)

// fill adds what the scenario did not write: the group, and what a member knows from its last join.
func (c *client) fill(r kmsg.Request, written map[string]bool, n *names) {
	group := n.own(defaultGroup)
	set := setter(r, written)
	set("Group", group)
	set("Groups", []string{group})
	set("CoordinatorKey", group)
	set("CoordinatorKeys", []string{group})
	set("MemberID", c.member)
	set("InstanceID", c.instance)
	set("Generation", c.generation)
	set("ProtocolType", c.kind) // of SyncGroup; JoinGroup's is a plain string
	set("Protocol", c.protocol)
	switch r := r.(type) {
	case *kmsg.JoinGroupRequest:
		set("ProtocolType", "consumer")
		set("SessionTimeoutMillis", int32(defaultTimeoutMillis))
		set("RebalanceTimeoutMillis", int32(defaultTimeoutMillis))
		set("Protocols", []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: []byte(c.name)}})
		c.instance, c.kind = r.InstanceID, &r.ProtocolType
	case *kmsg.ConsumerGroupHeartbeatRequest:
		set("MemberEpoch", max(c.generation, 0))
		if r.MemberEpoch != 0 {
			break
		}
		set("RebalanceTimeoutMillis", int32(defaultTimeoutMillis))
		set("Topics", []kmsg.ConsumerGroupHeartbeatRequestTopic{})
		if r.MemberID == "" && !written["MemberID"] {
			r.MemberID = c.name + n.suffix
			n.learn(c.name, r.MemberID)
		}
	case *kmsg.LeaveGroupRequest:
		member := kmsg.NewLeaveGroupRequestMember()
		member.MemberID, member.InstanceID = c.member, c.instance
		set("Members", []kmsg.LeaveGroupRequestMember{member})
	}
}

// remember keeps what a join or a consumer group heartbeat tells a member.
func (c *client) remember(r kmsg.Response, n *names) {
	switch r := r.(type) {
	case *kmsg.JoinGroupResponse:
		if r.MemberID != "" && r.MemberID != c.request.(*kmsg.JoinGroupRequest).MemberID {
			n.learn(c.name, r.MemberID)
		}
		switch r.ErrorCode {
		case kerr.MemberIDRequired.Code:
			c.member = r.MemberID
		case 0:
			c.member, c.generation, c.protocol = r.MemberID, r.Generation, r.Protocol
		}
	case *kmsg.ConsumerGroupHeartbeatResponse:
		if r.ErrorCode != 0 || r.MemberID == nil {
			return
		}
		n.learn(c.name, *r.MemberID)
		c.member, c.generation = *r.MemberID, r.MemberEpoch
		c.instance = cmp.Or(c.request.(*kmsg.ConsumerGroupHeartbeatRequest).InstanceID, c.instance)
	}
}
