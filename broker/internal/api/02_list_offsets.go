package api

import (
	"context"
	"slices"
	"sort"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// ListOffsets (key 2): the offset of a partition's start, end, or of a time.
//
// The end is the high watermark. With read_committed it is the last stable offset, and no
// record at or after that is found by time. What was produced with acks=0 before the
// question is in the end: the answer waits for its sync. A time that no record reaches, and the
// questions about remote storage, which there is none of, are answered with offset
// -1 and no error, as Kafka does. Kafka itself answers for its topics; see relayListOffsets.
//
// Versions:
//
//	0    where segments begin, up to a number of them, the last first: see offsetsBefore
//	1    one offset, with its timestamp
//	2    isolation level
//	4    the client's leader epoch is checked; the record's is answered
//	6    flexible
//	7    -3: the record with the largest timestamp
//	8    -4: the earliest offset on this broker, which is the earliest
//	9    -5: the latest offset in remote storage
//	10   a timeout, for remote storage
//	11   -6: the earliest offset not yet in remote storage
const (
	listOffsetsMin      = 0
	listOffsetsMax      = 11
	listOffsetsSegments = 0
)

// The questions that are not times.
const (
	latest                = -1
	earliest              = -2
	maxTimestamp          = -3
	earliestLocal         = -4
	latestTiered          = -5
	earliestPendingUpload = -6
)

// listOffsetsSince is the version that allows a question. Kafka answers those that
// are too new for the request, or not known at all, with UNSUPPORTED_VERSION.
func listOffsetsSince(question int64) int16 {
	switch question {
	case latest, earliest:
		return listOffsetsMin
	case maxTimestamp:
		return 7
	case earliestLocal:
		return 8
	case latestTiered:
		return 9
	case earliestPendingUpload:
		return 11
	}
	if question >= 0 {
		return listOffsetsMin
	}
	return listOffsetsMax + 1
}

// endWait bounds how long an answer waits for records to be synced, all partitions
// together. Then, or if a disk has failed, the end is that of what is.
const endWait = time.Second

func (h *handlers) registerListOffsets(srv *wire.Server) {
	srv.Register(int16(kmsg.ListOffsets), listOffsetsMin, listOffsetsMax, h.listOffsets)
}

// Looking up a time reads from the disk, so all is done in the Answer.
func (h *handlers) listOffsets(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.ListOffsetsRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		denied := h.rightsOf(r).needTopics(access.Describe, len(req.Topics), func(i int) string { return req.Topics[i].Topic })
		resp := kmsg.NewPtrListOffsetsResponse()
		wait, cancel := context.WithTimeout(ctx, endWait)
		defer cancel()
		for i := range req.Topics {
			in := &req.Topics[i]
			out := kmsg.NewListOffsetsResponseTopic()
			out.Topic = in.Topic
			topic, known := h.cluster.Snapshot().Topics.Get(in.Topic)
			for j := range in.Partitions {
				if ctx.Err() != nil {
					return nil, context.Cause(ctx)
				}
				ref := topicRef{in.Topic, denied[in.Topic]}
				if known && ref.err == nil {
					ref.err = checkMeant(&in.Partitions[j].UnknownTags, topic)
				}
				out.Partitions = append(out.Partitions, h.listOffset(wait, req, ref, &in.Partitions[j]))
			}
			resp.Topics = append(resp.Topics, out)
		}
		if h.opts.Kafka.Topics != nil {
			h.relayListOffsets(ctx, req, resp, denied)
		}
		h.addTails(req, resp)
		return resp, nil
	}
}

