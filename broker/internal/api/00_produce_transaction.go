package api

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// A batch that opens a transaction in its partition needs the coordinator's word that a marker will
// follow. The connection's reader waits for that, which keeps the batches in order.

// transactionalWrites has the partitions of a Produce request that get a transactional batch.
type transactionalWrites map[txn.Partition]*transactionalWrite

type transactionalWrite struct {
	// log was looked up before the verification. A topic that was created since may get no marker.
	log          partition.Transactional
	producer     txn.Producer
	verification partition.Verification
	err          error
	repeated     bool // the client sends the batch again after err
}

// transactionalProducer returns the producer of a batch that belongs to a transaction.
func transactionalProducer(records []byte) (txn.Producer, bool) {
	if len(records) < recordbatch.HeaderSize || recordbatch.MagicOf(records) != recordbatch.Magic {
		return txn.Producer{}, false
	}
	var b recordbatch.Header
	b.Load(records)
	return txn.Producer{ID: b.ProducerID, Epoch: b.ProducerEpoch}, b.Attributes&(recordbatch.Transactional|recordbatch.Control) == recordbatch.Transactional
}

// verifyWrites asks the coordinator once for all partitions in which the producer has nothing open.
// refs are the topics of the request.
func (h *handlers) verifyWrites(ctx context.Context, r *wire.Request, req *kmsg.ProduceRequest, refs []topicRef) transactionalWrites {
	writes, add := transactionalWrites{}, txn.AddRequest{ID: *req.TransactionID, VerifyOnly: req.Version < produceAddsPartition}
	for i, ref := range refs {
		for _, in := range req.Topics[i].Partitions {
			key := txn.Partition{Topic: ref.name, Number: in.Partition}
			producer, transactional := transactionalProducer(in.Records)
			if !transactional || ref.err != nil || h.internal(ref.name) || writes[key] != nil {
				continue
			}
			w := &transactionalWrite{producer: producer}
			writes[key] = w
			w.log, w.err = h.transactionalLog(key)
			switch {
			case w.err != nil || w.log.InTransaction(producer.ID, producer.Epoch):
			case len(add.Partitions) > 0 && producer != add.Producer:
				w.err = errTwoProducers
			default:
				add.Producer, add.Partitions = producer, append(add.Partitions, key)
			}
		}
	}
	if len(add.Partitions) == 0 {
		return writes
	}
	reply := h.verify(ctx, r, add)
	for _, key := range add.Partitions {
		switch w := writes[key]; {
		case reply.Err == kerr.ConcurrentTransactions && !add.VerifyOnly:
			w.err, w.repeated = reply.Err, true
		case reply.Err == kerr.ConcurrentTransactions || mayPass(reply.Err): // producers know no errors of coordinators
			w.err, w.repeated = refuse(kerr.NotEnoughReplicas, "the transaction's coordinator cannot confirm the partition now"), true
		case reply.Err == kerr.ProducerFenced:
			w.err = kerr.InvalidProducerEpoch
		case reply.Err != nil:
			w.err = reply.Err
		case reply.Lacks(key):
			w.err = partition.ErrNotInTransaction
		default:
			w.verification = partition.Verification{Verified: true, Number: reply.Number, FromZero: !add.VerifyOnly}
		}
	}
	return writes
}

var errTwoProducers = fmt.Errorf("the transactional batches of a request must have one producer id and epoch: %w", kerr.InvalidProducerIDMapping)

func (h *handlers) transactionalLog(key txn.Partition) (partition.Transactional, error) {
	p, err := h.cluster.Partition(key.Topic, key.Number)
	if err != nil {
		return nil, err
	}
	if log, ok := partition.TransactionsOf(p); ok {
		return log, nil
	}
	return nil, kerr.UnsupportedForMessageFormat
}

// appendTo appends records to p, as part of a transaction if they belong to one.
func (writes transactionalWrites) appendTo(p partition.Partition, key txn.Partition, records []byte) (partition.Appended, error) {
	producer, transactional := transactionalProducer(records)
	if !transactional {
		return p.Append(records)
	}
	w := writes[key]
	switch {
	case w == nil:
		return partition.Appended{}, refuse(kerr.TransactionalIDAuthorizationFailed, "a transactional batch needs a transactional id in its request")
	case w.producer != producer: // the request names the partition twice
		return partition.Appended{}, errTwoProducers
	case w.err == nil:
		return w.log.AppendInTransaction(records, w.verification)
	case w.repeated: // the batches behind it must not overtake it
		w.log.Missed(records)
	}
	return partition.Appended{}, w.err
}
