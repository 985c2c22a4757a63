package storage

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// A coordinator numbers the transactions of each producer, and the log remembers the number
// of the last one that has ended. A batch or marker that was delayed on its way has no later
// number, so it can neither reopen its own transaction nor end the next one.

// NoNumber is the number of a marker that comes from an operator's tool. It can only abort.
const NoNumber = -1

// Later reports whether transaction number a is after b. Numbers compare modulo 2^31.
func Later(a, b int32) bool {
	distance := sequenceDistance(b, a)
	return distance > 0 && distance <= math.MaxInt32/2
}

// ErrNotInTransaction refuses a batch that would open a transaction without the
// coordinator's consent, or whose transaction has ended since the coordinator gave it.
var ErrNotInTransaction = fmt.Errorf("the partition is not in the producer's transaction: %w", kerr.InvalidTxnState)

// Verification is what the coordinator has said about a transactional batch. The zero value
// only lets a batch join a transaction that is open in the log.
type Verification struct {
	Verified bool  // the partition is in the producer's transaction
	Number   int32 // of that transaction
	FromZero bool  // an unknown producer must begin at sequence 0, as in KIP-890
}

// Marker ends a producer's transaction in one log.
type Marker struct {
	ProducerID    int64
	ProducerEpoch int16
	Commit        bool
	Number        int32 // of the transaction, from 0 on, or NoNumber
}

// TransactionState describes the durable part of a log at one moment.
type TransactionState struct {
	Used          bool // the log has had a transaction
	HighWatermark int64
	// Stable is the last stable offset: the first offset of the oldest open transaction, or
	// else the high watermark. It is never below the log's start.
	Stable       int64
	RecordsEnd   int64 // the offset after the last plain or committed record
	OpenProducer int64 // of the oldest open transaction, or -1
	// OpenSince is when that transaction began, in milliseconds by the caller's clock. After
	// a crash it may be when the log was opened.
	OpenSince int64
}

// transactionView is the part of a view that only logs with transactions have.
type transactionView struct {
	state   TransactionState // Stable may be below the log's start
	markers []int64
	aborts  []Aborted // of the active segment
}

// viewTransactions returns nil if the log has had no transaction. It is called with mu held.
func (l *Log) viewTransactions() *transactionView {
	if !l.producers.used {
		return nil
	}
	return &transactionView{state: l.producers.state(l.end.Load()), markers: l.producers.markers, aborts: l.aborts}
}

func (v *view) transactionState() TransactionState {
	if v.transactions == nil {
		return TransactionState{HighWatermark: v.durable, Stable: v.durable, RecordsEnd: v.durable, OpenProducer: -1}
	}
	return v.transactions.state
}

// TransactionState returns the state that readers see. It takes no lock.
func (l *Log) TransactionState() TransactionState {
	start := l.Start() // before the view, so that it is not beyond the high watermark
	state := l.view.Load().transactionState()
	state.Stable = max(state.Stable, start)
	return state
}

// Markers returns the ascending offsets of the durable markers from an offset on, at most
// the latest 1,000. Compaction or retention may have removed them since.
func (l *Log) Markers(from int64) []int64 {
	t := l.view.Load().transactions
	if t == nil {
		return nil
	}
	i, _ := slices.BinarySearch(t.markers, from)
	return slices.Clone(t.markers[i:])
}

// InTransaction reports whether a producer has an open transaction with this epoch.
func (l *Log) InTransaction(producerID int64, epoch int16) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	known := l.producers.byID[producerID]
	return known != nil && known.open && known.epoch == epoch
}

// AppendInTransaction is Append for one transactional batch.
func (l *Log) AppendInTransaction(b []byte, v Verification, leaderEpoch int32, now int64) (Appended, error) {
	return l.appendBatches(b, &v, leaderEpoch, now)
}

// Missed notes that the caller has refused a batch which its producer will send again. The
// producer's later batches then cannot overtake it.
func (l *Log) Missed(b []byte) {
	h, err := parseHeader(b)
	if err != nil || checkFields(&h) != nil {
		return // it will never be stored
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.producers.miss(&h)
}

// AppendMarker ends a transaction, whether or not it has records here. No setting of the
// topic applies to a marker. A repeated marker writes nothing and succeeds. In both cases the
// caller must pass next to AwaitSynced before it acknowledges the marker.
func (l *Log) AppendMarker(m Marker, leaderEpoch int32, now int64) (next int64, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.beginAppend(now); err != nil {
		return 0, err
	}
	repeated, err := l.producers.checkMarker(m)
	if err != nil {
		return 0, fmt.Errorf("append a marker to %s: %w", l.dir, err)
	}
	if repeated {
		return l.End(), nil // the first one may not be synced yet
	}
	record := recordbatch.Marker{Commit: m.Commit, CoordinatorEpoch: m.Number}
	h, b := record.Encode(m.ProducerID, m.ProducerEpoch, now)
	stored, err := l.store(b, []Header{Header(h)}, record, leaderEpoch, now)
	l.noteRoom(len(b), err)
	if err == nil && l.opts.Journal == nil {
		l.hurrySyncer() // the logs of a transaction sync at once, even if they are awaited in turn
	}
	return stored.Next, err
}

// AwaitSynced is AwaitDurable, but waits for the disk even if the log has a flush policy.
func (l *Log) AwaitSynced(ctx context.Context, next int64) error {
	if err := l.AwaitDurable(ctx, next); err != nil || l.opts.Journal != nil {
		return err
	}
	for l.synced.Load() < next {
		done, err := l.requestSync()
		if err != nil {
			return err
		}
		select {
		case <-done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
