package api

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/txnrecord"
)

// DescribeTransactions (key 65): the state of transactional ids that this daemon coordinates, with
// the partitions that still need a marker. There is only version 0.

// maxDescribedPartitions bounds a response. A request may name a large transaction many times.
const maxDescribedPartitions = 10 * txn.MaxPartitions

func (h *handlers) describeTransactions(_ context.Context, r *wire.Request) wire.Answer {
	req, may := r.Body.(*kmsg.DescribeTransactionsRequest), h.rightsOf(r)
	return func(ctx context.Context) (kmsg.Response, error) {
		resp, seen, repeated := kmsg.NewPtrDescribeTransactionsResponse(), map[string]bool{}, 0
		for ids := range slices.Chunk(req.TransactionalIDs, maxTransactionsAtOnce) {
			waits := make([]func(context.Context) (txn.Transaction, error), len(ids))
			for i, id := range ids {
				if denied := may.need(access.Describe, access.TransactionalID(id)); denied != nil {
					waits[i] = func(context.Context) (txn.Transaction, error) { return txn.Transaction{}, denied }
				} else {
					waits[i] = h.opts.Transactions.Describe(ctx, id)
				}
			}
			for i, id := range ids {
				t, err := waits[i](ctx)
				if seen[id] {
					repeated += len(t.Partitions)
				}
				if seen[id] && repeated > maxDescribedPartitions {
					err = kerr.InvalidRequest
				}
				seen[id] = true
				out := kmsg.DescribeTransactionsResponseTransactionState{TransactionalID: id}
				out.ErrorCode = h.codeFor(kmsg.DescribeTransactions, req.Version, err, "request", "describe_transactions")
				if err == nil {
					describeTransaction(&out, &t, may)
				}
				resp.TransactionStates = append(resp.TransactionStates, out)
			}
			if ctx.Err() != nil {
				return nil, context.Cause(ctx)
			}
		}
		return resp, nil
	}
}

func describeTransaction(out *kmsg.DescribeTransactionsResponseTransactionState, t *txn.Transaction, may rights) {
	type topic = kmsg.DescribeTransactionsResponseTransactionStateTopic
	out.State, out.TimeoutMillis, out.StartTimestamp = t.State.String(), t.TimeoutMs, t.StartedMs
	out.ProducerID, out.ProducerEpoch = t.Producer.ID, t.Producer.Epoch
	out.Topics = txnrecord.ByTopic(t.Partitions, func(name string, numbers []int32) topic { return topic{Topic: name, Partitions: numbers} })
	out.Topics = slices.DeleteFunc(out.Topics, func(t topic) bool { return !may.Sees(t.Topic) })
}
