package api

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// Transactions is the transaction coordinator. As in Offsets, a method that returns a function
// starts the request, and the function waits until the result is durable.
type Transactions interface {
	// These serve the transactional ids that this daemon coordinates.
	Init(ctx context.Context, req txn.InitRequest) txn.Reply
	Add(ctx context.Context, req txn.AddRequest) (wait func(context.Context) txn.Reply)
	End(ctx context.Context, req txn.EndRequest) txn.Reply
	Describe(ctx context.Context, id string) (wait func(context.Context) (txn.Transaction, error))
	List(ctx context.Context) ([]*txn.Transaction, error)

	// Verify is Add for partitions of this daemon, wherever the id is coordinated.
	Verify(ctx context.Context, req txn.AddRequest) txn.Reply
	// WriteMarker ends a transaction in partitions of this daemon. Each has its own error.
	WriteMarker(m partition.Marker, list []txn.Partition) (wait func(context.Context) []error)
	// PartitionOf returns the partition that holds a group's offsets.
	PartitionOf(group string) (txn.Partition, error)
}

func (h *handlers) registerTransactions(srv *wire.Server) {
	for _, r := range []struct {
		key      kmsg.Key
		min, max int16
		handler  wire.Handler
	}{
		{kmsg.AddPartitionsToTxn, 0, addPartitionsMax, h.addPartitionsToTxn},
		{kmsg.AddOffsetsToTxn, 0, addOffsetsMax, h.addOffsetsToTxn},
		{kmsg.EndTxn, 0, endTxnMax, h.endTxn},
		{kmsg.WriteTxnMarkers, writeMarkersMin, writeMarkersMax, h.writeTxnMarkers},
		{kmsg.TxnOffsetCommit, 0, txnCommitMax, h.txnOffsetCommit},
		{kmsg.DescribeTransactions, 0, 0, h.describeTransactions},
		{kmsg.ListTransactions, 0, listTransactionsMax, h.listTransactions},
	} {
		if h.opts.Transactions == nil {
			srv.Decline(int16(r.key), h.whyNoTransactions())
		} else {
			srv.Register(int16(r.key), r.min, r.max, r.handler)
		}
	}
}

func (h *handlers) whyNoTransactions() string {
	if h.opts.Kafka.Producer != nil {
		return "transactions are not supported by a Muster daemon with --kafka: connect the transactional producer to Kafka itself"
	}
	return "transactions are not supported"
}

// refuseTransaction answers a transactional producer if there is no coordinator. Every client gives
// up after TRANSACTIONAL_ID_AUTHORIZATION_FAILED, but Java's shows the message only beside a code
// that it does not expect. Some show none, so the log has it too.
func (h *handlers) refuseTransaction(r *wire.Request, id string) error {
	h.refusedTransactions.Do(func() {
		h.opts.Logger.Warn(h.whyNoTransactions(), "transactional_id", fmt.Sprintf("%.256s", id), "remote", r.Remote)
	})
	code := kerr.TransactionalIDAuthorizationFailed
	if strings.HasPrefix(r.Software, "apache-kafka-java") {
		code = kerr.InvalidRequest
	}
	return refuse(code, "%s (transactional id %.256q)", h.whyNoTransactions(), id)
}

// needTransaction is need for the requests of a transactional producer.
func (may rights) needTransaction(id string) error {
	return may.need(access.Write, access.TransactionalID(id))
}

// knowsFenced is the first version of AddPartitionsToTxn, AddOffsetsToTxn and EndTxn with PRODUCER_FENCED.
const knowsFenced = 2

// transactionCode is codeFor for the requests of a transactional producer to a coordinator.
func (h *handlers) transactionCode(key kmsg.Key, hasFenced bool, err error) int16 {
	switch {
	case err == nil:
		return 0
	case err == kerr.ProducerFenced && !hasFenced:
		return kerr.InvalidProducerEpoch.Code
	}
	return h.codeFor(kmsg.EndTxn, 0, err, "request", key.Name())
}

// verify asks the coordinator whether partitions are in a transaction, or has it add them. It
// retries for a moment while the coordinator moves. It does not repeat a mere verification of a
// transaction that has ended, or a late write could join the next one.
func (h *handlers) verify(ctx context.Context, r *wire.Request, req txn.AddRequest) txn.Reply {
	for {
		reply := h.opts.Transactions.Verify(ctx, req)
		again := mayPass(reply.Err) || reply.Err == kerr.ConcurrentTransactions && !req.VerifyOnly
		if !again || !backOff(ctx, r, coordinatorStartWait) {
			return reply
		}
	}
}

// mayPass reports whether err is a failure that a retry can overcome.
func mayPass(err error) bool {
	if err == nil {
		return false
	}
	kind, passing := failureOf(err)
	return passing && kind != unexpected
}

// outsideTransaction gives a write outside its transaction the code of newer versions.
func outsideTransaction(err error, hasAbortable bool) error {
	if hasAbortable && errors.Is(err, partition.ErrNotInTransaction) {
		return refuse(kerr.TransactionAbortable, "the partition is not part of the producer's transaction")
	}
	return err
}

// maxTransactionsAtOnce bounds the operations that one request queues at the coordinator, whose
// queues are shared with all other clients.
const maxTransactionsAtOnce = 1000
