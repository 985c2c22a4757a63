package api

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/broker/internal/upstream/fetchcache"
	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/internal/kafka/untimed"
)

type listedOffset = kmsg.ListOffsetsResponseTopicPartition

// relayListOffsets answers ListOffsets for Kafka's partitions. Every offset comes from Kafka, and a
// failure is an error, so that no consumer resets its position to a guess.
//
// Kafka 4 does not tell where its segments begin, so version 0 gets less than from a log on disk:
// for the latest, the end and the start; for a time, the first record from then on, or else the end.
// Records without a timestamp move that answer back; see rewindUntimed.
func (h *handlers) relayListOffsets(ctx context.Context, req *kmsg.ListOffsetsRequest, resp *kmsg.ListOffsetsResponse, denied map[string]error) {
	ctx, cancel := context.WithTimeout(ctx, silentWait)
	defer cancel()
	type question = kmsg.ListOffsetsRequestTopicPartition
	if req.Version != listOffsetsSegments {
		h.askOffsets(ctx, req, resp, denied, func(in *question, _ *listedOffset) (int64, bool) { return in.Timestamp, true },
			func(_ *question, out, answer *listedOffset) { *out = *answer })
		return
	}
	// Ask for the end first. A record that arrives between the two questions is then not skipped.
	h.askOffsets(ctx, req, resp, denied, func(in *question, _ *listedOffset) (int64, bool) { return min(in.Timestamp, latest), true },
		func(in *question, out, answer *listedOffset) {
			out.ErrorCode, out.OldStyleOffsets = 0, []int64{answer.Offset}[:min(max(in.MaxNumOffsets, 0), 1)]
		})
	ends := map[*listedOffset]int64{}
	h.askOffsets(ctx, req, resp, denied, func(in *question, out *listedOffset) (int64, bool) {
		if len(out.OldStyleOffsets) == 0 {
			return 0, false
		}
		ends[out] = out.OldStyleOffsets[0]
		if in.Timestamp == latest {
			return earliest, in.MaxNumOffsets > 1
		}
		return in.Timestamp, in.Timestamp >= 0
	}, func(in *question, out, answer *listedOffset) {
		out.ErrorCode, out.OldStyleOffsets = 0, []int64{ends[out]}
		switch {
		case in.Timestamp == latest && answer.Offset < ends[out]:
			out.OldStyleOffsets = append(out.OldStyleOffsets, answer.Offset)
		case in.Timestamp >= 0 && answer.Offset >= 0:
			out.OldStyleOffsets[0] = answer.Offset
		}
	})
	h.rewindUntimed(ctx, req, resp, ends)
}

// maxSearches bounds the partitions of one request whose records are read at a time.
const maxSearches = 8

// rewindUntimed moves the answers of version 0 for times back over records of unknown age. ends has the
// entries that Kafka has been asked about.
func (h *handlers) rewindUntimed(ctx context.Context, req *kmsg.ListOffsetsRequest, resp *kmsg.ListOffsetsResponse, ends map[*listedOffset]int64) {
	var searches []func()
	for i, t := range req.Topics {
		for j, in := range t.Partitions {
			out := &resp.Topics[i].Partitions[j]
			end, asked := ends[out]
			answer := int64(-1)
			switch {
			case !asked || in.Timestamp < 0:
				continue
			case out.ErrorCode == 0 && out.OldStyleOffsets[0] != end:
				answer = out.OldStyleOffsets[0]
			case out.ErrorCode == 0: // Kafka has found no record before the end
			case out.ErrorCode != kerr.UnsupportedForMessageFormat.Code: // with that code, the topic's format has no timestamps
				continue
			}
			searches = append(searches, func() {
				offset, err := kafkaLog{h, t.Topic, in.Partition}.rewind(ctx, answer, end, in.Timestamp)
				out.ErrorCode, out.OldStyleOffsets = 0, []int64{offset}
				if err != nil {
					if code, ok := errors.AsType[*kerr.Error](err); !ok || code.Retriable || code == kerr.OffsetOutOfRange {
						err = kerr.NotLeaderForPartition // old clients know this code, and ask again
					}
					out.ErrorCode, out.OldStyleOffsets = h.codeFor(kmsg.ListOffsets, req.Version, err, "request", "list_offsets"), nil
				}
			})
		}
	}
	contain.Each(len(searches), maxSearches, func(i int) { searches[i]() })
}

