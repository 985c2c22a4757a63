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
)

// TxnOffsetCommit (key 28): stores offsets of a group that count only if a transaction commits.
//
// The group's coordinator first verifies the transaction, as Produce does. Partitions and members are
// checked as in OffsetCommit, but a rebalance is no obstacle, and a commit that names no member,
// instance or generation always passes.
//
// Versions:
//
//	0-1  transaction, group and offsets in, an error for each partition out
//	2    leader epoch
//	3    flexible; generation, member and instance (KIP-447)
//	4    TRANSACTION_ABORTABLE
//	5    adds the group to the transaction (KIP-890)
//	6    topic ids in place of names; STALE_MEMBER_EPOCH and GROUP_ID_NOT_FOUND
const (
	txnCommitMax       = 6
	txnCommitAbortable = 4
	txnCommitAddsGroup = 5
	txnCommitTopicID   = 6
)

func (h *handlers) txnOffsetCommit(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.TxnOffsetCommitRequest)
	c, err := h.listCommits(r, asOffsetCommit(req), nil)
	if err != nil {
		return wire.Fail(fmt.Errorf("transactional offset commit: %w", err))
	}
	if denied := h.rightsOf(r).needTransaction(req.TransactionalID); denied != nil {
		for i := range c.list {
			c.list[i].Err = denied
		}
	}
	return func(ctx context.Context) (kmsg.Response, error) {
		var whole error
		if slices.ContainsFunc(c.list, func(c OffsetCommit) bool { return c.Err == nil || c.Err == kerr.OffsetMetadataTooLarge }) {
			whole = h.commitInTransaction(ctx, r, req, c.list)
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		h.confirmCommits(ctx, c.list)
		resp, rest := kmsg.NewPtrTxnOffsetCommitResponse(), c.list
		for _, t := range req.Topics {
			out := kmsg.TxnOffsetCommitResponseTopic{Topic: t.Topic, TopicID: t.TopicID}
			for _, p := range t.Partitions {
				err := rest[0].Err
				if whole != nil && (!final(err) || err == kerr.OffsetMetadataTooLarge) {
					err = whole
				}
				out.Partitions, rest = append(out.Partitions, kmsg.TxnOffsetCommitResponseTopicPartition{Partition: p.Partition, ErrorCode: h.txnCommitCode(req.Version, err)}), rest[1:]
			}
			if len(out.Partitions) > 0 {
				resp.Topics = append(resp.Topics, out)
			}
		}
		return resp, nil
	}
}

// asOffsetCommit returns a plain commit with the same group and offsets.
func asOffsetCommit(req *kmsg.TxnOffsetCommitRequest) *kmsg.OffsetCommitRequest {
	plain := &kmsg.OffsetCommitRequest{Version: offsetCommitEpoch, Group: req.Group}
	if req.Version >= txnCommitTopicID {
		plain.Version = offsetCommitTopicID
	}
	for _, t := range req.Topics {
		topic := kmsg.OffsetCommitRequestTopic{Topic: t.Topic, TopicID: t.TopicID}
		for _, p := range t.Partitions {
			topic.Partitions = append(topic.Partitions, kmsg.OffsetCommitRequestTopicPartition{Partition: p.Partition, Offset: p.Offset, LeaderEpoch: p.LeaderEpoch, Metadata: p.Metadata})
		}
		plain.Topics = append(plain.Topics, topic)
	}
	return plain
}

// commitInTransaction returns the error of the whole commit.
func (h *handlers) commitInTransaction(ctx context.Context, r *wire.Request, req *kmsg.TxnOffsetCommitRequest, list []OffsetCommit) error {
	if req.Group == "" {
		return kerr.InvalidGroupID
	}
	p, err := h.opts.Transactions.PartitionOf(req.Group)
	if err != nil {
		return err
	}
	asked := time.Now()
	reply := h.verify(ctx, r, txn.AddRequest{ID: req.TransactionalID, Producer: txn.Producer{ID: req.ProducerID, Epoch: req.ProducerEpoch},
		Partitions: []txn.Partition{p}, VerifyOnly: req.Version < txnCommitAddsGroup})
	switch {
	case reply.Err == kerr.ConcurrentTransactions || mayPass(reply.Err): // every client repeats the request after this code
		return kerr.CoordinatorNotAvailable
	case reply.Err != nil:
		return reply.Err
	case reply.Lacks(p):
		return partition.ErrNotInTransaction
	}
	return h.opts.Offsets.Commit(&OffsetCommitRequest{
		Group: req.Group, Member: req.MemberID, Instance: req.InstanceID, Generation: req.Generation, Joined: req.Generation >= 0,
		Retention: -1, ClientID: r.ClientID, Version: offsetCommitEpoch, Commits: list,
		Transaction: &txn.Verified{ProducerID: req.ProducerID, Number: reply.Number, Asked: asked},
	})(ctx)
}

func (h *handlers) txnCommitCode(version int16, err error) int16 {
	if version < txnCommitTopicID && (err == kerr.StaleMemberEpoch || err == kerr.GroupIDNotFound) {
		return kerr.IllegalGeneration.Code
	}
	return h.transactionCode(kmsg.TxnOffsetCommit, false, outsideTransaction(err, version >= txnCommitAbortable))
}
