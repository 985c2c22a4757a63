package client

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// ReadCommitted is the isolation level of Fetch and ListOffsets that ends at the last stable offset.
const ReadCommitted = 1

type abortedTransaction = kmsg.FetchResponseTopicPartitionAbortedTransaction

// Aborts finds the aborted batches in one partition of a Fetch response. Brokers send them at
// either isolation level.
type Aborts struct {
	ahead []abortedTransaction // by first offset
	open  map[int64]bool       // the producers whose aborted transaction has begun
}

// NewAborts returns the Aborts of a response's list, which it sorts.
func NewAborts(list []abortedTransaction) *Aborts {
	slices.SortFunc(list, func(a, b abortedTransaction) int { return cmp.Compare(a.FirstOffset, b.FirstOffset) })
	return &Aborts{list, map[int64]bool{}}
}

// Step takes the next batch, and reports whether it has aborted records.
func (a *Aborts) Step(h *recordbatch.Header) (aborted bool) {
	for len(a.ahead) > 0 && a.ahead[0].FirstOffset < h.Next() {
		a.open[a.ahead[0].ProducerID], a.ahead = true, a.ahead[1:]
	}
	if h.Attributes&recordbatch.Control != 0 {
		delete(a.open, h.ProducerID)
	}
	return h.Attributes&recordbatch.Transactional != 0 && a.open[h.ProducerID]
}
