package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/broker/internal/wire"
)

// ShareAcknowledge (key 79): accepts, releases, rejects or renews records that a member holds.
//
// It takes the next epoch of the member's share session, or closes it, and is answered when the new
// states are on disk. A partition's acknowledgements take effect together or not at all.
//
// Versions:
//
//	1    the first stable one
//	2    renewals; the lock duration in the response
func (h *handlers) shareAcknowledge(ctx context.Context, r *wire.Request) wire.Answer {
	in, res := r.Body.(*kmsg.ShareAcknowledgeRequest), h.resolver(r)
	req := &share.Request{Epoch: in.ShareSessionEpoch, Renewals: in.IsRenewAck}
	for _, t := range in.Topics {
		for _, p := range t.Partitions {
			one := share.RequestPartition{Partition: share.Partition{Topic: t.TopicID, Number: p.Partition}}
			for _, a := range p.AcknowledgementBatches {
				one.Acknowledgements = append(one.Acknowledgements, share.Acknowledgement(a))
			}
			req.Partitions = append(req.Partitions, one)
		}
	}
	wait, err := h.serveShare(ctx, &res, in.GroupID, in.MemberID, req)
	if err != nil {
		return wire.Ready(&kmsg.ShareAcknowledgeResponse{ErrorCode: h.code(err), ErrorMessage: detail(err)})
	}
	return func(ctx context.Context) (kmsg.Response, error) {
		all := h.newShareFetchResponse(&res, wait(ctx)) // which has all fields of this one
		resp := &kmsg.ShareAcknowledgeResponse{AcquisitionLockTimeoutMillis: all.AcquisitionLockTimeoutMillis}
		for _, t := range all.Topics {
			out := kmsg.ShareAcknowledgeResponseTopic{TopicID: t.TopicID}
			for _, p := range t.Partitions {
				out.Partitions = append(out.Partitions, kmsg.ShareAcknowledgeResponseTopicPartition{Partition: p.Partition, ErrorCode: p.AcknowledgeErrorCode,
					ErrorMessage: p.AcknowledgeErrorMessage, CurrentLeader: kmsg.ShareAcknowledgeResponseTopicPartitionCurrentLeader(p.CurrentLeader)})
			}
			resp.Topics = append(resp.Topics, out)
		}
		for _, n := range all.NodeEndpoints {
			resp.NodeEndpoints = append(resp.NodeEndpoints, kmsg.ShareAcknowledgeResponseNodeEndpoint(n))
		}
		return resp, nil
	}
}
