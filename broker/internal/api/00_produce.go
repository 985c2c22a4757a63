package api

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// Produce (key 0): appends record batches to partitions of this broker.
//
// All partitions of a request are appended to at once, by the connection's reader;
// then the answer waits, in the order of the connection, until the high watermark has
// passed them all, or the request's timeout, but at least produceMinWait. A log has one
// copy, so acks=1 is the same as acks=-1: the topic's flush settings decide whether the
// sync comes first. Pipelined requests share an fsync. acks=0 has no response; where
// one would tell an error the connection is closed, so that the client notices and
// asks for metadata, as Kafka does.
//
// Each partition has its own error, and one that fails does not keep another from
// being stored. A timeout does not undo an append: the client that sends again is
// recognized by its sequence numbers, if it is idempotent.
//
// With --kafka the records go to Kafka instead; see upstream_produce.go.
//
// Topics in which the broker keeps its own state are INVALID_TOPIC_EXCEPTION.
//
// For transactional batches, see 00_produce_transaction.go.
//
// Versions:
//
//	0    message sets, which package messageset converts; any number of
//	     acknowledgements: a negative one is -1, and 2 or more are so many replicas
//	     that must be there, or nothing is stored
//	1    throttle time
//	2    log append time in the response
//	3    record batches (magic 2), transactional id
//	4    KAFKA_STORAGE_ERROR may be told
//	5    log start offset in the response
//	7    zstd
//	8    error message in the response
//	9    flexible
//	10   the current leader is told with NOT_LEADER_OR_FOLLOWER
//	11   TRANSACTION_ABORTABLE
//	12   adds the partition to the transaction (KIP-890)
//	13   topic ids in place of names; UNKNOWN_TOPIC_ID
const (
	produceMin           = 0
	produceRecordBatches = 3
	produceMax           = 13
	produceCurrentLeader = 10
	produceAbortable     = 11
	produceAddsPartition = 12
	produceTopicID       = 13
)

const (
	acksNone   = 0
	acksLeader = 1
	acksAll    = -1
)

// produceMinWait is the least time that an answer waits for the disk. In Kafka the client's
// timeout bounds only the wait for other replicas, so clients set short ones, and after a
// timeout they send the stored batch again.
const produceMinWait = 10 * time.Second

// atMagic is where a record batch, or a message set, has its format version.
const atMagic = 16

func (h *handlers) registerProduce(srv *wire.Server) {
	handler := h.produce
	if h.opts.Kafka.Producer != nil {
		handler = h.produceToKafka
	}
	srv.Register(int16(kmsg.Produce), produceMin, produceMax, handler)
}

// appended is a partition of a request that was appended to.
type appended struct {
	out  *kmsg.ProduceResponseTopicPartition
	p    partition.Partition
	next int64
	free bool  // the partition does not use what was appended any more
	who  []any // topic and partition, for the log
}

func (h *handlers) produce(ctx context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.ProduceRequest)
	resp := kmsg.NewPtrProduceResponse()
	stored, failure := h.appendAll(ctx, r, req, resp)
	if failure == nil && !slices.ContainsFunc(stored, func(a appended) bool { return !a.free }) {
		req.Topics, req.UnknownTags = nil, kmsg.Tags{} // they point into the frame
		r.Stored()
	}
	if req.Acks == acksNone {
		if failure != nil {
			return wire.Fail(fmt.Errorf("produce with acks=0: %w", failure))
		}
		return nil
	}
	if len(stored) == 0 {
		return wire.Ready(resp)
	}
	timeout := min(max(time.Duration(req.TimeoutMillis)*time.Millisecond, produceMinWait), h.opts.ProduceMaxWait)
	return func(ctx context.Context) (kmsg.Response, error) {
		if err := h.awaitAll(ctx, req.Version, stored, r.Received.Add(timeout)); err != nil {
			return nil, err
		}
		return resp, nil
	}
}

// appendAll appends to every partition of the request and fills the response. The
// error is the first that a partition was told.
func (h *handlers) appendAll(ctx context.Context, r *wire.Request, req *kmsg.ProduceRequest, resp *kmsg.ProduceResponse) (stored []appended, failure error) {
	resolve := h.resolver(r)
	refused := h.refuseProduce(r, req)
	resp.Topics = make([]kmsg.ProduceResponseTopic, len(req.Topics))
	refs := make([]topicRef, 0, 4) // usually on the stack
	for i := range req.Topics {
		refs = append(refs, resolve.produceTopic(req.Version, &req.Topics[i], &resp.Topics[i]))
	}
	var writes transactionalWrites
	if req.TransactionID != nil && refused == nil {
		writes = h.verifyWrites(ctx, r, req, refs)
	}
	for i, ref := range refs {
		in, out := &req.Topics[i], &resp.Topics[i]
		for j := range in.Partitions {
			who := []any{"topic", ref.name, "partition", in.Partitions[j].Partition}
			part := &out.Partitions[j]
			a, err := appended{}, refused
			if ctx.Err() != nil { // decompressing the rest could delay a stop for long
				err = kerr.NotLeaderForPartition
			}
			if err == nil {
				a, err = h.appendOne(req, writes, ref, part, in.Partitions[j].Records)
			}
			if err != nil {
				h.refusePartition(req.Version, part, err, who)
				resolve.hintProduce(req.Version, ref, part, resp)
				if req.Acks == acksNone {
					h.dropsOf(r).note(ref.name, err)
				}
				if failure == nil {
					failure = fmt.Errorf("topic %q partition %d: %w", ref.name, part.Partition, err)
				}
				continue
			}
			a.who = who
			stored = append(stored, a)
		}
	}
	return stored, failure
}

