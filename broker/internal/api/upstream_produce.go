package api

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream/produce"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/registry"
)

// Produce with --kafka. The connection's reader puts the request into a lane, and the writer waits
// for Kafka's answer. It also waits for acks=0, so that the limits of a connection slow down a
// client that is faster than Kafka. An error then ends the connection.
//
// Version 0 with acks of 2 or more waits for all in-sync replicas.

// A KafkaProducer writes records to Kafka. See produce.Lanes for its methods.
type KafkaProducer interface {
	AddSet(r *produce.Request, p produce.Partition, set []byte) error
	AddBatch(r *produce.Request, p produce.Partition, records []byte) error
	Send(connected context.Context, from produce.Connection, clientID string, r *produce.Request)
	ProducerID(ctx context.Context) (id int64, epoch int16, err error)
}

// kafkaProduce is one request on its way through a lane.
type kafkaProduce struct {
	produce.Request
	version int16
	resp    kmsg.ProduceResponse
	outs    []*kmsg.ProduceResponseTopicPartition // for each part
	failure error                                 // the first that a partition was told
}

func (h *handlers) produceToKafka(ctx context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.ProduceRequest)
	p := &kafkaProduce{Request: h.laneRequest(req, r.Received), version: req.Version}
	if req.Acks == acksNone { // the Answer does not run if the client has closed its connection
		p.OnLoss = h.dropsOf(r).note
	}
	h.addParts(ctx, p, r, req)
	req.Topics, req.UnknownTags = nil, kmsg.Tags{} // they point into the frame
	r.Reuse()
	if len(p.Parts) > 0 {
		h.opts.Kafka.Producer.Send(ctx, produce.Connection{Remote: r.Remote, Since: r.Connected}, r.ClientID, &p.Request)
	}
	return func(ctx context.Context) (kmsg.Response, error) { return h.awaitKafka(ctx, p) }
}

// laneRequest returns a request with the acks and deadlines of req.
func (h *handlers) laneRequest(req *kmsg.ProduceRequest, received time.Time) produce.Request {
	stated := time.Duration(req.TimeoutMillis) * time.Millisecond
	// The answer must arrive before the client closes its socket, which many do at the timeout.
	acks, wait := int16(produce.AcksAll), min(max(stated, produceMinWait)/10*9, h.opts.ProduceMaxWait)
	switch req.Acks {
	case acksNone: // the client does not wait, and cannot send the records again
		acks, wait, stated = produce.AcksNone, h.opts.ProduceMaxWait, h.opts.ProduceMaxWait
	case acksLeader:
		acks = produce.AcksLeader
	}
	return produce.Request{Acks: acks, Received: received, Deadline: received.Add(wait), ClientDeadline: received.Add(max(stated, time.Second))}
}

// addParts adds each partition of req to p, or refuses it.
func (h *handlers) addParts(ctx context.Context, p *kafkaProduce, r *wire.Request, req *kmsg.ProduceRequest) {
	resolve, refused := h.resolver(r), h.refuseProduce(r, req)
	if refused == nil && h.sendsAway(p) {
		refused = errSentAway
	}
	// A client with acks=0 may have closed its connection already.
	unfound := resolve.findUnknown(context.WithoutCancel(ctx), len(req.Topics), func(i int) string { return req.Topics[i].Topic })
	count := 0
	for i := range req.Topics {
		count += len(req.Topics[i].Partitions)
	}
	p.Parts, p.outs = make([]produce.Part, 0, count), make([]*kmsg.ProduceResponseTopicPartition, 0, count)
	p.resp.Topics = make([]kmsg.ProduceResponseTopic, len(req.Topics))
	for i := range req.Topics {
		in := &req.Topics[i]
		ref := resolve.produceTopic(req.Version, in, &p.resp.Topics[i])
		if ref.err == nil {
			ref.err = unfound[ref.name]
		}
		topic, _ := resolve.snap.Topics.Get(ref.name)
		for j := range in.Partitions {
			out, records := &p.resp.Topics[i].Partitions[j], in.Partitions[j].Records
			err := refused
			if err == nil {
				err = refuseForKafka(ref, &topic, out.Partition)
			}
			if err == nil {
				err = h.addPart(p, produce.Partition{Topic: topic.Name, ID: topic.ID, Number: out.Partition}, records, out)
			}
			if err != nil {
				h.refusePart(p, ref.name, out, err)
				if p.OnLoss != nil {
					p.OnLoss(ref.name, err)
				}
			}
		}
	}
}

