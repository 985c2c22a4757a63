package api

import (
	"context"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/wire"
)

// ConsumerGroupDescribe (key 69): the epochs of consumer-protocol groups, and the current and
// target assignment of their members. Any other group gets GROUP_ID_NOT_FOUND, on which tools
// ask again with DescribeGroups. The limits are those of DescribeGroups.
//
// Versions:
//
//	0    state, epochs and members
//	1    the type of each member
const consumerGroupDescribeMax = 1

func (h *handlers) registerConsumerGroupDescribe(srv *wire.Server) {
	srv.Register(int16(kmsg.ConsumerGroupDescribe), 0, consumerGroupDescribeMax, h.consumerGroupDescribe)
}

func (h *handlers) consumerGroupDescribe(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.ConsumerGroupDescribeRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		found, err := describeOnce(ctx, req.Groups, h.opts.Members.DescribeConsumerGroups, describedConsumerBytes)
		if err != nil {
			return nil, err
		}
		resp := kmsg.NewPtrConsumerGroupDescribeResponse()
		resp.Groups = make([]kmsg.ConsumerGroupDescribeResponseGroup, len(req.Groups))
		for i, name := range req.Groups {
			out := &resp.Groups[i]
			switch d, err := found.next(name); {
			case name == "":
				out.ErrorCode = kerr.InvalidGroupID.Code
			case err != nil:
				out.ErrorCode, out.ErrorMessage = h.codeFor(kmsg.ConsumerGroupDescribe, req.Version, err, "request", "consumer_group_describe", "group", name), detail(err)
			default:
				*out = *d
			}
			out.Group, out.AuthorizedOperations = name, math.MinInt32
			if req.IncludeAuthorizedOperations && out.ErrorCode == 0 {
				out.AuthorizedOperations = groupOperations
			}
		}
		return resp, nil
	}
}

// describedConsumerBytes is like describedBytes.
func describedConsumerBytes(g *kmsg.ConsumerGroupDescribeResponseGroup) (n int) {
	const memberBytes, topicBytes = 32, 24
	for i := range g.Members {
		m := &g.Members[i]
		n += memberBytes + len(m.MemberID) + len(m.ClientID) + len(m.ClientHost)
		for _, s := range []*string{m.InstanceID, m.RackID, m.SubscribedTopicRegex} {
			if s != nil {
				n += len(*s)
			}
		}
		for _, name := range m.SubscribedTopics {
			n += 2 + len(name)
		}
		for _, t := range slices.Concat(m.Assignment.TopicPartitions, m.TargetAssignment.TopicPartitions) {
			n += topicBytes + len(t.Topic) + 4*len(t.Partitions)
		}
	}
	return n
}
