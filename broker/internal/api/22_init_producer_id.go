package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// InitProducerId (key 22): gives an idempotent or transactional producer its id.
//
// An idempotent producer gets an id that nobody has had, with epoch 0. A producer that
// names its id and epoch (version 3) wants its epoch bumped, after an error that
// left it in doubt; a new id serves that as well, and needs no memory of the old.
// With --kafka the id comes from Kafka.
//
// A request with a transactional id goes to its coordinator; see txn.Machine.Init.
//
// Versions:
//
//	0-1  transactional id and timeout in, id and epoch out
//	2    flexible
//	3    the producer's id and epoch in the request
//	4    PRODUCER_FENCED
//	5    nothing in the encoding
const (
	initProducerIDMin    = 0
	initProducerIDMax    = 5
	initProducerIDFenced = 4
)

func (h *handlers) registerInitProducerID(srv *wire.Server) {
	srv.Register(int16(kmsg.InitProducerID), initProducerIDMin, initProducerIDMax, h.initProducerID)
}

func (h *handlers) initProducerID(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.InitProducerIDRequest)
	resp := kmsg.NewPtrInitProducerIDResponse()
	resp.ProducerID, resp.ProducerEpoch = -1, -1
	if may := h.rightsOf(r); req.TransactionalID != nil {
		resp.ErrorCode = h.code(may.needTransaction(*req.TransactionalID))
	} else if !may.acls.GrantsAny(may.client, access.Write, access.TypeTopic) {
		resp.ErrorCode = h.code(may.need(access.IdempotentWrite, access.Cluster()))
	}
	switch {
	case resp.ErrorCode != 0:
		return wire.Ready(resp)
	case req.TransactionalID != nil && *req.TransactionalID == "":
		resp.ErrorCode = kerr.InvalidRequest.Code
		return wire.Ready(resp)
	case req.TransactionalID != nil && h.opts.Transactions == nil:
		resp.ErrorCode = h.code(h.refuseTransaction(r, *req.TransactionalID))
		return wire.Ready(resp)
	case (req.ProducerID < 0) != (req.ProducerEpoch < 0): // one without the other
		resp.ErrorCode = kerr.InvalidRequest.Code
		return wire.Ready(resp)
	case req.TransactionalID != nil:
		return h.initTransactional(req, resp)
	}
	return func(ctx context.Context) (kmsg.Response, error) {
		wait, cancel := context.WithTimeout(ctx, registryWait)
		defer cancel()
		id, epoch, err := h.producerID(wait)
		switch {
		case err == nil:
			resp.ProducerID, resp.ProducerEpoch = id, epoch
		case ctx.Err() != nil:
			return nil, context.Cause(ctx)
		default:
			resp.ErrorCode = h.codeFor(kmsg.InitProducerID, req.Version, err, "request", "init_producer_id")
		}
		return resp, nil
	}
}

func (h *handlers) initTransactional(req *kmsg.InitProducerIDRequest, resp *kmsg.InitProducerIDResponse) wire.Answer {
	return func(ctx context.Context) (kmsg.Response, error) {
		reply := h.opts.Transactions.Init(ctx, txn.InitRequest{ID: *req.TransactionalID, TimeoutMs: req.TransactionTimeoutMillis,
			Producer: txn.Producer{ID: req.ProducerID, Epoch: req.ProducerEpoch}})
		if reply.Err == nil {
			resp.ProducerID, resp.ProducerEpoch = reply.Producer.ID, reply.Producer.Epoch
		}
		resp.ErrorCode = h.transactionCode(kmsg.InitProducerID, req.Version >= initProducerIDFenced, reply.Err)
		return resp, nil
	}
}
