package api

import (
	"cmp"
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// AddOffsetsToTxn (key 25): adds a group's partition of __consumer_offsets to a producer's
// transaction, and begins it.
//
// Versions:
//
//	0-1  transaction and group in, error out
//	2    PRODUCER_FENCED
//	3    flexible
//	4    nothing in the encoding
const addOffsetsMax = 4

func (h *handlers) addOffsetsToTxn(_ context.Context, r *wire.Request) wire.Answer {
	req, may := r.Body.(*kmsg.AddOffsetsToTxnRequest), h.rightsOf(r)
	add := func(ctx context.Context) error {
		if err := cmp.Or(may.needTransaction(req.TransactionalID), may.need(access.Read, access.Group(req.Group))); err != nil {
			return err
		}
		p, err := h.opts.Transactions.PartitionOf(req.Group)
		if err != nil {
			return err
		}
		return h.opts.Transactions.Add(ctx, txn.AddRequest{ID: req.TransactionalID, Producer: txn.Producer{ID: req.ProducerID, Epoch: req.ProducerEpoch},
			Partitions: []txn.Partition{p}, Connected: r.Connected})(ctx).Err
	}
	return func(ctx context.Context) (kmsg.Response, error) {
		resp := kmsg.NewPtrAddOffsetsToTxnResponse()
		resp.ErrorCode = h.transactionCode(kmsg.AddOffsetsToTxn, req.Version >= knowsFenced, add(ctx))
		return resp, nil
	}
}
