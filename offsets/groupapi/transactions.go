package groupapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

// A Transaction is the state of a transactional id at its coordinator.
type Transaction struct {
	ID         string
	ProducerID int64
	State      string // in Kafka's words, such as Ongoing or PrepareCommit
	Start      time.Time
	Timeout    time.Duration
	Partitions []registry.TopicPartition // that still need a marker
}

// Decided reports whether the transaction only lacks some of its markers.
func (t Transaction) Decided() bool { return strings.HasPrefix(t.State, "Prepare") }

// Transactions describes the unfinished transactions of the producers, or of all if none is named,
// sorted by id. If a coordinator fails, it returns those of the others with an error. It does not retry.
func (c *Client) Transactions(ctx context.Context, producers ...int64) (all []Transaction, err error) {
	m, err := c.cluster.Metadata(ctx, client.OffsetsTopic)
	if err != nil {
		return nil, fmt.Errorf("list transactions: %w", err)
	}
	work, errs := map[client.Node][]int64{}, []error{m.MissingCoordinators()}
	for _, node := range m.Nodes {
		work[node] = producers
	}
	askEach(ctx, c, work, func(b *client.Broker, producers []int64) ([]Transaction, error) {
		return transactionsOf(ctx, b, producers)
	}, func(_ []int64, list []Transaction, err error) {
		all, errs = append(all, list...), append(errs, err)
	})
	slices.SortFunc(all, func(a, b Transaction) int { return cmp.Compare(a.ID, b.ID) })
	if err = client.JoinErrors(errs...); err != nil {
		err = fmt.Errorf("list transactions: %w", err)
	}
	return all, err
}

func transactionsOf(ctx context.Context, b *client.Broker, producers []int64) (list []Transaction, err error) {
	req := kmsg.NewPtrListTransactionsRequest()
	req.StateFilters, req.ProducerIDFilters = []string{"Ongoing", "PrepareCommit", "PrepareAbort"}, producers
	listed, err := req.RequestWith(ctx, b)
	if err != nil {
		return nil, err
	}
	failed := kerr.ErrorForCode(listed.ErrorCode)
	for part := range slices.Chunk(listed.TransactionStates, describeBatch) {
		describe := kmsg.NewPtrDescribeTransactionsRequest()
		for _, s := range part {
			describe.TransactionalIDs = append(describe.TransactionalIDs, s.TransactionalID)
		}
		res, err := describe.RequestWith(ctx, b)
		if err != nil {
			return list, err
		}
		for _, s := range res.TransactionStates {
			if err := kerr.ErrorForCode(s.ErrorCode); err != nil && !errors.Is(err, kerr.TransactionalIDNotFound) {
				failed = err
			}
			if s.ErrorCode != 0 || !slices.Contains(req.StateFilters, s.State) {
				continue
			}
			t := Transaction{ID: s.TransactionalID, ProducerID: s.ProducerID, State: s.State,
				Start: time.UnixMilli(s.StartTimestamp), Timeout: time.Duration(s.TimeoutMillis) * time.Millisecond}
			for _, topic := range s.Topics {
				for _, n := range topic.Partitions {
					t.Partitions = append(t.Partitions, registry.TopicPartition{Topic: topic.Topic, Number: n})
				}
			}
			list = append(list, t)
		}
	}
	return list, failed
}

// An OpenTransaction is a transaction as a partition or a group sees it.
type OpenTransaction struct {
	ProducerID int64         `json:"producer_id"` // -1 if it is unknown
	Since      time.Time     `json:"since"`
	Age        time.Duration `json:"-"` // when the broker answered, by its own clock
	// InKafka reports that the Kafka behind the daemons has the transaction. Since is then
	// when the caller first saw it.
	InKafka bool `json:"in_kafka,omitempty"`

	// [Client.Identify] sets the rest.
	ID        string `json:"transactional_id,omitempty"`
	TimeoutMs int64  `json:"timeout_ms,omitempty"`
	Decided   bool   `json:"decided,omitempty"` // see [Transaction.Decided]
}

const noProducer = -1

func openTransaction(o private.Open) *OpenTransaction {
	return &OpenTransaction{ProducerID: o.Producer, Since: time.UnixMilli(o.SinceMs).UTC(), Age: time.Duration(o.AgeMs) * time.Millisecond}
}

// Identify adds what the coordinators tell of the transactions.
func (c *Client) Identify(ctx context.Context, list ...*OpenTransaction) {
	var producers []int64
	byProducer := map[int64][]*OpenTransaction{}
	for _, t := range list {
		if t.ProducerID == noProducer || t.InKafka {
			continue
		}
		if byProducer[t.ProducerID] == nil {
			producers = append(producers, t.ProducerID)
		}
		byProducer[t.ProducerID] = append(byProducer[t.ProducerID], t)
	}
	if len(producers) == 0 {
		return
	}
	found, _ := c.Transactions(ctx, producers...) // the others keep their producer id as a name
	for _, known := range found {
		for _, t := range byProducer[known.ProducerID] {
			t.ID, t.TimeoutMs, t.Decided = known.ID, known.Timeout.Milliseconds(), known.Decided()
		}
	}
}

// maxShownID is how many bytes of a transactional id a sentence has.
const maxShownID = 200

// Producer names the producer in a sentence.
func (t OpenTransaction) Producer() string {
	switch {
	case t.ID != "":
		return fmt.Sprintf("producer %q", safetext.Abridge(t.ID, maxShownID))
	case t.ProducerID == noProducer:
		return "an unknown producer"
	}
	return fmt.Sprint("producer id ", t.ProducerID)
}

// Remedy says what ends the transaction.
func (t OpenTransaction) Remedy() string {
	switch {
	case t.Decided:
		return "it is decided, and ends when its markers are written"
	case t.ID != "":
		return fmt.Sprintf("restart that producer, or wait for its timeout of %v", time.Duration(t.TimeoutMs)*time.Millisecond)
	case t.InKafka || t.ProducerID == noProducer:
		return "wait for its timeout, or find it with kafka-transactions.sh list at Kafka"
	}
	return "no coordinator reports it: either its coordinator does not answer, or it hangs"
}
