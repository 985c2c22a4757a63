package api

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/registry"
)

// A request about partitions is first answered as if there were no Kafka. A relay then puts the
// questions about Kafka's partitions into one request to Kafka, and overwrites their answers.

// relayWait bounds the wait for Kafka. The client's connection waits too, so it is better to let the
// client ask again.
const relayWait = 5 * time.Second

// relay matches Kafka's answers with the entries of a response, which have the type P.
type relay[P any] struct {
	kafka   KafkaTopics
	topics  TopicSet
	denied  map[string]error
	failed  map[string]error
	entries map[registry.TopicPartition]*P
	fail    func(*P, error)
}

// newRelay returns a relay for n topics, but for those that are denied. fail makes an entry report an error.
func newRelay[P any](ctx context.Context, h *handlers, denied map[string]error, n int, topic func(i int) string, fail func(*P, error)) *relay[P] {
	failed := h.findTopics(ctx, denied, n, topic, false)
	return &relay[P]{kafka: h.opts.Kafka.Topics, topics: h.cluster.Snapshot().Topics, denied: denied, failed: failed, entries: map[registry.TopicPartition]*P{}, fail: fail}
}

// add reports whether Kafka is to be asked about a partition. Its entry then has an error that clients
// retry, until an answer replaces it.
func (r *relay[P]) add(topic string, number int32, entry *P) bool {
	t, _ := r.topics.Get(topic)
	_, exists := t.Partition(number)
	switch ref := (registry.TopicPartition{Topic: topic, Number: number}); {
	case r.denied[topic] != nil:
	case r.failed[topic] != nil:
		r.fail(entry, r.failed[topic])
	case !t.InKafka:
	case !exists:
		r.fail(entry, kerr.UnknownTopicOrPartition)
	case r.entries[ref] != nil:
		r.fail(entry, kerr.InvalidRequest) // as in Kafka
	default:
		r.fail(entry, kerr.NotLeaderForPartition)
		r.entries[ref] = entry
		return true
	}
	return false
}

// ask sends req to Kafka's brokers, and returns the responses of those that answer.
func (r *relay[P]) ask(ctx context.Context, req kmsg.Request) (responses []kmsg.Response) {
	if len(r.entries) == 0 {
		return nil
	}
	for _, shard := range r.kafka.Ask(ctx, req) {
		if shard.Err == nil && shard.Resp != nil {
			responses = append(responses, shard.Resp)
		}
	}
	return responses
}

// answered takes Kafka's error code for a partition. It returns the entry if there is no error.
func (r *relay[P]) answered(topic string, number int32, code int16) *P {
	entry, err := r.entries[registry.TopicPartition{Topic: topic, Number: number}], kerr.TypedErrorForCode(code)
	if entry == nil || err == nil {
		return entry
	}
	if err.Retriable {
		r.kafka.Stale(topic) // the client is about to ask for metadata
	}
	switch {
	case err == kerr.FencedLeaderEpoch, err == kerr.UnknownLeaderEpoch, err == kerr.RequestTimedOut, !err.Retriable:
		r.fail(entry, err)
	default: // old clients do not know codes such as OFFSET_NOT_AVAILABLE
		r.fail(entry, kerr.NotLeaderForPartition)
	}
	return nil
}

