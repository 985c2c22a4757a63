package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// OffsetForLeaderEpoch (key 23): where a leader epoch ended, by which a consumer finds out
// whether records that it has read were lost with a leader.
//
// An epoch that is not known yet is answered with epoch and offset -1 and no error, as
// Kafka does.
//
// Versions:
//
//	0    epochs in, their ends out
//	1    the largest epoch up to the asked one, whose end it is
//	2    throttling; the client's leader epoch is checked
//	3    who asks: of no meaning, since no replica does
//	4    flexible
const offsetForLeaderEpochMax = 4

func (h *handlers) registerOffsetForLeaderEpoch(srv *wire.Server) {
	srv.Register(int16(kmsg.OffsetForLeaderEpoch), 0, offsetForLeaderEpochMax, h.offsetForLeaderEpoch)
}

func (h *handlers) offsetForLeaderEpoch(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.OffsetForLeaderEpochRequest)
	var denied map[string]error
	if may := h.rightsOf(r); !may.has(access.ClusterAction, access.Cluster()) { // as in Kafka, for replicas
		denied = may.needTopics(access.Describe, len(req.Topics), func(i int) string { return req.Topics[i].Topic })
	}
	resp := kmsg.NewPtrOffsetForLeaderEpochResponse()
	for i := range req.Topics {
		in := &req.Topics[i]
		out := kmsg.NewOffsetForLeaderEpochResponseTopic()
		out.Topic = in.Topic
		for j := range in.Partitions {
			asked := &in.Partitions[j]
			end := kmsg.NewOffsetForLeaderEpochResponseTopicPartition()
			end.Partition = asked.Partition
			p, err := h.partition(topicRef{in.Topic, denied[in.Topic]}, asked.Partition, asked.CurrentLeaderEpoch)
			if err == nil {
				end.LeaderEpoch, end.EndOffset = p.EpochEnd(asked.LeaderEpoch)
			}
			end.ErrorCode = h.codeFor(kmsg.OffsetForLeaderEpoch, req.Version, err, "request", "offset_for_leader_epoch", "topic", in.Topic, "partition", asked.Partition)
			out.Partitions = append(out.Partitions, end)
		}
		resp.Topics = append(resp.Topics, out)
	}
	if h.opts.Kafka.Topics == nil {
		return wire.Ready(resp)
	}
	return func(ctx context.Context) (kmsg.Response, error) {
		h.relayOffsetForLeaderEpoch(ctx, req, resp, denied)
		return resp, nil
	}
}