func (h *handlers) listOffset(wait context.Context, req *kmsg.ListOffsetsRequest, topic topicRef, in *kmsg.ListOffsetsRequestTopicPartition) kmsg.ListOffsetsResponseTopicPartition {
	version, out := req.Version, kmsg.NewListOffsetsResponseTopicPartition()
	out.Partition = in.Partition
	p, err := h.partition(topic, in.Partition, in.CurrentLeaderEpoch)
	var at partition.TimedOffset
	ok := false
	if err == nil && in.Timestamp == latest && p.HighWatermark() < p.End() {
		_ = p.AwaitHighWatermark(wait, p.End())
	}
	switch {
	case err != nil:
	case version == listOffsetsSegments:
		out.OldStyleOffsets, err = offsetsBefore(p, in.Timestamp, in.MaxNumOffsets)
	case version < listOffsetsSince(in.Timestamp):
		err = kerr.UnsupportedVersion
	default:
		at, ok, err = answerOffset(p, in.Timestamp, req.IsolationLevel == 1)
	}
	if ok {
		out.Offset, out.Timestamp, out.LeaderEpoch = at.Offset, at.Timestamp, at.Epoch
	}
	out.ErrorCode = h.codeFor(kmsg.ListOffsets, version, err, "topic", topic.name, "partition", in.Partition, "request", "list_offsets")
	return out
}

// answerOffset answers one question; ok is false if there is no such offset.
func answerOffset(p partition.Partition, question int64, committed bool) (at partition.TimedOffset, ok bool, err error) {
	switch question {
	case latest:
		return partition.TimedOffset{Offset: partition.ReadableEnd(p, committed), Timestamp: -1, Epoch: newestEpoch(p)}, true, nil
	case earliest, earliestLocal:
		start := p.Start()
		return partition.TimedOffset{Offset: start, Timestamp: -1, Epoch: epochAt(p, start)}, true, nil
	case maxTimestamp:
		at, ok, err = p.MaxTimestamp()
	case latestTiered, earliestPendingUpload:
		return partition.TimedOffset{}, false, nil
	default:
		at, ok, err = p.OffsetForTime(question)
	}
	return at, ok && at.Offset < partition.ReadableEnd(p, committed), err
}

// newestEpoch is the leader's epoch, or the log's if a restored registry has an older one.
// A client that checked an offset against the older epoch would take records for lost.
func newestEpoch(p partition.Partition) int32 {
	return max(p.LeaderEpoch(), p.LatestEpoch())
}

// epochAt returns the first leader epoch that ends after an offset, or the current one.
func epochAt(p partition.Partition, offset int64) int32 {
	return int32(sort.Search(int(newestEpoch(p)), func(epoch int) bool {
		_, end := p.EpochEnd(int32(epoch))
		return end > offset
	}))
}

// offsetsBefore answers version 0 as Kafka 0.8.2 did: the end of the partition and where
// its segments begin, the last first, of those that were last written to by a time (in
// milliseconds), or of all for the latest; for the earliest only the start.
func offsetsBefore(p partition.Partition, question int64, most int32) ([]int64, error) {
	offsets := []int64{}
	if most <= 0 {
		return offsets, nil
	}
	start, end := p.Start(), p.HighWatermark()
	if question == earliest {
		return append(offsets, start), nil
	}
	segments, err := p.Segments(nil)
	if err != nil {
		return nil, err
	}
	if end > max(segments[len(segments)-1].Base, start) {
		segments = append(segments, storage.SegmentInfo{Base: end, Newest: time.Now().UnixMilli()})
	}
	// Timestamps may be in any order, so no segment counts as older than the time if one before it is not.
	isLate := func(s storage.SegmentInfo) bool { return s.Newest >= question && s.Next > max(s.Base, start) }
	if i := slices.IndexFunc(segments, isLate); i >= 0 && question != latest {
		segments = segments[:i+1]
	}
	for i := len(segments) - 1; i >= 0 && len(offsets) < int(most); i-- {
		if s := &segments[i]; question == latest || s.Newest <= question {
			offsets = append(offsets, min(max(s.Base, start), end))
			question = latest // those before it are older
		}
		if segments[i].Base <= start {
			break // of the others all was deleted
		}
	}
	return offsets, nil
}
