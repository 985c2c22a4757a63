package api

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// maxTailOffsetsBytes is the size of the longest valid list of offsets.
const maxTailOffsetsBytes = 1 + private.MaxTailOffsets*len("9223372036854775807,")

// addTails answers private.TagTail, with which Muster's tools keep markers and gaps out of lag.
func (h *handlers) addTails(req *kmsg.ListOffsetsRequest, resp *kmsg.ListOffsetsResponse) {
	if !client.HasField(&req.UnknownTags, private.TagTail) {
		return
	}
	if h.opts.Kafka.Topics != nil {
		resp.UnknownTags.Set(private.TagTail, nil)
		return
	}
	for i, topic := range resp.Topics {
		for j := range topic.Partitions {
			out := &topic.Partitions[j]
			if out.ErrorCode != 0 { // also if the client may not see the topic
				continue
			}
			p, _ := h.partition(topicRef{name: topic.Topic}, out.Partition, -1)
			if log, ok := partition.TransactionsOf(p); ok {
				addTail(log, p.GapEnd(), &req.Topics[i].Partitions[j].UnknownTags, out)
			}
		}
	}
}

func addTail(log partition.Transactional, gapEnd int64, asked *kmsg.Tags, out *listedOffset) {
	state := log.TransactionState()
	if !state.Used && gapEnd == 0 {
		return
	}
	tail := private.Tail{End: state.HighWatermark, Stable: state.Stable, RecordsEnd: state.RecordsEnd, GapEnd: gapEnd}
	if state.OpenProducer >= 0 {
		tail.Open = private.NewOpen(state.OpenProducer, state.OpenSince, time.Now())
	}
	var offsets []int64
	list, listed := client.Field(asked, private.TagTail)
	if listed && (len(list) > maxTailOffsetsBytes || json.Unmarshal(list, &offsets) != nil || len(offsets) > private.MaxTailOffsets) {
		out.ErrorCode, out.Offset = kerr.InvalidRequest.Code, -1
		return
	}
	if len(offsets) > 0 {
		markers := log.Markers(slices.Min(offsets))
		last, _ := slices.BinarySearch(markers, state.RecordsEnd)
		for _, offset := range offsets {
			first, _ := slices.BinarySearch(markers[:last], offset)
			tail.Markers = append(tail.Markers, int64(last-first))
		}
	}
	private.SetTail(&out.UnknownTags, tail)
}
