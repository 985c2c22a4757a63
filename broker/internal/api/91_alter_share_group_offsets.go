package api

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/registry"
)

// AlterShareGroupOffsets (key 91): sets start offsets of a share group without members, and drops the
// states of those partitions' records. It creates the group if needed. The offset -1 leaves the start
// to share.auto.offset.reset. If a partition is named twice, its last offset counts.
//
// Versions:
//
//	0    the only one
func (h *handlers) alterShareGroupOffsets(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.AlterShareGroupOffsetsRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		resp, may := &kmsg.AlterShareGroupOffsetsResponse{}, h.rightsOf(r)
		var results map[registry.TopicPartition]*ShareOffset
		err := may.needShareGroup(access.Read, req.GroupID)
		if err == nil {
			results, err = h.alterShareOffsets(ctx, may, req)
			h.audit.Record(eventOf(r, "set offsets", req.GroupID, err))
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		if err != nil {
			resp.ErrorCode, resp.ErrorMessage = h.shareGroupError(req, req.GroupID, err)
			return resp, nil
		}
		for _, in := range req.Topics {
			t := kmsg.AlterShareGroupOffsetsResponseTopic{Topic: in.Topic, Partitions: make([]kmsg.AlterShareGroupOffsetsResponseTopicPartition, len(in.Partitions))}
			for i, p := range in.Partitions {
				o, out := results[registry.TopicPartition{Topic: in.Topic, Number: p.Partition}], &t.Partitions[i]
				t.TopicID, out.Partition = o.TopicID, p.Partition
				out.ErrorCode, out.ErrorMessage = h.shareGroupError(req, req.GroupID, o.Err)
			}
			resp.Topics = append(resp.Topics, t)
		}
		return resp, nil
	}
}

var errShareStart = refuse(kerr.InvalidRequest, "a start offset is 0 or more, or -1")

func (h *handlers) alterShareOffsets(ctx context.Context, may rights, req *kmsg.AlterShareGroupOffsetsRequest) (map[registry.TopicPartition]*ShareOffset, error) {
	var valid []*ShareOffset
	results, topics := map[registry.TopicPartition]*ShareOffset{}, h.cluster.Snapshot().Topics
	for _, in := range req.Topics {
		denied := may.need(access.Read, access.Topic(in.Topic))
		topic, _ := topics.Get(in.Topic)
		for _, p := range in.Partitions {
			o := &ShareOffset{Topic: in.Topic, TopicID: topic.ID, Partition: p.Partition, Offset: p.StartOffset}
			switch _, exists := topic.Partition(p.Partition); {
			case denied != nil:
				o = &ShareOffset{Err: denied}
			case !exists:
				o.Err = kerr.UnknownTopicOrPartition
			case p.StartOffset < -1:
				o.Err = errShareStart
			default:
				valid = append(valid, o)
			}
			results[registry.TopicPartition{Topic: in.Topic, Number: p.Partition}] = o
		}
	}
	valid = slices.DeleteFunc(valid, func(o *ShareOffset) bool {
		return results[registry.TopicPartition{Topic: o.Topic, Number: o.Partition}] != o
	})
	return results, h.opts.ShareGroups.AlterShareOffsets(ctx, req.GroupID, valid)
}

// needShareGroup is need for a group whose offsets are to change. Any daemon refuses an empty name.
func (may rights) needShareGroup(op access.Operation, name string) error {
	err := may.need(op, access.Group(name))
	if err == nil && name == "" {
		return kerr.InvalidGroupID
	}
	return err
}
