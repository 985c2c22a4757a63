package txn

import (
	"fmt"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/txnrecord"
	"github.com/muster-io/muster/offsets"
)

const (
	// MaxIDBytes is the length of the longest transactional id, as in Kafka.
	MaxIDBytes = offsets.MaxString
	// MaxPartitions bounds a transaction, whose record is written again with each addition.
	MaxPartitions = 10_000
	// maxValueBytes keeps that record within a batch and an etcd request, even with many long names.
	maxValueBytes = 512 << 10

	// largeBytes is the memory from which a transaction's partitions or offsets count as large.
	largeBytes = 64 << 10
	// recordOverhead is about the memory of an id with its timer, or of an offset with its indexes.
	recordOverhead = 512
	// partitionOverhead is the size of a Partition.
	partitionOverhead = 24
)

// Kafka has none of these limits. Its clients report this code to the application.
var (
	errTooManyIDs = fmt.Errorf("transactional ids have used up their half of --transaction-max-memory-bytes; raise it, or lower --transactional-id-expiration-ms: %w",
		kerr.PolicyViolation)
	errNoMemory = fmt.Errorf("open transactions have used up --transaction-max-memory-bytes: %w", kerr.PolicyViolation)
	errTooLarge = fmt.Errorf("a transaction may have %d partitions, and %d KiB of their names: %w", MaxPartitions, maxValueBytes>>10, kerr.PolicyViolation)
)

// Memory is the estimated memory of the transactions that a daemon coordinates. New ids are refused
// from half of the limit and large transactions from three quarters, so that neither stops the
// producers that are running.
type Memory struct {
	Limit int64
	Used  atomic.Int64
}

// An Account is one partition's part of a Memory.
type Account struct {
	Memory    *Memory
	PerRecord int64 // what a record takes outside the machines

	charged int64
}

// Close returns the memory of machines that are out of use.
func (a *Account) Close() {
	a.Memory.Used.Add(-a.charged)
	a.charged = 0
}

// charge adds n records of a size.
func (a *Account) charge(n, size int64) {
	bytes := n * (size + a.PerRecord)
	a.charged += bytes
	a.Memory.Used.Add(bytes)
}

func (a *Account) admitsID() bool { return a.Memory.Used.Load() < a.Memory.Limit/2 }

// admits reports whether a transaction may grow from one size to another.
func (a *Account) admits(from, to int64) bool {
	limit := a.Memory.Limit
	if to > largeBytes {
		limit -= limit / 4
	}
	return a.Memory.Used.Load()+to-from <= limit
}

func sizeOf(t *Transaction) int64 {
	n := recordOverhead + 2*len(t.ID) + partitionOverhead*len(t.Partitions)
	for i, p := range t.Partitions {
		if i == 0 || p.Topic != t.Partitions[i-1].Topic {
			n += len(p.Topic)
		}
	}
	return int64(n)
}

func sizeOfPending(p *txnrecord.Pending) int64 {
	return int64(recordOverhead + len(p.Of.Group) + len(p.Of.Topic) + len(p.Commit.Metadata))
}
