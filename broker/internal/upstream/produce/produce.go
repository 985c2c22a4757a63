package produce

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream"
)

// produce sends a flight, and returns an outcome for each of its queues. It needs no lock,
// because the machine does not change the head of a queue in flight.
func produce(ctx context.Context, kafka *upstream.Producer, f *flight) (outcomes []outcome, throttleMillis int32) {
	req := &kmsg.ProduceRequest{Acks: f.acks, TimeoutMillis: int32(f.timeout.Milliseconds())}
	partitions := make([]kmsg.ProduceRequestTopicPartition, len(f.queues))
	first := 0 // of the current topic
	for i, q := range f.queues {
		if i == 0 || q.Topic != f.queues[first].Topic {
			req.Topics, first = append(req.Topics, kmsg.ProduceRequestTopic{Topic: q.Topic, TopicID: q.ID}), i
		}
		partitions[i].Partition, partitions[i].Records = q.Number, q.head.bytes
		req.Topics[len(req.Topics)-1].Partitions = partitions[first : i+1]
	}
	resp, err := kafka.Produce(ctx, f.broker, req)
	f.err = err

	outcomes = make([]outcome, len(f.queues))
	code := int16(noAnswer) // also for a partition that the response leaves out
	if errors.Is(err, upstream.ErrNotSent) {
		code = notSent
	}
	for i := range outcomes {
		outcomes[i].ErrorCode = code
	}
	if err != nil {
		return outcomes, 0
	}
	for i := range resp.Topics {
		t := &resp.Topics[i]
		p := Partition{Topic: nameOf(t, req)}
		for j := range t.Partitions {
			p.Number = t.Partitions[j].Partition
			if at, found := slices.BinarySearchFunc(f.queues, p, compareQueue); found {
				outcomes[at] = t.Partitions[j]
			}
		}
	}
	return outcomes, resp.ThrottleMillis
}

// nameOf returns the name of a topic in the response to req. Newer versions have only its id.
func nameOf(t *kmsg.ProduceResponseTopic, req *kmsg.ProduceRequest) string {
	for i := 0; t.Topic == "" && i < len(req.Topics); i++ {
		if req.Topics[i].TopicID == t.TopicID {
			return req.Topics[i].Topic
		}
	}
	return t.Topic
}

// compareQueue is the order of a flight's queues. A flight has only one topic of a name.
func compareQueue(q *queue, p Partition) int {
	return cmp.Or(cmp.Compare(q.Topic, p.Topic), cmp.Compare(q.Number, p.Number))
}
