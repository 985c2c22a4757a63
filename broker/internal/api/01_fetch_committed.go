package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/partition"
)

// With read_committed, a fetch gets only batches below the last stable offset, and waits for
// that offset. Aborted batches are sent like any other. The response lists their transactions,
// and the client drops a listed producer's batches from the first offset up to its abort marker.

// nextRegion returns the batches after those in the response, and their aborted transactions.
func (f *fetching) nextRegion(part *fetchPart, maxBytes int) (partition.Region, []partition.Aborted, error) {
	t, ok := partition.TransactionsOf(part.p)
	if !ok || !f.committed {
		region, err := part.p.Region(part.next, maxBytes)
		return region, nil, err
	}
	region, c, err := t.CommittedRegion(part.next, maxBytes)
	part.held = 0
	if region == nil {
		part.held = c.Durable
	}
	return region, c.Aborted, err
}

// awaited is the offset that the high watermark must pass before there can be more to read.
func (part *fetchPart) awaited() int64 { return max(part.next, part.held) }

// listAborted adds the aborted transactions of the last region to the response.
//
// If one has its marker beyond the region, the response takes no further region. That would
// list the transaction again, or lack the marker after a compaction. Either makes a client
// drop committed records.
func (part *fetchPart) listAborted(aborted []partition.Aborted) {
	for _, a := range aborted {
		if a.First >= part.next { // withoutZstd has shortened the region
			continue
		}
		part.out.AbortedTransactions = append(part.out.AbortedTransactions,
			kmsg.FetchResponseTopicPartitionAbortedTransaction{ProducerID: a.ProducerID, FirstOffset: a.First})
		part.midAbort = part.midAbort || a.Marker >= part.next
	}
}
