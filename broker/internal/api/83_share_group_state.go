package api

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// InitializeShareGroupState (key 83), DeleteShareGroupState (86) and ReadShareGroupStateSummary (87):
// a share group's coordinator sends them to the leaders of the partitions; see share.States. The
// partitions of one Initialize have the same state epoch. Each response has the order of its request.
//
// Versions of ReadShareGroupStateSummary:
//
//	0    the epochs and the start offset; private.TagShare adds the rest
//	1    the number of finished records after the start offset
const readShareSummaryMax = 1

// maxStatePartitions bounds one of these requests, above what a daemon sends.
const maxStatePartitions = 10_000

func (h *handlers) refuseShareState(r *wire.Request, groupID string, partitions int) error {
	if err := h.rightsOf(r).need(access.ClusterAction, access.Cluster()); err != nil {
		return err
	}
	if groupID == "" || len(groupID) > group.MaxName || partitions > maxStatePartitions {
		return kerr.InvalidRequest
	}
	return nil
}

// ticketedStates returns the states for a change, bound to its ticket if it has one.
func (h *handlers) ticketedStates(tags *kmsg.Tags) share.States {
	ticket, presented := client.Field(tags, private.TagTicket)
	if presented {
		return h.opts.Shares.WithTicket(string(ticket))
	}
	return h.opts.Shares
}

func (h *handlers) initializeShareState(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.InitializeShareGroupStateRequest)
	var starts []share.Start
	var epoch int32
	var mixed error
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			if len(starts) > 0 && p.StateEpoch != epoch {
				mixed = kerr.InvalidRequest
			}
			starts, epoch = append(starts, share.Start{Partition: share.Partition{Topic: t.TopicID, Number: p.Partition}, Offset: p.StartOffset}), p.StateEpoch
		}
	}
	refusal := cmp.Or(h.refuseShareState(r, req.GroupID, len(starts)), mixed)
	states := h.ticketedStates(&req.UnknownTags)
	return func(ctx context.Context) (kmsg.Response, error) {
		resp, errs := &kmsg.InitializeShareGroupStateResponse{}, slices.Repeat([]error{refusal}, len(starts))
		if refusal == nil {
			errs = states.Initialize(ctx, req.GroupID, epoch, starts)
		}
		for _, t := range req.Topics {
			out := kmsg.InitializeShareGroupStateResponseTopic{TopicID: t.TopicID}
			for i, p := range t.Partitions {
				code, message := h.shareError(kmsg.InitializeShareGroupState, errs[i])
				out.Partitions = append(out.Partitions, kmsg.InitializeShareGroupStateResponseTopicPartition{Partition: p.Partition, ErrorCode: code, ErrorMessage: message})
			}
			resp.Topics, errs = append(resp.Topics, out), errs[len(t.Partitions):]
		}
		return resp, nil
	}
}

func (h *handlers) deleteShareState(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DeleteShareGroupStateRequest)
	var parts []share.Partition
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			parts = append(parts, share.Partition{Topic: t.TopicID, Number: p.Partition})
		}
	}
	refusal := h.refuseShareState(r, req.GroupID, len(parts))
	states := h.ticketedStates(&req.UnknownTags)
	return func(ctx context.Context) (kmsg.Response, error) {
		resp, errs := &kmsg.DeleteShareGroupStateResponse{}, slices.Repeat([]error{refusal}, len(parts))
		if refusal == nil {
			errs = states.Delete(ctx, req.GroupID, parts)
		}
		for _, t := range req.Topics {
			out := kmsg.DeleteShareGroupStateResponseTopic{TopicID: t.TopicID}
			for i, p := range t.Partitions {
				code, message := h.shareError(kmsg.InitializeShareGroupState, errs[i])
				out.Partitions = append(out.Partitions, kmsg.DeleteShareGroupStateResponseTopicPartition{Partition: p.Partition, ErrorCode: code, ErrorMessage: message})
			}
			resp.Topics, errs = append(resp.Topics, out), errs[len(t.Partitions):]
		}
		return resp, nil
	}
}

func (h *handlers) readShareSummary(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.ReadShareGroupStateSummaryRequest)
	var parts []share.Partition
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			parts = append(parts, share.Partition{Topic: t.TopicID, Number: p.Partition})
		}
	}
	refusal := h.refuseShareState(r, req.GroupID, len(parts))
	deadLetters, asked := client.AskedShare(&req.UnknownTags)
	return func(ctx context.Context) (kmsg.Response, error) {
		resp, summaries := &kmsg.ReadShareGroupStateSummaryResponse{}, []share.Summary(nil)
		if refusal == nil {
			summaries = h.opts.Shares.Summaries(ctx, req.GroupID, parts, deadLetters)
			if client.HasField(&req.UnknownTags, private.TagTicket) {
				resp.UnknownTags.Set(private.TagTicket, []byte(h.opts.Shares.IssueTicket(req.GroupID)))
			}
		}
		for _, t := range req.Topics {
			out := kmsg.ReadShareGroupStateSummaryResponseTopic{TopicID: t.TopicID}
			for _, p := range t.Partitions {
				s := share.Summary{Err: refusal}
				if refusal == nil {
					s, summaries = summaries[0], summaries[1:]
				}
				one := kmsg.ReadShareGroupStateSummaryResponseTopicPartition{Partition: p.Partition, StateEpoch: s.StateEpoch, LeaderEpoch: s.LeaderEpoch,
					StartOffset: s.Start, DeliveryCompleteCount: int32(min(s.Finished, math.MaxInt32))}
				one.ErrorCode, one.ErrorMessage = h.shareError(kmsg.InitializeShareGroupState, s.Err)
				if asked && s.Err == nil {
					private.SetShare(&one.UnknownTags, s.SharePartition)
				}
				out.Partitions = append(out.Partitions, one)
			}
			resp.Topics = append(resp.Topics, out)
		}
		return resp, nil
	}
}
