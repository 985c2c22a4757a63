package txn

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/internal/kafka/txnrecord"
)

var (
	// ErrNeedsID asks the caller to repeat the request with an unused producer id.
	ErrNeedsID = errors.New("a new producer id is needed")
	// ErrOldConnection refuses an EndTxn that may belong to an earlier transaction. A client that is
	// still waiting for it repeats it on a new connection.
	ErrOldConnection = errors.New("the producer has continued on a newer connection")
)

// NoID stands for an unused producer id that the caller has not yet obtained.
const NoID = -1

// A Reply is the outcome of a request. It may be sent once its Result is durable.
type Reply struct {
	Err      error
	Producer Producer // of Init and End: how the client continues
	Number   int32    // of Add
	// Missing has the partitions that an Add with VerifyOnly has not found, sorted.
	Missing []Partition
}

// Lacks reports whether p is in Missing.
func (r *Reply) Lacks(p Partition) bool { return contains(r.Missing, p) }

func contains(sorted []Partition, p Partition) bool {
	_, found := slices.BinarySearchFunc(sorted, p, Partition.Compare)
	return found
}

// unchanged returns a reply that needs no record. It still waits for those that it is based on.
func unchanged(r Reply) (Reply, coordinator.Result) { return r, coordinator.Result{Barrier: true} }

func refuse(err error) (Reply, coordinator.Result) { return unchanged(Reply{Err: err}) }

// CheckID refuses a transactional id that cannot exist. Requests must have passed it.
func CheckID(id string) error {
	if id == "" || len(id) > MaxIDBytes {
		return fmt.Errorf("a transactional id has 1 to %d bytes, not %d: %w", MaxIDBytes, len(id), kerr.InvalidRequest)
	}
	return nil
}

// InitRequest is InitProducerId.
type InitRequest struct {
	ID        string
	TimeoutMs int32
	Producer  Producer // that the client has been so far; a negative id for none
}

// Init gives the id to a producer, and fences all earlier ones. It aborts an open transaction, and
// answers CONCURRENT_TRANSACTIONS until that is complete.
func (m *Machine) Init(req InitRequest, unusedID int64, now time.Time) (Reply, coordinator.Result) {
	e, successor := m.ids[req.ID], req.Producer.ID < 0
	t := Transaction{ID: req.ID, Previous: txnrecord.NoProducer()}
	switch {
	case req.TimeoutMs <= 0 || int64(req.TimeoutMs) > m.cfg.MaxTimeout.Milliseconds():
		return refuse(kerr.InvalidTransactionTimeout)
	case e == nil && !m.memory.admitsID():
		return refuse(errTooManyIDs)
	case e == nil:
	case !successor && !m.isCurrent(e, req.Producer) && (req.Producer != e.Previous || e.State == txnrecord.Ongoing):
		return refuse(kerr.ProducerFenced)
	case e.State.Preparing():
		return refuse(kerr.ConcurrentTransactions)
	case successor:
		t = raiseEpoch(e.Transaction)
		t.Previous = txnrecord.NoProducer()
	case req.Producer == e.Producer:
		t = raiseEpoch(e.Transaction)
	default: // a repetition
		t = e.Transaction
	}
	if t.State == txnrecord.Ongoing {
		return Reply{Err: kerr.ConcurrentTransactions}, m.write(decide(t, false, txnrecord.ByInit), now)
	}
	t.State, t.TimeoutMs, t.StartedMs = txnrecord.Empty, req.TimeoutMs, -1
	if e == nil || t.Producer.Epoch > m.maxEpoch {
		return m.renew(t, unusedID, now)
	}
	return Reply{Producer: t.Producer}, m.write(t, now)
}

// renew writes a record that needs no markers with a new producer id.
func (m *Machine) renew(t Transaction, unusedID int64, now time.Time) (Reply, coordinator.Result) {
	if unusedID == NoID {
		return refuse(ErrNeedsID)
	}
	t.Producer = Producer{ID: unusedID}
	return Reply{Producer: t.Producer}, m.write(t, now)
}

func raiseEpoch(t Transaction) Transaction {
	t.Previous = t.Producer
	t.Producer.Epoch = min(t.Producer.Epoch, math.MaxInt16-1) + 1
	return t
}

// decide ends a transaction. One without partitions is complete at once.
func decide(t Transaction, commit bool, cause txnrecord.Cause) Transaction {
	t.Cause = cause
	switch {
	case len(t.Partitions) == 0:
		t.State = completeState(commit)
	case commit:
		t.State = txnrecord.PrepareCommit
	default:
		t.State = txnrecord.PrepareAbort
	}
	return t
}

func completeState(commit bool) txnrecord.State {
	if commit {
		return txnrecord.CompleteCommit
	}
	return txnrecord.CompleteAbort
}

func (m *Machine) isCurrent(e *entry, p Producer) bool {
	return p == e.Producer && p.Epoch <= m.maxEpoch
}