// produceTopic resolves a topic of a request, and prepares its place in the response.
func (r *resolver) produceTopic(version int16, in *kmsg.ProduceRequestTopic, out *kmsg.ProduceResponseTopic) topicRef {
	out.Default()
	out.Topic, out.TopicID = in.Topic, in.TopicID
	out.Partitions = make([]kmsg.ProduceResponseTopicPartition, len(in.Partitions))
	for i := range out.Partitions {
		out.Partitions[i].Default()
		out.Partitions[i].Partition = in.Partitions[i].Partition
	}
	if version >= produceTopicID {
		return r.may.needTopic(access.Write, r.byID(in.TopicID))
	}
	return r.may.needTopic(access.Write, r.byName(in.Topic))
}

func errOwnTopic(name string) error {
	return fmt.Errorf("topic %s is internal: %w", name, kerr.InvalidTopicException)
}

// refuseOldFormat refuses a message set where a record batch belongs, with the same code as Kafka.
func refuseOldFormat(records []byte) error {
	if len(records) > atMagic && records[atMagic] < 2 {
		return fmt.Errorf("message format %d in a request that allows only 2: %w", records[atMagic], kerr.InvalidRecord)
	}
	return nil
}

// refuseProduce is about the request as a whole.
func (h *handlers) refuseProduce(r *wire.Request, req *kmsg.ProduceRequest) error {
	switch {
	case req.Version > 0 && req.Acks != acksNone && req.Acks != acksLeader && req.Acks != acksAll:
		return kerr.InvalidRequiredAcks
	case req.TransactionID == nil:
		return nil
	case h.opts.Transactions == nil:
		return h.refuseTransaction(r, *req.TransactionID)
	}
	return h.rightsOf(r).needTransaction(*req.TransactionID)
}

func (h *handlers) appendOne(req *kmsg.ProduceRequest, writes transactionalWrites, ref topicRef, out *kmsg.ProduceResponseTopicPartition, records []byte) (appended, error) {
	p, err := h.partition(ref, out.Partition, -1)
	if (err == nil || err == kerr.NotLeaderForPartition) && h.internal(ref.name) {
		err = errOwnTopic(ref.name)
	}
	if err != nil {
		return appended{}, err
	}
	if req.Version < produceRecordBatches {
		if records, err = h.converted(p, records); err != nil {
			return appended{}, err
		}
		if len(records) == 0 {
			out.BaseOffset, out.LogAppendTime, out.LogStartOffset = -1, -1, -1
			return appended{out: out, p: p}, nil
		}
	} else if err := refuseOldFormat(records); err != nil {
		return appended{}, err
	}
	if req.Acks > acksLeader { // stored and then refused, it would be sent again and be there twice
		return appended{}, fmt.Errorf("%d replicas must acknowledge, but the partition has 1: %w", req.Acks, kerr.NotEnoughReplicas)
	}
	a, err := writes.appendTo(p, txn.Partition{Topic: ref.name, Number: out.Partition}, records)
	if err != nil {
		return appended{}, outsideTransaction(err, req.Version >= produceAbortable)
	}
	if req.Acks != acksNone {
		partition.WillAwait(p, a)
	}
	out.BaseOffset = a.Base
	out.LogAppendTime = a.LogAppendTime
	out.LogStartOffset = p.Start()
	return appended{out: out, p: p, next: a.Next, free: a.Free}, nil
}

func (h *handlers) refusePartition(version int16, out *kmsg.ProduceResponseTopicPartition, err error, who []any) {
	out.ErrorCode = produceCode(version, h.codeFor(kmsg.Produce, version, err, append(who, "request", "produce")...))
	out.ErrorMessage = detail(err)
	out.BaseOffset, out.LogAppendTime, out.LogStartOffset = -1, -1, -1
}

// hintProduce tells the client of a partition that is led elsewhere where to go.
func (r *resolver) hintProduce(version int16, ref topicRef, out *kmsg.ProduceResponseTopicPartition, resp *kmsg.ProduceResponse) {
	if version < produceCurrentLeader || out.ErrorCode != kerr.NotLeaderForPartition.Code {
		return
	}
	info, b, ok := r.leader(ref.name, out.Partition)
	if !ok {
		return
	}
	out.CurrentLeader.LeaderID, out.CurrentLeader.LeaderEpoch = info.Leader, info.LeaderEpoch
	for i := range resp.Brokers {
		if resp.Brokers[i].NodeID == b.ID {
			return
		}
	}
	resp.Brokers = append(resp.Brokers, kmsg.ProduceResponseBroker{NodeID: b.ID, Host: b.Host, Port: b.Port, Rack: rack(b)})
}

// awaitAll waits until what was stored is acknowledged. The partitions become so
// in any order, and the deadline is the same for all, so waiting for one after the
// other takes no longer than waiting for all at once. Only the end of ctx is an
// error; a partition's own goes into its response.
func (h *handlers) awaitAll(ctx context.Context, version int16, stored []appended, deadline time.Time) error {
	if len(stored) > 1 {
		for _, a := range stored {
			defer partition.DelaySyncs(a.p)() // later requests cannot be answered before this one
			a.p.Grown(a.next - 1)             // a waiter starts the sync
		}
	}
	wait, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	for _, a := range stored {
		if a.p.HighWatermark() >= a.next { // also when the deadline is over
			continue
		}
		err := a.p.AwaitHighWatermark(wait, a.next)
		switch {
		case err == nil:
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case wait.Err() != nil:
			h.refusePartition(version, a.out, kerr.RequestTimedOut, a.who)
		default:
			h.refusePartition(version, a.out, err, a.who)
		}
	}
	return nil
}
