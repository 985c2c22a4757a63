package partition

import (
	"context"

	"github.com/muster-io/muster/broker/internal/storage"
)

type (
	// Verification is what the coordinator has said about a transactional batch.
	Verification = storage.Verification
	// Marker ends a producer's transaction in one partition.
	Marker = storage.Marker
	// TransactionState describes what readers see of a partition at one moment.
	TransactionState = storage.TransactionState
	// Aborted is an aborted transaction that had records in a partition.
	Aborted = storage.Aborted
	// Committed is what a read_committed reader needs beside its batches.
	Committed = storage.Committed
)

// NoNumber is the number of a marker that comes from an operator's tool. It can only abort.
const NoNumber = storage.NoNumber

// ErrNotInTransaction refuses a batch that would open a transaction unverified, or whose
// transaction has ended since it was verified. It wraps kerr.InvalidTxnState.
var ErrNotInTransaction = storage.ErrNotInTransaction

// Later reports whether transaction number a is after b. Numbers compare modulo 2^31.
func Later(a, b int32) bool { return storage.Later(a, b) }

// Transactional is what a Partition with transactions can do in addition.
type Transactional interface {
	// InTransaction reports whether a producer has an open transaction with this epoch. Its
	// batches then need no verification.
	InTransaction(producerID int64, epoch int16) bool

	// AppendInTransaction is Append for one transactional batch, which Append refuses. It
	// checks the epoch, then the transaction, then for a duplicate, then the sequence.
	AppendInTransaction(batches []byte, v Verification) (Appended, error)

	// Missed notes that the caller has refused a batch which its producer will send again.
	// The producer's later batches then cannot overtake it.
	Missed(batches []byte)

	// AppendMarker ends a transaction. A repeated marker writes nothing and succeeds, whatever
	// its epoch. Either is acknowledged only when AwaitSynced(ctx, next) has returned nil.
	AppendMarker(m Marker) (next int64, err error)

	// AwaitSynced is AwaitHighWatermark, but waits for the disk whatever the topic's flush
	// settings are.
	AwaitSynced(ctx context.Context, next int64) error

	// CommittedRegion is Region for batches below the last stable offset.
	CommittedRegion(offset int64, maxBytes int) (Region, Committed, error)

	// TransactionState returns the state that readers see.
	TransactionState() TransactionState

	// Markers returns the ascending offsets of the markers from an offset up to the high
	// watermark, at most the latest 1,000.
	Markers(from int64) []int64
}

var _ Transactional = (*Local)(nil)

// TransactionsOf returns p as a Transactional, or false if it cannot have transactions.
func TransactionsOf(p Partition) (Transactional, bool) {
	t, ok := p.(Transactional)
	return t, ok
}

// StateOf returns the TransactionState of any partition.
func StateOf(p Partition) TransactionState {
	if t, ok := TransactionsOf(p); ok {
		return t.TransactionState()
	}
	end := p.HighWatermark()
	return TransactionState{HighWatermark: end, Stable: end, RecordsEnd: end, OpenProducer: -1}
}

// ReadableEnd returns the offset up to which a client of an isolation level can read.
func ReadableEnd(p Partition, committed bool) int64 {
	if committed {
		return StateOf(p).Stable
	}
	return p.HighWatermark()
}

// InTransaction implements Transactional.
func (p *Local) InTransaction(producerID int64, epoch int16) bool {
	return p.log.InTransaction(producerID, epoch)
}

// AppendInTransaction implements Transactional.
func (p *Local) AppendInTransaction(batches []byte, v Verification) (Appended, error) {
	return p.appended(p.log.AppendInTransaction(batches, v, p.epoch, p.now().UnixMilli()))
}

// Missed implements Transactional.
func (p *Local) Missed(batches []byte) { p.log.Missed(batches) }

// AppendMarker implements Transactional.
func (p *Local) AppendMarker(m Marker) (next int64, err error) {
	next, err = p.log.AppendMarker(m, p.epoch, p.now().UnixMilli())
	return next, p.forClient(err)
}

// AwaitSynced implements Transactional.
func (p *Local) AwaitSynced(ctx context.Context, next int64) error {
	return p.forClient(p.log.AwaitSynced(ctx, next))
}

// CommittedRegion implements Transactional.
func (p *Local) CommittedRegion(offset int64, maxBytes int) (Region, Committed, error) {
	r, c, err := p.log.CommittedRegion(offset, maxBytes)
	if r == nil {
		return nil, c, p.forClient(err)
	}
	return r, c, nil
}

// TransactionState implements Transactional.
func (p *Local) TransactionState() TransactionState { return p.log.TransactionState() }

// Markers implements Transactional.
func (p *Local) Markers(from int64) []int64 { return p.log.Markers(from) }
