package api

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

// DescribeShareGroupOffsets (key 90): the start offsets of share groups, which the coordinator reads
// from the partitions' leaders. A null list of topics means all that the group has state of. A
// partition without state has the offset -1 and no error, even if its group or topic does not exist.
// Muster's tools ask for more with private.TagShare.
//
// Versions:
//
//	0    start offset and leader epoch
//	1    lag
const describeShareGroupOffsetsMax = 1

const (
	// shareGroupsAtOnce is how many groups of a request wait for their leaders together.
	shareGroupsAtOnce = 32
	// maxShareOffsets limits the partitions with state in a response. Further groups get an error.
	maxShareOffsets = 250_000
	// maxShareDeadLetters limits the dead letters in a response. Further partitions get only their latest.
	maxShareDeadLetters = 100_000
	// maxShareOffsetsWait is below the 30 s after which clients give a request up.
	maxShareOffsetsWait = 20 * time.Second
)

// shareOffsetsReader answers one request.
type shareOffsetsReader struct {
	*handlers
	req *kmsg.DescribeShareGroupOffsetsRequest
	may rights

	detailed    bool
	deadLetters int // for each partition

	offsetsRead, lettersRead atomic.Int64
}

func (h *handlers) describeShareGroupOffsets(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DescribeShareGroupOffsetsRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		reader := &shareOffsetsReader{handlers: h, req: req, may: h.rightsOf(r)}
		reader.deadLetters, reader.detailed = client.AskedShare(&req.UnknownTags)
		resp := &kmsg.DescribeShareGroupOffsetsResponse{Groups: make([]kmsg.DescribeShareGroupOffsetsResponseGroup, len(req.Groups))}
		limited, cancel := context.WithTimeout(ctx, maxShareOffsetsWait)
		defer cancel()
		var readers sync.WaitGroup
		for first := range min(shareGroupsAtOnce, len(req.Groups)) {
			readers.Go(func() {
				for i := first; i < len(req.Groups) && ctx.Err() == nil; i += shareGroupsAtOnce {
					out := &resp.Groups[i]
					out.GroupID = req.Groups[i].GroupID
					out.ErrorCode, out.ErrorMessage = h.shareGroupError(req, out.GroupID, reader.readGroup(limited, req.Groups[i].Topics, out))
				}
			})
		}
		readers.Wait()
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		return resp, nil
	}
}

type askedShareTopic = kmsg.DescribeShareGroupOffsetsRequestGroupTopic

func (r *shareOffsetsReader) readGroup(ctx context.Context, asked []askedShareTopic, out *kmsg.DescribeShareGroupOffsetsResponseGroup) error {
	if err := r.may.need(access.Describe, access.Group(out.GroupID)); err != nil {
		return err
	}
	if r.offsetsRead.Load() >= maxShareOffsets {
		return errTooManyGroups
	}
	all, err := r.opts.ShareGroups.SharePartitions(ctx, out.GroupID)
	if err != nil {
		return err
	}
	if n := int64(len(all)); r.offsetsRead.Add(n)-n >= maxShareOffsets {
		return errTooManyGroups
	}
	if asked == nil {
		asked = slices.DeleteFunc(topicsOfShareOffsets(all), func(t askedShareTopic) bool { return !r.may.Sees(t.Topic) })
	}
	// A partition that is named again keeps its first place, and is answered only there.
	places, topics := map[registry.TopicPartition]*kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition{}, r.cluster.Snapshot().Topics
	for _, in := range asked {
		denied := r.may.need(access.Describe, access.Topic(in.Topic))
		t := kmsg.DescribeShareGroupOffsetsResponseGroupTopic{Topic: in.Topic}
		t.Partitions = slices.Grow(t.Partitions, len(in.Partitions))
		if topic, _ := topics.Get(in.Topic); denied == nil {
			t.TopicID = topic.ID
		}
		for _, n := range in.Partitions {
			if key := (registry.TopicPartition{Topic: in.Topic, Number: n}); places[key] == nil {
				t.Partitions = append(t.Partitions, kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition{Partition: n, StartOffset: -1, Lag: -1, ErrorCode: r.code(denied)})
				places[key] = &t.Partitions[len(t.Partitions)-1]
			}
		}
		out.Topics = append(out.Topics, t)
	}
	r.fill(ctx, out.GroupID, all, places)
	return nil
}

// fill reads those partitions of list that have a place without an error.
func (r *shareOffsetsReader) fill(ctx context.Context, group string, list []*ShareOffset, places map[registry.TopicPartition]*kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition) {
	list = slices.DeleteFunc(list, func(o *ShareOffset) bool {
		p := places[registry.TopicPartition{Topic: o.Topic, Number: o.Partition}]
		return p == nil || p.ErrorCode != 0
	})
	if len(list) == 0 {
		return
	}
	letters := min(r.deadLetters, max(int(maxShareDeadLetters-r.lettersRead.Load())/len(list), 1))
	r.lettersRead.Add(int64(letters * len(list)))
	r.opts.ShareGroups.ReadShareOffsets(ctx, group, list, letters)
	for _, o := range list {
		p := places[registry.TopicPartition{Topic: o.Topic, Number: o.Partition}]
		if o.Err != nil {
			p.ErrorCode, p.ErrorMessage = r.shareGroupError(r.req, group, o.Err)
			continue
		}
		p.StartOffset, p.LeaderEpoch, p.Lag = o.Offset, max(o.LeaderEpoch, 0), o.Details.Lag
		r.lettersRead.Add(int64(len(o.Details.DeadLetters) - letters))
		if r.detailed {
			private.SetShare(&p.UnknownTags, *o.Details)
		}
	}
}

func topicsOfShareOffsets(list []*ShareOffset) (topics []askedShareTopic) {
	for i, o := range list {
		if i == 0 || o.Topic != list[i-1].Topic {
			topics = append(topics, askedShareTopic{Topic: o.Topic})
		}
		last := &topics[len(topics)-1]
		last.Partitions = append(last.Partitions, o.Partition)
	}
	return topics
}
