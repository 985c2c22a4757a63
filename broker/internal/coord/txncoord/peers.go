package txncoord

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/kafka/txnrecord"
)

var (
	errNoAnswer   = fmt.Errorf("%w: ask the other daemon", kerr.CoordinatorNotAvailable)
	errIncomplete = fmt.Errorf("%w: its response is incomplete", errNoAnswer)
)

// addAt is Add on another daemon.
func (c *Coordinator) addAt(ctx context.Context, to api.Broker, add txn.AddRequest) txn.Reply {
	type topic = kmsg.AddPartitionsToTxnRequestTransactionTopic
	one := kmsg.AddPartitionsToTxnRequestTransaction{TransactionalID: add.ID, ProducerID: add.Producer.ID, ProducerEpoch: add.Producer.Epoch, VerifyOnly: add.VerifyOnly,
		Topics: txnrecord.ByTopic(add.Partitions, func(name string, numbers []int32) topic { return topic{Topic: name, Partitions: numbers} })}
	one.UnknownTags.Set(private.TagNumber, nil)
	res, err := c.peers.Request(ctx, to, &kmsg.AddPartitionsToTxnRequest{Transactions: []kmsg.AddPartitionsToTxnRequestTransaction{one}})
	if err == nil {
		err = kerr.ErrorForCode(res.(*kmsg.AddPartitionsToTxnResponse).ErrorCode)
	}
	if err != nil {
		return txn.Reply{Err: fmt.Errorf("%w: %w", errNoAnswer, err)}
	}
	answers := res.(*kmsg.AddPartitionsToTxnResponse).Transactions
	if len(answers) != 1 {
		return txn.Reply{Err: errIncomplete}
	}
	var missing []txn.Partition
	for _, t := range answers[0].Topics {
		for _, part := range t.Partitions {
			switch err := kerr.ErrorForCode(part.ErrorCode); err {
			case nil:
			case kerr.TransactionAbortable:
				missing = append(missing, txn.Partition{Topic: t.Topic, Number: part.Partition})
			case kerr.UnknownTopicOrPartition, kerr.OperationNotAttempted:
				return txn.Reply{Err: kerr.CoordinatorLoadInProgress} // it has not yet seen a new topic
			default:
				return txn.Reply{Err: err}
			}
		}
	}
	number, ok := client.TransactionNumber(&answers[0].UnknownTags)
	if !ok {
		return txn.Reply{Err: errIncomplete}
	}
	slices.SortFunc(missing, txn.Partition.Compare)
	return txn.Reply{Number: number, Missing: missing}
}

// writeMarkerAt is WriteMarker on another daemon. list is sorted.
func (c *Coordinator) writeMarkerAt(ctx context.Context, to api.Broker, m partition.Marker, list []txn.Partition) []error {
	type topic = kmsg.WriteTxnMarkersRequestMarkerTopic
	one := kmsg.WriteTxnMarkersRequestMarker{ProducerID: m.ProducerID, ProducerEpoch: m.ProducerEpoch, Committed: m.Commit,
		Topics: txnrecord.ByTopic(list, func(name string, numbers []int32) topic { return topic{Topic: name, Partitions: numbers} })}
	client.SetTransactionNumber(&one.UnknownTags, m.Number)
	res, err := c.peers.Request(ctx, to, &kmsg.WriteTxnMarkersRequest{Markers: []kmsg.WriteTxnMarkersRequestMarker{one}})
	if err != nil {
		return slices.Repeat([]error{err}, len(list))
	}
	errs := slices.Repeat([]error{errIncomplete}, len(list))
	for _, marker := range res.(*kmsg.WriteTxnMarkersResponse).Markers {
		for _, t := range marker.Topics {
			for _, part := range t.Partitions {
				if i, found := slices.BinarySearchFunc(list, txn.Partition{Topic: t.Topic, Number: part.Partition}, txn.Partition.Compare); found {
					errs[i] = kerr.ErrorForCode(part.ErrorCode)
				}
			}
		}
	}
	return errs
}
