package api

import (
	"context"
	"iter"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// DescribeTopicPartitions (key 75): topics with their partitions, a page at a time.
//
// The topics come by name, none twice. A page ends after so many partitions as the client
// or Kafka's limit of 2000 allows, maybe in the middle of a topic; the cursor says where
// the next one begins. If that topic is gone by then, the next begins with the one after.
// A topic that is not there is answered with its error. A leader that is not alive is told
// as -1. Replicas that might lead are never told, as there are none.
//
// Versions:
//
//	0    the only one
const (
	describeTopicPartitionsMax = 0

	// maxPartitionsPerPage is Kafka's max.request.partition.size.limit.
	maxPartitionsPerPage = 2000
)

func (h *handlers) registerDescribeTopicPartitions(srv *wire.Server) {
	srv.Register(int16(kmsg.DescribeTopicPartitions), 0, describeTopicPartitionsMax, h.describeTopicPartitions)
}

func (h *handlers) describeTopicPartitions(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DescribeTopicPartitionsRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		resp := kmsg.NewPtrDescribeTopicPartitionsResponse()
		may, nameAt := h.rightsOf(r), func(i int) string { return req.Topics[i].Topic }
		denied := may.needTopics(access.Describe, len(req.Topics), nameAt)
		failed := h.findTopics(ctx, denied, len(req.Topics), nameAt, false)
		snap := h.cluster.Snapshot()
		h.withSelf(&snap)
		snap = snap.through(r.Listener)
		room := int(min(max(req.ResponsePartitionLimit, 1), maxPartitionsPerPage))
		for name := range askedFrom(req, &snap, may) {
			if room == 0 {
				resp.NextCursor = &kmsg.DescribeTopicPartitionsResponseNextCursor{Topic: name}
				return resp, nil
			}
			if denied[name] != nil {
				t := kmsg.NewDescribeTopicPartitionsResponseTopic()
				t.Topic, t.ErrorCode = &name, h.code(denied[name])
				resp.Topics = append(resp.Topics, t)
				continue
			}
			from := int32(0)
			if req.Cursor != nil && req.Cursor.Topic == name {
				from = req.Cursor.Partition
			}
			t, next := h.topicPage(name, from, room, &snap)
			if t.ErrorCode == kerr.UnknownTopicOrPartition.Code && failed[name] != nil {
				t.ErrorCode = h.code(failed[name])
			}
			if t.ErrorCode != 0 && len(req.Topics) == 0 {
				continue // as in Metadata
			}
			t.AuthorizedOperations = may.operations(true, access.Topic(name))
			room -= len(t.Partitions)
			resp.Topics = append(resp.Topics, t)
			if next >= 0 {
				resp.NextCursor = &kmsg.DescribeTopicPartitionsResponseNextCursor{Topic: name, Partition: next}
				return resp, nil
			}
		}
		return resp, nil
	}
}

// askedFrom goes through the names that are asked for, or all there are, from the cursor on.
func askedFrom(req *kmsg.DescribeTopicPartitionsRequest, snap *Snapshot, may rights) iter.Seq[string] {
	begin := ""
	if req.Cursor != nil {
		begin = req.Cursor.Topic
	}
	return func(yield func(string) bool) {
		if len(req.Topics) == 0 {
			for t := range snap.Topics.All() {
				if t.Name >= begin && may.Sees(t.Name) && !yield(t.Name) {
					return
				}
			}
			return
		}
		names := make([]string, 0, len(req.Topics))
		for i := range req.Topics {
			names = append(names, req.Topics[i].Topic)
		}
		slices.Sort(names)
		for _, name := range slices.Compact(names) {
			if name >= begin && !yield(name) {
				return
			}
		}
	}
}

// topicPage is a topic with at most room of its partitions from one on. next is the
// number of the one after them, or -1 if the topic is done.
func (h *handlers) topicPage(name string, from int32, room int, snap *Snapshot) (out kmsg.DescribeTopicPartitionsResponseTopic, next int32) {
	out = kmsg.NewDescribeTopicPartitionsResponseTopic()
	out.Topic = &name
	topic, there := snap.Topics.Get(name)
	switch {
	case !there && !validTopic(name):
		out.ErrorCode = kerr.InvalidTopicException.Code
		return out, -1
	case !there:
		out.ErrorCode = kerr.UnknownTopicOrPartition.Code
		return out, -1
	}
	at := slices.IndexFunc(topic.Partitions, func(p PartitionInfo) bool { return p.Number >= from })
	if at < 0 {
		at = len(topic.Partitions)
	}
	topic.Partitions = topic.Partitions[at:]
	next = -1
	if len(topic.Partitions) > room {
		next = topic.Partitions[room].Number
		topic.Partitions = topic.Partitions[:room]
	}
	described := h.describeTopic(metadataMax, &topic, snap)
	if described.ErrorCode != 0 {
		out.ErrorCode = described.ErrorCode
		return out, -1
	}
	out.TopicID, out.IsInternal = described.TopicID, described.IsInternal
	for i := range described.Partitions {
		from, p := &described.Partitions[i], kmsg.NewDescribeTopicPartitionsResponseTopicPartition()
		p.Partition, p.LeaderID, p.LeaderEpoch = from.Partition, from.Leader, from.LeaderEpoch
		p.Replicas, p.ISR, p.OfflineReplicas = from.Replicas, from.ISR, from.OfflineReplicas
		p.EligibleLeaderReplicas, p.LastKnownELR = []int32{}, []int32{} // Java's client cannot bear null
		out.Partitions = append(out.Partitions, p)
	}
	return out, next
}
