package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// ShareGroupDescribe (key 77): the epochs of share groups, and the assignment of their members. Any
// other group gets GROUP_ID_NOT_FOUND. The limits are those of DescribeGroups.
//
// Versions:
//
//	1    the only one since Kafka 4.1
const shareGroupDescribeVersion = 1

func (h *handlers) shareGroupDescribe(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.ShareGroupDescribeRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		may := h.rightsOf(r)
		found, err := describeOnce(ctx, may, req.GroupIDs, h.opts.ShareGroups.DescribeShareGroups,
			func(g *kmsg.ShareGroupDescribeResponseGroup) int { return describedConsumerBytes(asConsumerGroup(g)) })
		if err != nil {
			return nil, err
		}
		resp := &kmsg.ShareGroupDescribeResponse{Groups: make([]kmsg.ShareGroupDescribeResponseGroup, len(req.GroupIDs))}
		for i, name := range req.GroupIDs {
			out := &resp.Groups[i]
			d, err := found.next(name)
			if err == nil {
				err = may.needAssigned(asConsumerGroup(d))
			}
			switch {
			case name == "" && !isDenial(err):
				out.ErrorCode = kerr.InvalidGroupID.Code
			case err != nil:
				out.ErrorCode, out.ErrorMessage = h.shareGroupError(req, name, err)
			default:
				*out = *d
			}
			out.GroupID, out.AuthorizedOperations = name, may.operations(req.IncludeAuthorizedOperations && out.ErrorCode == 0, access.Group(name))
		}
		return resp, nil
	}
}

// asConsumerGroup returns the members in the form that the rules for size and rights take.
func asConsumerGroup(g *kmsg.ShareGroupDescribeResponseGroup) *kmsg.ConsumerGroupDescribeResponseGroup {
	members := make([]kmsg.ConsumerGroupDescribeResponseGroupMember, len(g.Members))
	for i, in := range g.Members {
		out := &members[i]
		out.MemberID, out.RackID, out.ClientID, out.ClientHost, out.SubscribedTopics = in.MemberID, in.RackID, in.ClientID, in.ClientHost, in.SubscribedTopicNames
		for _, t := range in.Assignment.TopicPartitions {
			out.Assignment.TopicPartitions = append(out.Assignment.TopicPartitions, kmsg.AssignmentTopicPartition(t))
		}
	}
	return &kmsg.ConsumerGroupDescribeResponseGroup{Members: members}
}