// A kafkaLog is a partition in Kafka.
type kafkaLog struct {
	h      *handlers
	topic  string
	number int32
}

// rewind is untimed.Log.Rewind. A Kafka that still serves version 0 knows when its segments were
// written, which can spare the client most of the records.
func (l kafkaLog) rewind(ctx context.Context, answer, end, timestamp int64) (int64, error) {
	start, err := l.ask(ctx, l.question(earliest))
	if err != nil {
		return 0, err
	}
	log := untimed.Log{
		Start: start.Offset,
		End:   end,
		Read:  func(offset int64) ([]byte, error) { return l.read(ctx, offset) },
		Search: func(timestamp int64) (int64, error) {
			first, err := l.ask(ctx, l.question(timestamp))
			if err == kerr.UnsupportedForMessageFormat {
				return -1, nil
			}
			return first.Offset, err
		},
		MaxTimestamp: func() (int64, error) {
			for _, shard := range l.h.opts.Kafka.Topics.Ask(ctx, l.question(untimed.AskMaxTimestamp)) {
				if resp, _ := shard.Resp.(*kmsg.ListOffsetsResponse); shard.Err == nil {
					return untimed.MaxTimestampIn(resp), nil
				}
			}
			return -1, nil // the scan meets the same failure, if that lasts
		},
	}
	found := answer
	if answer < 0 {
		found = end
	}
	offset, err := log.Rewind(answer, time.UnixMilli(timestamp), time.Now())
	if err != nil || offset == found {
		return offset, err
	}
	if segments, err := l.ask(ctx, &upstream.SegmentsRequest{ListOffsetsRequest: *l.question(timestamp)}); err == nil && len(segments.OldStyleOffsets) > 0 {
		offset = max(offset, min(segments.OldStyleOffsets[0], found))
	}
	return offset, nil
}

func (l kafkaLog) question(timestamp int64) *kmsg.ListOffsetsRequest {
	req := kmsg.NewPtrListOffsetsRequest()
	req.ReplicaID, req.TimeoutMillis = -1, int32(relayWait.Milliseconds())
	p := kmsg.ListOffsetsRequestTopicPartition{Partition: l.number, CurrentLeaderEpoch: -1, Timestamp: timestamp, MaxNumOffsets: 1}
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: l.topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{p}}}
	return req
}

func (l kafkaLog) ask(ctx context.Context, req kmsg.Request) (listedOffset, error) {
	for _, shard := range l.h.opts.Kafka.Topics.Ask(ctx, req) {
		if resp, _ := shard.Resp.(*kmsg.ListOffsetsResponse); shard.Err == nil && resp != nil && len(resp.Topics) == 1 && len(resp.Topics[0].Partitions) == 1 {
			answer := resp.Topics[0].Partitions[0]
			return answer, kerr.ErrorForCode(answer.ErrorCode)
		}
	}
	return listedOffset{}, client.ErrNoAnswer
}

