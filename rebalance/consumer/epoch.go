package consumer

import (
	"context"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// When a log loses its end, new records take the lost offsets in a new leader epoch. So the consumer commits
// the epoch of the record before each offset. The next owner asks where that epoch ends, as in KIP-320.

// epochs has the leader epochs of the batches that a delivery has read since its last move, by offset.
type epochs []epochStart

// An epochStart says that the records from an offset on were written in an epoch, which may be noEpoch.
type epochStart struct {
	offset int64
	epoch  int32
}

// maxEpochs bounds what a delivery remembers. Only an offset behind so many elections is then left without an epoch.
const maxEpochs = 64

// note takes in the next batch, which may have been noted before.
func (e *epochs) note(first int64, epoch int32) {
	if n := len(*e); n > 0 && (*e)[n-1].epoch == epoch && (*e)[n-1].offset <= first {
		return
	}
	*e = slices.DeleteFunc(*e, func(s epochStart) bool { return s.offset >= first })
	*e = append((*e)[max(len(*e)-maxEpochs+1, 0):], epochStart{first, epoch})
}

// before returns the epoch of the record before an offset, or noEpoch.
func (e epochs) before(offset int64) int32 {
	for _, s := range slices.Backward(e) {
		if s.offset < offset {
			return s.epoch
		}
	}
	return noEpoch
}

// epochBefore returns the epoch for the application's commit of an offset. It is none beyond the delivered records.
func (p *progress) epochBefore(offset int64) offsets.Epoch {
	p.mu.Lock()
	defer p.mu.Unlock()
	if offset > p.position {
		return offsets.Epoch{}
	}
	return offsets.EpochOf(p.epochs.before(offset))
}

func (d *driver) noteLoss(o *delivery, was, offset int64) {
	d.warnings.Happened("the broker has lost records, going back", "topic", o.Partition.Topic, "partition", o.Partition.Name(), "was", was, "offset", offset)
	o.losses.Add(1)
}

// An epochCheck compares a committed offset with the end of its epoch.
type epochCheck struct {
	offset int64
	asked  offsets.Epoch // was committed with offset
	end    int64         // of that epoch in the log; -1 if there is none, or the leader does not know it
	epoch  offsets.Epoch // of the record before end
	err    error
}

func (c epochCheck) confirms(offset int64) bool { return c.offset == offset && c.end >= offset }

// checkEpochs asks where the committed epochs end. It follows askBounds.
func (d *driver) checkEpochs(list []*delivery, positions []offsets.Fetched) []epochCheck {
	checks := make([]epochCheck, len(list))
	questions := map[registry.TopicPartition]*epochCheck{}
	byTopic := map[string][]kmsg.OffsetForLeaderEpochRequestTopicPartition{}
	for i, o := range list {
		f, last, c := positions[i], o.bounds[timestampLatest], &checks[i]
		*c = epochCheck{offset: f.Offset, asked: f.Epoch, end: -1}
		if f.Epoch == (offsets.Epoch{}) && f.SmallerEpoch != (offsets.Epoch{}) { // if the smaller offset is lost, so is the larger
			c.offset, c.asked = *f.Smaller, f.SmallerEpoch
		}
		switch {
		case c.asked == offsets.Epoch{} || last.err != nil:
		case c.asked.Number() == last.epoch && c.offset <= last.offset: // the leader has not changed
			c.end, c.epoch = last.offset, c.asked
		default:
			c.err = errNoAnswer
			questions[o.number()] = c
			p := kmsg.OffsetForLeaderEpochRequestTopicPartition{Partition: o.Partition.Number, CurrentLeaderEpoch: noEpoch, LeaderEpoch: c.asked.Number()}
			byTopic[o.Partition.Topic] = append(byTopic[o.Partition.Topic], p)
		}
	}
	if len(questions) > 0 {
		d.askEpochEnds(byTopic, questions)
	}
	return checks
}

func (d *driver) askEpochEnds(byTopic map[string][]kmsg.OffsetForLeaderEpochRequestTopicPartition, questions map[registry.TopicPartition]*epochCheck) {
	ctx, cancel := context.WithTimeout(d.sessionContext(), listLimit)
	defer cancel()
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.ReplicaID = -1 // with the default, a follower that lags would answer too
	for _, topic := range slices.Sorted(maps.Keys(byTopic)) {
		req.Topics = append(req.Topics, kmsg.OffsetForLeaderEpochRequestTopic{Topic: topic, Partitions: byTopic[topic]})
	}
	for _, shard := range d.fetch.client.RequestSharded(ctx, req) { // the client has answered askBounds
		if asked, ok := shard.Req.(*kmsg.OffsetForLeaderEpochRequest); ok && shard.Err != nil {
			for _, t := range asked.Topics {
				for _, p := range t.Partitions {
					questions[registry.TopicPartition{Topic: t.Topic, Number: p.Partition}].err = client.ExplainDenial(d.fetch.dialer, shard.Err)
				}
			}
		}
		res, ok := shard.Resp.(*kmsg.OffsetForLeaderEpochResponse)
		if !ok || shard.Err != nil {
			continue
		}
		for _, t := range res.Topics {
			for _, p := range t.Partitions {
				if c := questions[registry.TopicPartition{Topic: t.Topic, Number: p.Partition}]; c != nil {
					c.end, c.epoch, c.err = p.EndOffset, offsets.EpochOf(p.LeaderEpoch), kerr.ErrorForCode(p.ErrorCode)
				}
			}
		}
	}
}
