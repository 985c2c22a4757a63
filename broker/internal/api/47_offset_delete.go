package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// OffsetDelete (key 47): removes offsets of a group from both stores.
//
// A group that is not there is GROUP_ID_NOT_FOUND; a topic of which somebody owns a
// partition is GROUP_SUBSCRIBED_TO_TOPIC. A partition without an offset is no error, one
// that the registry does not have is UNKNOWN_TOPIC_OR_PARTITION if there is no offset of
// it either. In a Kafka group with members, subscribed topics are refused likewise, and
// everything with NON_EMPTY_GROUP if the members are not consumers.
//
// Versions:
//
//	0    the only one
const offsetDeleteMax = 0

func (h *handlers) registerOffsetDelete(srv *wire.Server) {
	srv.Register(int16(kmsg.OffsetDelete), 0, offsetDeleteMax, h.offsetDelete)
}

func (h *handlers) offsetDelete(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.OffsetDeleteRequest)
	if err := h.rightsOf(r).need(access.Delete, access.Group(req.Group)); err != nil {
		return wire.Ready(&kmsg.OffsetDeleteResponse{ErrorCode: h.code(err)})
	}
	if req.Group == "" {
		return wire.Ready(&kmsg.OffsetDeleteResponse{ErrorCode: kerr.InvalidGroupID.Code})
	}
	resolve := h.resolver(r)
	denied := h.rightsOf(r).needTopics(access.Read, len(req.Topics), func(i int) string { return req.Topics[i].Topic })
	var list []OffsetFetch
	for i := range req.Topics {
		if denied[req.Topics[i].Topic] != nil { // Delete also removes offsets that have an Err
			continue
		}
		topic, _ := resolve.snap.Topics.Get(req.Topics[i].Topic)
		for j := range req.Topics[i].Partitions {
			number := req.Topics[i].Partitions[j].Partition
			info, there := topic.Partition(number)
			f := OffsetFetch{Topic: req.Topics[i].Topic, TopicID: topic.ID, Partition: number, Home: info.Home}
			if !there {
				f.Err = kerr.UnknownTopicOrPartition
			}
			list = append(list, f)
		}
	}
	return func(ctx context.Context) (kmsg.Response, error) {
		resp := kmsg.NewPtrOffsetDeleteResponse()
		err := h.opts.Offsets.Delete(ctx, callerOf(r), req.Group, list)
		h.audit.Record(eventOf(r, "delete offsets", req.Group, err))
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		if err != nil {
			resp.ErrorCode = h.codeFor(kmsg.OffsetDelete, req.Version, err, "request", "offset_delete", "group", req.Group)
			return resp, nil
		}
		rest := list
		for i := range req.Topics {
			out := kmsg.OffsetDeleteResponseTopic{Topic: req.Topics[i].Topic}
			for _, p := range req.Topics[i].Partitions {
				err := denied[out.Topic]
				if err == nil {
					err, rest = rest[0].Err, rest[1:]
				}
				out.Partitions = append(out.Partitions, kmsg.OffsetDeleteResponseTopicPartition{Partition: p.Partition,
					ErrorCode: h.codeFor(kmsg.OffsetDelete, req.Version, err, "request", "offset_delete", "group", req.Group, "topic", out.Topic)})
			}
			resp.Topics = append(resp.Topics, out)
		}
		return resp, nil
	}
}
