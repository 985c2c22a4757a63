package api

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/wire"
)

// EndTxn (key 26): commits or aborts a transaction.
//
// It is answered when the decision is durable and, unless that takes over a second, the markers too.
// Before version 5, a delayed request looks like one for the next transaction. Its connection is
// therefore closed if the producer has added partitions on a newer one.
//
// Versions:
//
//	0-1  transaction and outcome in, error out
//	2    PRODUCER_FENCED
//	3    flexible
//	4    nothing in the encoding
//	5    raises the epoch, and returns the producer's next id and epoch (KIP-890)
const (
	endTxnMax         = 5
	endTxnRaisesEpoch = 5
)

func (h *handlers) endTxn(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.EndTxnRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		reply := txn.Reply{Err: h.rightsOf(r).needTransaction(req.TransactionalID)}
		if reply.Err == nil {
			reply = h.opts.Transactions.End(ctx, txn.EndRequest{ID: req.TransactionalID, Producer: txn.Producer{ID: req.ProducerID, Epoch: req.ProducerEpoch},
				Commit: req.Commit, RaiseEpoch: req.Version >= endTxnRaisesEpoch, Connected: r.Connected})
		}
		resp := kmsg.NewPtrEndTxnResponse()
		switch reply.Err {
		case nil:
			resp.ProducerID, resp.ProducerEpoch = reply.Producer.ID, reply.Producer.Epoch
		case txn.ErrOldConnection:
			return nil, fmt.Errorf("end the transaction of %.256q: %w", req.TransactionalID, reply.Err)
		default:
			resp.ErrorCode = h.transactionCode(kmsg.EndTxn, req.Version >= knowsFenced, reply.Err)
		}
		return resp, nil
	}
}