func (h *handlers) relayOffsetForLeaderEpoch(ctx context.Context, req *kmsg.OffsetForLeaderEpochRequest, resp *kmsg.OffsetForLeaderEpochResponse, denied map[string]error) {
	type entry = kmsg.OffsetForLeaderEpochResponseTopicPartition
	ctx, cancel := context.WithTimeout(ctx, relayWait)
	defer cancel()
	r := newRelay(ctx, h, denied, len(req.Topics), func(i int) string { return req.Topics[i].Topic }, func(out *entry, err error) {
		out.ErrorCode = h.codeFor(kmsg.OffsetForLeaderEpoch, req.Version, err, "request", "offset_for_leader_epoch")
	})
	question := kmsg.NewPtrOffsetForLeaderEpochRequest()
	question.ReplicaID = -1
	for i, in := range req.Topics {
		t := kmsg.OffsetForLeaderEpochRequestTopic{Topic: in.Topic}
		for j, p := range in.Partitions {
			if r.add(in.Topic, p.Partition, &resp.Topics[i].Partitions[j]) {
				t.Partitions = append(t.Partitions, p)
			}
		}
		if len(t.Partitions) > 0 {
			question.Topics = append(question.Topics, t)
		}
	}
	for _, answer := range r.ask(ctx, question) {
		for _, t := range answer.(*kmsg.OffsetForLeaderEpochResponse).Topics {
			for _, p := range t.Partitions {
				if out := r.answered(t.Topic, p.Partition, p.ErrorCode); out != nil {
					*out = p
				}
			}
		}
	}
}

func (h *handlers) relayDeleteRecords(ctx context.Context, req *kmsg.DeleteRecordsRequest, resp *kmsg.DeleteRecordsResponse, denied map[string]error) {
	type entry = kmsg.DeleteRecordsResponseTopicPartition
	ctx, cancel := within(ctx, req.TimeoutMillis)
	defer cancel()
	r := newRelay(ctx, h, denied, len(req.Topics), func(i int) string { return req.Topics[i].Topic }, func(out *entry, err error) {
		out.ErrorCode = h.code(err, "request", "delete_records")
	})
	question := kmsg.NewPtrDeleteRecordsRequest()
	question.TimeoutMillis = int32(registryWait.Milliseconds())
	for i, in := range req.Topics {
		t := kmsg.DeleteRecordsRequestTopic{Topic: in.Topic}
		for j, p := range in.Partitions {
			if r.add(in.Topic, p.Partition, &resp.Topics[i].Partitions[j]) {
				t.Partitions = append(t.Partitions, p)
			}
		}
		if len(t.Partitions) > 0 {
			question.Topics = append(question.Topics, t)
		}
	}
	for _, answer := range r.ask(ctx, question) {
		for _, t := range answer.(*kmsg.DeleteRecordsResponse).Topics {
			for _, p := range t.Partitions {
				if out := r.answered(t.Topic, p.Partition, p.ErrorCode); out != nil {
					*out = p
				}
				if p.ErrorCode == 0 && h.opts.Kafka.Fetcher != nil {
					h.opts.Kafka.Fetcher.Trimmed(t.Topic, p.Partition, p.LowWatermark)
				}
			}
		}
	}
}

func (h *handlers) relayDescribeProducers(ctx context.Context, req *kmsg.DescribeProducersRequest, resp *kmsg.DescribeProducersResponse, denied map[string]error) {
	type entry = kmsg.DescribeProducersResponseTopicPartition
	ctx, cancel := context.WithTimeout(ctx, relayWait)
	defer cancel()
	r := newRelay(ctx, h, denied, len(req.Topics), func(i int) string { return req.Topics[i].Topic }, func(out *entry, err error) {
		out.ErrorCode, out.ErrorMessage = h.code(err, "request", "describe_producers"), nil
	})
	question := kmsg.NewPtrDescribeProducersRequest()
	for i, in := range req.Topics {
		t := kmsg.DescribeProducersRequestTopic{Topic: in.Topic}
		for j, number := range in.Partitions {
			if r.add(in.Topic, number, &resp.Topics[i].Partitions[j]) {
				t.Partitions = append(t.Partitions, number)
			}
		}
		if len(t.Partitions) > 0 {
			question.Topics = append(question.Topics, t)
		}
	}
	for _, answer := range r.ask(ctx, question) {
		for _, t := range answer.(*kmsg.DescribeProducersResponse).Topics {
			for _, p := range t.Partitions {
				if out := r.answered(t.Topic, p.Partition, p.ErrorCode); out != nil {
					*out = p
				}
			}
		}
	}
}
