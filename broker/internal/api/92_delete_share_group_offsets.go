package api

import (
	"cmp"
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// DeleteShareGroupOffsets (key 92): makes a share group without members forget whole topics. A topic
// of which it has no state gets UNKNOWN_TOPIC_OR_PARTITION.
//
// Versions:
//
//	0    the only one
func (h *handlers) deleteShareGroupOffsets(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DeleteShareGroupOffsetsRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		resp, may := &kmsg.DeleteShareGroupOffsetsResponse{}, h.rightsOf(r)
		err := may.needShareGroup(access.Delete, req.GroupID)
		if err == nil {
			resp.Topics, err = h.deleteShareOffsets(ctx, may, req)
			h.audit.Record(eventOf(r, "delete offsets", req.GroupID, err))
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		resp.ErrorCode, resp.ErrorMessage = h.shareGroupError(req, req.GroupID, err)
		return resp, nil
	}
}

func (h *handlers) deleteShareOffsets(ctx context.Context, may rights, req *kmsg.DeleteShareGroupOffsetsRequest) ([]kmsg.DeleteShareGroupOffsetsResponseTopic, error) {
	denied := may.needTopics(access.Read, len(req.Topics), func(i int) string { return req.Topics[i].Topic })
	var allowed []string
	for _, in := range req.Topics {
		if denied[in.Topic] == nil {
			allowed = append(allowed, in.Topic)
		}
	}
	failed, err := h.opts.ShareGroups.DeleteShareOffsets(ctx, req.GroupID, allowed)
	if err != nil {
		return nil, err
	}
	list, topics := make([]kmsg.DeleteShareGroupOffsetsResponseTopic, len(req.Topics)), h.cluster.Snapshot().Topics
	for i, in := range req.Topics {
		out := &list[i]
		out.Topic = in.Topic
		out.ErrorCode, out.ErrorMessage = h.shareGroupError(req, req.GroupID, cmp.Or(denied[in.Topic], failed[in.Topic]))
		if topic, _ := topics.Get(in.Topic); out.ErrorCode == 0 {
			out.TopicID = topic.ID
		}
	}
	return list, nil
}