// checkProducer refuses any but the current producer of an entry, which may be nil.
func (m *Machine) checkProducer(e *entry, p Producer) error {
	switch {
	case e == nil || p.ID != e.Producer.ID && (p.ID < 0 || p.ID != e.Previous.ID):
		return kerr.InvalidProducerIDMapping
	case !m.isCurrent(e, p):
		return kerr.ProducerFenced
	}
	return nil
}

// AddRequest is AddPartitionsToTxn or AddOffsetsToTxn.
type AddRequest struct {
	ID         string
	Producer   Producer
	Partitions []Partition
	VerifyOnly bool
	Connected  time.Time // of the producer's own connection; zero if a partition's leader asks
}

// Add adds all partitions or none, and begins a transaction if none is open.
func (m *Machine) Add(req AddRequest, now time.Time) (Reply, coordinator.Result) {
	e := m.ids[req.ID]
	if err := m.checkProducer(e, req.Producer); err != nil {
		return refuse(err)
	}
	if e.State.Preparing() {
		return refuse(kerr.ConcurrentTransactions)
	}
	if req.Connected.After(e.connected) {
		e.connected = req.Connected
	}
	t := e.Transaction
	missing := slices.DeleteFunc(slices.Clone(req.Partitions), func(p Partition) bool { return contains(t.Partitions, p) })
	slices.SortFunc(missing, Partition.Compare)
	if req.VerifyOnly || len(missing) == 0 && t.State == txnrecord.Ongoing {
		return unchanged(Reply{Number: t.Number, Missing: missing})
	}
	if t.State != txnrecord.Ongoing {
		t.State, t.StartedMs, t.Number = txnrecord.Ongoing, now.UnixMilli(), (t.Number+1)&math.MaxInt32
	}
	t.Partitions = slices.Concat(t.Partitions, slices.Compact(missing))
	slices.SortFunc(t.Partitions, Partition.Compare)
	switch result := m.write(t, now); {
	case len(t.Partitions) > MaxPartitions || len(result.Records[0].Value) > maxValueBytes:
		return refuse(errTooLarge)
	case !m.memory.admits(sizeOf(&e.Transaction), sizeOf(&t)):
		return refuse(errNoMemory)
	default:
		return Reply{Number: t.Number}, result
	}
}

// EndRequest is EndTxn.
type EndRequest struct {
	ID         string
	Producer   Producer
	Commit     bool
	RaiseEpoch bool // the second protocol (KIP-890)
	Connected  time.Time
}

// End decides a transaction.
func (m *Machine) End(req EndRequest, unusedID int64, now time.Time) (Reply, coordinator.Result) {
	e := m.ids[req.ID]
	ended := e != nil && e.State != txnrecord.Empty && e.State != txnrecord.Ongoing
	if ended && req.RaiseEpoch && req.Producer.ID >= 0 && req.Producer == e.Previous {
		return m.endAgain(e, req, unusedID, now)
	}
	if err := m.checkProducer(e, req.Producer); err != nil {
		return refuse(err)
	}
	t := e.Transaction
	switch {
	case ended && !req.RaiseEpoch:
		return m.endAgain(e, req, unusedID, now)
	case e.State.Preparing():
		return refuse(kerr.ConcurrentTransactions)
	case e.State != txnrecord.Ongoing && (req.Commit || !req.RaiseEpoch):
		return refuse(kerr.InvalidTxnState)
	case e.State != txnrecord.Ongoing: // the client cannot know whether a write has begun one
		t.StartedMs = now.UnixMilli()
	case !req.RaiseEpoch && req.Connected.Before(e.connected):
		return refuse(ErrOldConnection)
	}
	if req.RaiseEpoch {
		t = raiseEpoch(t)
	}
	reply := Reply{Producer: t.Producer}
	if t.Producer.Epoch > m.maxEpoch { // the repetition gets a new producer id, after the markers of this one
		reply = Reply{Err: kerr.ConcurrentTransactions}
	}
	return reply, m.write(decide(t, req.Commit, txnrecord.ByEndTxn), now)
}

// endAgain answers an EndTxn for a transaction that is decided already.
func (m *Machine) endAgain(e *entry, req EndRequest, unusedID int64, now time.Time) (Reply, coordinator.Result) {
	switch {
	case req.Commit && req.RaiseEpoch && e.Cause != txnrecord.ByEndTxn:
		return refuse(kerr.ProducerFenced) // Kafka Streams recovers from this code, but not from the next
	case req.Commit != e.State.Commits():
		return refuse(kerr.InvalidTxnState)
	case e.Producer.Epoch <= m.maxEpoch:
		return unchanged(Reply{Producer: e.Producer})
	case e.State.Preparing():
		return refuse(kerr.ConcurrentTransactions)
	}
	return m.renew(e.Transaction, unusedID, now)
}