// read returns a copy of the first batches from an offset on, or nothing if Kafka has none there.
func (l kafkaLog) read(ctx context.Context, offset int64) ([]byte, error) {
	fetcher, woken := l.h.opts.Kafka.Fetcher, make(chan struct{}, 1)
	q := &fetchcache.Query{Topic: l.topic, Partition: l.number, Epoch: -1, Offset: offset, Magic: recordbatch.Magic, Zstd: true,
		MaxBytes: 256 << 10, Whole: true, Holder: briefHolder{}, Waiter: &fetchcache.Waiter{Wake: func() { pause.Signal(woken) }}}
	defer fetcher.Stop(q.Waiter)
	for {
		r := fetcher.Read(q)
		if r.Region != nil {
			records := slices.Clone(r.Region.Bytes())
			r.Region.Release()
			return records, nil
		}
		if r.Err != nil || r.State == fetchcache.AtEnd {
			return nil, r.Err
		}
		select {
		case <-woken:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// A briefHolder releases its regions at once, so nobody has to ask for them.
type briefHolder struct{}

func (briefHolder) Hurry() {}
func (briefHolder) Drop()  {}

// askOffsets asks Kafka one question about each of its partitions in req. choose returns the time to
// ask for, or false to leave the partition's entry alone. take gets each answer that has no error.
func (h *handlers) askOffsets(ctx context.Context, req *kmsg.ListOffsetsRequest, resp *kmsg.ListOffsetsResponse, denied map[string]error,
	choose func(*kmsg.ListOffsetsRequestTopicPartition, *listedOffset) (int64, bool),
	take func(in *kmsg.ListOffsetsRequestTopicPartition, out, answer *listedOffset)) {
	r := newRelay(ctx, h, denied, len(req.Topics), func(i int) string { return req.Topics[i].Topic }, func(out *listedOffset, err error) {
		out.ErrorCode, out.OldStyleOffsets = h.codeFor(kmsg.ListOffsets, req.Version, err, "request", "list_offsets"), nil
	})
	type sent struct {
		in   *kmsg.ListOffsetsRequestTopicPartition
		time int64
	}
	asked := map[*listedOffset]sent{}
	question := kmsg.NewPtrListOffsetsRequest()
	question.ReplicaID, question.IsolationLevel, question.TimeoutMillis = -1, req.IsolationLevel, int32(relayWait.Milliseconds())
	for i := range req.Topics {
		t := kmsg.ListOffsetsRequestTopic{Topic: req.Topics[i].Topic}
		for j := range req.Topics[i].Partitions {
			in, out := &req.Topics[i].Partitions[j], &resp.Topics[i].Partitions[j]
			switch at, wanted := choose(in, out); {
			case !wanted || !r.add(t.Topic, in.Partition, out):
			case req.Version < listOffsetsSince(at):
				r.fail(out, kerr.UnsupportedVersion)
			default:
				asked[out] = sent{in, at}
				t.Partitions = append(t.Partitions, kmsg.ListOffsetsRequestTopicPartition{Partition: in.Partition, CurrentLeaderEpoch: in.CurrentLeaderEpoch, Timestamp: at, MaxNumOffsets: 1})
			}
		}
		if len(t.Partitions) > 0 {
			question.Topics = append(question.Topics, t)
		}
	}
	if len(asked) == 0 {
		return
	}
	for _, answer := range awaitOffsets(ctx, r, req.Version, question) {
		for _, t := range answer.(*kmsg.ListOffsetsResponse).Topics {
			for i := range t.Partitions {
				p := &t.Partitions[i]
				out := r.answered(t.Topic, p.Partition, p.ErrorCode)
				switch q, ok := asked[out]; {
				case !ok:
				case answer.GetVersion() < listOffsetsSince(q.time): // an older Kafka has taken the question for a time
					r.fail(out, kerr.UnsupportedVersion)
				case p.Offset >= 0 || q.time != latest && q.time != earliest: // a log always has a start and an end
					take(q.in, out, p)
					h.noteListed(t.Topic, q.time, p)
				}
			}
		}
	}
}

// awaitOffsets waits for leaders that stand still, because clients hand an error to their application.
// From version 1 on, such a leader delays the answers of the others only by relayWait. Spark's driver,
// which sends version 0, needs all of them.
func awaitOffsets(ctx context.Context, r *relay[listedOffset], version int16, question *kmsg.ListOffsetsRequest) []kmsg.Response {
	if version != listOffsetsSegments {
		first, cancel := context.WithTimeout(ctx, relayWait)
		defer cancel()
		if answers := r.ask(first, question); len(answers) > 0 || first.Err() == nil {
			return answers
		}
	}
	return r.ask(ctx, question)
}

// noteListed keeps a Fetch from ending the log before an offset that a client has been told.
func (h *handlers) noteListed(topic string, question int64, answer *listedOffset) {
	end := answer.Offset
	if question >= 0 || question == maxTimestamp {
		end++ // the offset is that of a record
	}
	h.opts.Kafka.Fetcher.Listed(topic, answer.Partition, end)
}
