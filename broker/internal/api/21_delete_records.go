package api

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// DeleteRecords (key 21): makes an offset the first of a partition that can be read, for
// good. -1 stands for the high watermark: all records.
//
// An offset beyond that is OFFSET_OUT_OF_RANGE; one before the present start changes
// nothing. Topics that are only compacted are POLICY_VIOLATION, as their readers count on
// the last record of each key, and Kafka's own are INVALID_TOPIC_EXCEPTION.
//
// Versions:
//
//	0    offsets and a timeout in; the start and an error of each partition out
//	2    flexible
const deleteRecordsMax = 2

func (h *handlers) registerDeleteRecords(srv *wire.Server) {
	srv.Register(int16(kmsg.DeleteRecords), 0, deleteRecordsMax, h.deleteRecords)
}

func (h *handlers) deleteRecords(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DeleteRecordsRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		resp := kmsg.NewPtrDeleteRecordsResponse()
		wait, cancel := within(ctx, req.TimeoutMillis)
		defer cancel()
		denied := h.rightsOf(r).needTopics(access.Delete, len(req.Topics), func(i int) string { return req.Topics[i].Topic })
		var names []string
		for i := range req.Topics {
			if name := req.Topics[i].Topic; denied[name] == nil {
				names = append(names, name)
			}
		}
		settings, err := h.opts.Admin.TopicSettings(wait, names)
		for i := range req.Topics {
			in := &req.Topics[i]
			out := kmsg.DeleteRecordsResponseTopic{Topic: in.Topic, Partitions: make([]kmsg.DeleteRecordsResponseTopicPartition, len(in.Partitions))}
			refused := err
			if refused == nil {
				refused = h.deletable(in.Topic, settings[in.Topic])
			}
			each(len(in.Partitions), func(j int) {
				out.Partitions[j] = h.deleteBelow(wait, topicRef{in.Topic, denied[in.Topic]}, &in.Partitions[j], refused)
			})
			resp.Topics = append(resp.Topics, out)
		}
		if h.opts.Kafka.Topics != nil {
			h.relayDeleteRecords(ctx, req, resp, denied)
		}
		h.auditDeleteRecords(r, resp, denied)
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		return resp, nil
	}
}

// auditDeleteRecords logs no repetitions, because Kafka Streams trims its topics all the time.
func (h *handlers) auditDeleteRecords(r *wire.Request, resp *kmsg.DeleteRecordsResponse, denied map[string]error) {
	for _, t := range resp.Topics {
		var failed error
		for _, p := range t.Partitions {
			failed = cmp.Or(failed, kerr.ErrorForCode(p.ErrorCode))
		}
		if denied[t.Topic] == nil {
			h.audit.RecordFirst(eventOf(r, "delete records", t.Topic, failed))
		}
	}
}

// deletable tells whether records of a topic with these settings may be deleted.
func (h *handlers) deletable(topic string, settings []Setting) error {
	if t, _ := h.cluster.Snapshot().Topics.Get(topic); t.Internal {
		return kerr.InvalidTopicException
	}
	at := slices.IndexFunc(settings, func(s Setting) bool { return s.Name == "cleanup.policy" })
	if at >= 0 && !strings.Contains(settings[at].Value, "delete") {
		return kerr.PolicyViolation
	}
	return nil
}

func (h *handlers) deleteBelow(ctx context.Context, topic topicRef, in *kmsg.DeleteRecordsRequestTopicPartition, refused error) kmsg.DeleteRecordsResponseTopicPartition {
	out := kmsg.DeleteRecordsResponseTopicPartition{Partition: in.Partition, LowWatermark: -1}
	p, err := h.partition(topic, in.Partition, -1)
	switch {
	case err != nil:
	case refused != nil:
		err = refused
	case in.Offset < -1:
		err = kerr.OffsetOutOfRange
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	default:
		var start int64
		if start, err = p.DeleteRecords(in.Offset); err == nil {
			out.LowWatermark = start
		}
	}
	out.ErrorCode = h.code(err, "request", "delete_records", "topic", topic.name, "partition", in.Partition)
	return out
}
