package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// DescribeProducers (key 61): the idempotent producers that a partition remembers.
//
// A producer with an open transaction has its first offset. The coordinator's epoch is always
// -1: markers are fenced by the numbers of their transactions instead.
//
// Versions:
//
//	0    the only one
const describeProducersMax = 0

func (h *handlers) registerDescribeProducers(srv *wire.Server) {
	srv.Register(int16(kmsg.DescribeProducers), 0, describeProducersMax, h.describeProducers)
}

func (h *handlers) describeProducers(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DescribeProducersRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		denied := h.rightsOf(r).needTopics(access.Read, len(req.Topics), func(i int) string { return req.Topics[i].Topic })
		resp := kmsg.NewPtrDescribeProducersResponse()
		for i := range req.Topics {
			out := kmsg.DescribeProducersResponseTopic{Topic: req.Topics[i].Topic}
			for _, n := range req.Topics[i].Partitions {
				one := kmsg.DescribeProducersResponseTopicPartition{Partition: n}
				p, err := h.partition(topicRef{out.Topic, denied[out.Topic]}, n, -1)
				if err == nil {
					for _, known := range p.Producers() {
						a := kmsg.NewDescribeProducersResponseTopicPartitionActiveProducer()
						a.ProducerID, a.ProducerEpoch, a.LastSequence = known.ID, int32(known.Epoch), known.LastSequence
						a.LastTimestamp, a.CoordinatorEpoch = known.LastTimestamp, -1
						if known.InTransaction {
							a.CurrentTxnStartOffset = known.TransactionStart
						}
						one.ActiveProducers = append(one.ActiveProducers, a)
					}
				}
				one.ErrorCode, one.ErrorMessage = h.code(err, "request", "describe_producers", "topic", out.Topic, "partition", n), detail(err)
				out.Partitions = append(out.Partitions, one)
			}
			resp.Topics = append(resp.Topics, out)
		}
		if h.opts.Kafka.Topics != nil {
			h.relayDescribeProducers(ctx, req, resp, denied)
		}
		return resp, nil
	}
}