// errSentAway makes a producer ask for metadata, which Java's does not do after a timeout.
var errSentAway = refuse(kerr.NotLeaderForPartition, "this daemon cannot reach Kafka, and another one does")

// sendsAway reports whether a producer is to go to another daemon. One with acks=0 stays, because
// only the end of its connection would move it, and that loses the records in its socket.
func (h *handlers) sendsAway(p *kafkaProduce) bool {
	return p.Acks != produce.AcksNone && !h.opts.Kafka.Topics.Leads()
}

// refuseForKafka returns an error unless the partition is one of Kafka's.
func refuseForKafka(ref topicRef, topic *Topic, number int32) error {
	_, known := topic.Partition(number)
	switch {
	case ref.err != nil:
		return ref.err
	case !known:
		return kerr.UnknownTopicOrPartition
	case registry.InternalTopic(topic.Name):
		return errOwnTopic(topic.Name)
	case !topic.InKafka: // it has no log, and so no leader
		return kerr.NotLeaderForPartition
	}
	return nil
}

func (h *handlers) addPart(p *kafkaProduce, to produce.Partition, records []byte, out *kmsg.ProduceResponseTopicPartition) (err error) {
	switch {
	case p.version >= produceRecordBatches:
		if err := refuseOldFormat(records); err != nil {
			return err
		}
		err = h.opts.Kafka.Producer.AddBatch(&p.Request, to, records)
	case len(records) == 0:
		out.BaseOffset, out.LogAppendTime, out.LogStartOffset = -1, -1, -1
		return nil
	default:
		h.converting <- struct{}{}
		err = h.opts.Kafka.Producer.AddSet(&p.Request, to, records)
		<-h.converting
	}
	if err == nil {
		p.outs = append(p.outs, out)
	}
	return err
}

func (h *handlers) refusePart(p *kafkaProduce, topic string, out *kmsg.ProduceResponseTopicPartition, err error) {
	h.refusePartition(p.version, out, err, []any{"topic", topic, "partition", out.Partition})
	if p.failure == nil {
		p.failure = fmt.Errorf("topic %q partition %d: %w", topic, out.Partition, err)
	}
}

// awaitKafka waits for the results of the parts, and completes the response.
func (h *handlers) awaitKafka(ctx context.Context, p *kafkaProduce) (kmsg.Response, error) {
	if len(p.Parts) > 0 {
		if err := p.Wait(ctx); err != nil {
			return nil, err
		}
	}
	for i, out := range p.outs {
		result := &p.Parts[i].Result
		out.BaseOffset, out.LogAppendTime, out.LogStartOffset = result.Offset, result.AppendTime, result.LogStart
		out.ErrorRecords = result.BadRecords
		if errors.Is(result.Err, kerr.RequestTimedOut) && h.sendsAway(p) {
			h.refusePart(p, p.Parts[i].Topic, out, errSentAway)
		} else if result.Err != nil {
			h.refusePart(p, p.Parts[i].Topic, out, result.Err)
		}
	}
	switch {
	case p.Acks != produce.AcksNone:
		p.resp.ThrottleMillis = p.ThrottleMillis
		return &p.resp, nil
	case p.failure != nil:
		return nil, fmt.Errorf("produce with acks=0: %w", p.failure)
	}
	return nil, nil
}

// producerID returns a producer id that nobody has had, and its epoch.
func (h *handlers) producerID(ctx context.Context) (id int64, epoch int16, err error) {
	if h.opts.Kafka.Producer == nil {
		id, err = h.cluster.ProducerID(ctx)
		return id, 0, err
	}
	id, epoch, err = h.opts.Kafka.Producer.ProducerID(ctx)
	if err != nil && !errors.Is(err, kerr.ClusterAuthorizationFailed) { // anything else may pass
		err = fmt.Errorf("%v: %w", err, kerr.CoordinatorLoadInProgress)
	}
	return id, epoch, err
}
