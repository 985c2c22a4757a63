package api

import (
	"cmp"
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// AddPartitionsToTxn (key 24): adds partitions to a producer's transaction, and begins it.
//
// It adds all or none. If a partition is unknown or denied, the others get OPERATION_NOT_ATTEMPTED.
// Clients cannot add internal topics.
//
// Versions:
//
//	0-1  one transaction, from its producer
//	2    PRODUCER_FENCED
//	3    flexible
//	4-5  many transactions, from the leader of the partitions, which may only verify; a daemon also
//	     asks for the transaction's number (private.TagNumber)
const (
	addPartitionsMax      = 5
	addPartitionsByLeader = 4
)

// addition is one transaction of a request.
type addition struct {
	txn.AddRequest
	errs  []error                         // of each partition
	wait  func(context.Context) txn.Reply // nil if any has one
	reply txn.Reply
}

func (a *addition) include(topic string, numbers []int32, err error) {
	for _, n := range numbers {
		a.Partitions, a.errs = append(a.Partitions, txn.Partition{Topic: topic, Number: n}), append(a.errs, err)
	}
}

func (a *addition) refuseUnknown(topics TopicSet) {
	for i, p := range a.Partitions {
		topic, _ := topics.Get(p.Topic)
		if _, exists := topic.Partition(p.Number); !exists && a.errs[i] == nil {
			a.errs[i] = kerr.UnknownTopicOrPartition
		}
	}
}

func (h *handlers) startAddition(ctx context.Context, a *addition) {
	if cmp.Or(a.errs...) == nil {
		a.wait = h.opts.Transactions.Add(ctx, a.AddRequest)
	}
}

// finishAddition waits for the coordinator, and returns the code of each partition.
func (h *handlers) finishAddition(ctx context.Context, version int16, a *addition) []int16 {
	a.reply.Err = kerr.OperationNotAttempted
	if a.wait != nil {
		a.reply = a.wait(ctx)
	}
	codes := slices.Repeat([]int16{h.transactionCode(kmsg.AddPartitionsToTxn, version >= knowsFenced, a.reply.Err)}, len(a.Partitions))
	for i, p := range a.Partitions {
		if a.errs[i] != nil {
			codes[i] = h.code(a.errs[i])
		} else if a.reply.Lacks(p) {
			codes[i] = kerr.TransactionAbortable.Code
		}
	}
	return codes
}

func (h *handlers) addPartitionsToTxn(ctx context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.AddPartitionsToTxnRequest)
	if req.Version >= addPartitionsByLeader {
		return h.addForLeader(ctx, r, req)
	}
	a := addition{AddRequest: txn.AddRequest{ID: req.TransactionalID, Producer: txn.Producer{ID: req.ProducerID, Epoch: req.ProducerEpoch}, Connected: r.Connected}}
	may := h.rightsOf(r)
	denied := may.needTransaction(a.ID)
	for _, t := range req.Topics {
		err := may.needTopic(access.Write, topicRef{t.Topic, denied}).err
		if err == nil && h.internal(t.Topic) {
			err = kerr.TopicAuthorizationFailed
		}
		a.include(t.Topic, t.Partitions, err)
	}
	// A producer's requests to its coordinator all run on the writer, and so keep their order.
	return func(ctx context.Context) (kmsg.Response, error) {
		a.refuseUnknown(h.cluster.Snapshot().Topics)
		if denied == nil {
			h.startAddition(ctx, &a)
		}
		var u unknown
		for i, p := range a.Partitions {
			u.note(p.Topic, p.Number, &a.errs[i])
		}
		h.confirm(ctx, &u)
		resp, codes := kmsg.NewPtrAddPartitionsToTxnResponse(), h.finishAddition(ctx, req.Version, &a)
		for _, t := range req.Topics {
			out := kmsg.AddPartitionsToTxnResponseTopic{Topic: t.Topic}
			for _, n := range t.Partitions {
				out.Partitions, codes = append(out.Partitions, kmsg.AddPartitionsToTxnResponseTopicPartition{Partition: n, ErrorCode: codes[0]}), codes[1:]
			}
			resp.Topics = append(resp.Topics, out)
		}
		return resp, nil
	}
}

// addForLeader starts its additions on the reader, so that those of many producers share a sync.
func (h *handlers) addForLeader(ctx context.Context, r *wire.Request, req *kmsg.AddPartitionsToTxnRequest) wire.Answer {
	resp := kmsg.NewPtrAddPartitionsToTxnResponse()
	resp.ErrorCode = h.code(h.rightsOf(r).need(access.ClusterAction, access.Cluster()))
	if resp.ErrorCode == 0 && len(req.Transactions) > maxTransactionsAtOnce {
		resp.ErrorCode = kerr.InvalidRequest.Code
	}
	if resp.ErrorCode != 0 {
		return wire.Ready(resp)
	}
	list := make([]addition, len(req.Transactions))
	for i, in := range req.Transactions {
		a := &list[i]
		a.AddRequest = txn.AddRequest{ID: in.TransactionalID, Producer: txn.Producer{ID: in.ProducerID, Epoch: in.ProducerEpoch}, VerifyOnly: in.VerifyOnly}
		for _, t := range in.Topics {
			a.include(t.Topic, t.Partitions, nil)
		}
		a.refuseUnknown(h.cluster.Snapshot().Topics)
		h.startAddition(ctx, a)
	}
	return func(ctx context.Context) (kmsg.Response, error) {
		for i, in := range req.Transactions {
			one, codes := kmsg.AddPartitionsToTxnResponseTransaction{TransactionalID: in.TransactionalID}, h.finishAddition(ctx, req.Version, &list[i])
			for _, t := range in.Topics {
				out := kmsg.AddPartitionsToTxnResponseTransactionTopic{Topic: t.Topic}
				for _, n := range t.Partitions {
					out.Partitions, codes = append(out.Partitions, kmsg.AddPartitionsToTxnResponseTransactionTopicPartition{Partition: n, ErrorCode: codes[0]}), codes[1:]
				}
				one.Topics = append(one.Topics, out)
			}
			if list[i].reply.Err == nil && client.HasField(&in.UnknownTags, private.TagNumber) {
				client.SetTransactionNumber(&one.UnknownTags, list[i].reply.Number)
			}
			resp.Transactions = append(resp.Transactions, one)
		}
		return resp, nil
	}
}
