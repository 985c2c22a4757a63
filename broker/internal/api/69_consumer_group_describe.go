package api

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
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
		may := h.rightsOf(r)
		found, err := describeOnce(ctx, may, req.Groups, h.opts.Members.DescribeConsumerGroups, describedConsumerBytes)
		if err != nil {
			return nil, err
		}
		resp := kmsg.NewPtrConsumerGroupDescribeResponse()
		resp.Groups = make([]kmsg.ConsumerGroupDescribeResponseGroup, len(req.Groups))
		for i, name := range req.Groups {
			out := &resp.Groups[i]
			d, err := found.next(name)
			if err == nil {
				err = may.needAssigned(d)
			}
			switch {
			case name == "" && !isDenial(err):
				out.ErrorCode = kerr.InvalidGroupID.Code
			case err != nil:
				out.ErrorCode, out.ErrorMessage = h.codeFor(kmsg.ConsumerGroupDescribe, req.Version, err, "request", "consumer_group_describe", "group", name), detail(err)
			default:
				*out = *d
			}
			out.Group, out.AuthorizedOperations = name, may.operations(req.IncludeAuthorizedOperations && out.ErrorCode == 0, access.Group(name))
		}
		return resp, nil
	}
}

// needAssigned is need for the topics that the members of a group have, or are to get.
func (may rights) needAssigned(g *kmsg.ConsumerGroupDescribeResponseGroup) error {
	seen := map[string]bool{}
	for i := range g.Members {
		for _, t := range slices.Concat(g.Members[i].Assignment.TopicPartitions, g.Members[i].TargetAssignment.TopicPartitions) {
			if seen[t.Topic] {
				continue
			}
			seen[t.Topic] = true
			if err := may.need(access.Describe, access.Topic(t.Topic)); err != nil {
				return err
			}
		}
	}
	return nil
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
