package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// CreatePartitions (key 37): makes topics have more partitions, each topic on its own.
// The answer comes when this broker can use the new ones.
//
// They may be placed by hand, on one broker each. As many partitions as there are, or
// fewer, is INVALID_PARTITIONS. A topic that the request names twice is INVALID_REQUEST.
//
// Versions:
//
//	0    topics, a timeout and validate only in; error and message of each out
//	2    flexible
const createPartitionsMax = 3

func (h *handlers) registerCreatePartitions(srv *wire.Server) {
	srv.Register(int16(kmsg.CreatePartitions), 0, createPartitionsMax, h.createPartitions)
}

func (h *handlers) createPartitions(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.CreatePartitionsRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		resp := kmsg.NewPtrCreatePartitionsResponse()
		wait, cancel := within(ctx, req.TimeoutMillis)
		defer cancel()
		first, again := unique(len(req.Topics), func(i int) string { return req.Topics[i].Topic })
		resp.Topics = make([]kmsg.CreatePartitionsResponseTopic, len(first))
		each(len(first), func(i int) {
			in, out := &req.Topics[first[i]], &resp.Topics[i]
			out.Topic = in.Topic
			err := h.rightsOf(r).need(access.Alter, access.Topic(in.Topic))
			if again[in.Topic] {
				err = refuse(kerr.InvalidRequest, "the topic is named twice in the request")
			} else if err == nil {
				err = h.opts.Admin.AddPartitions(wait, newPartitions(in, req.ValidateOnly))
			}
			out.ErrorCode, out.ErrorMessage = h.code(err, "request", "create_partitions", "topic", in.Topic), detail(err)
		})
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		return resp, nil
	}
}

func newPartitions(in *kmsg.CreatePartitionsRequestTopic, validateOnly bool) NewPartitions {
	p := NewPartitions{Topic: in.Topic, Total: in.Count, ValidateOnly: validateOnly}
	if in.Assignment != nil {
		p.Placement = make([][]int32, len(in.Assignment))
	}
	for i := range in.Assignment {
		p.Placement[i] = in.Assignment[i].Replicas
	}
	return p
}
