package txn

import (
	"iter"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/kafka/txnrecord"
	"github.com/muster-io/muster/registry"
)

// These types are part of the records.
type (
	Transaction = txnrecord.Transaction
	Producer    = txnrecord.Producer
	Partition   = registry.TopicPartition
)

// Config has the settings of a Machine.
type Config struct {
	MaxTimeout time.Duration // transaction.max.timeout.ms
	Expiration time.Duration // transactional.id.expiration.ms
}

// A Machine holds the transactional ids of one partition. Like the log, it is ahead of what is
// durable, so the result of every request waits for the high watermark.
type Machine struct {
	cfg      Config
	maxEpoch int16 // the last one that a client gets; the next is left for markers
	memory   *Account
	decided  func(Transaction)

	ids  map[string]*entry
	undo undoLog[entry]
}

// entry is a record, and what is known beyond it.
type entry struct {
	Transaction
	unwritten bool      // it is complete, but the log still says that it is preparing
	connected time.Time // of the newest connection that has added to a transaction in this epoch
}

// New returns an empty Machine. It calls decided when the outcome of a transaction has become
// durable. The caller must then deliver the markers, and report that to Delivered.
func New(cfg Config, memory *Account, decided func(Transaction)) *Machine {
	return &Machine{cfg: cfg, maxEpoch: math.MaxInt16 - 1, memory: memory, decided: decided, ids: map[string]*entry{}}
}

// Load replays a durable record.
func (m *Machine) Load(key, value []byte) error {
	_, _, err := m.applyRecord(key, value)
	return err
}

// Apply implements coordinator.Machine for the Machine's own records.
func (m *Machine) Apply(offset int64, key, value []byte) {
	if before, after, err := m.applyRecord(key, value); err == nil {
		m.undo.add(offset, before, after)
	}
}

func (m *Machine) applyRecord(key, value []byte) (before, after *entry, err error) {
	t, err := txnrecord.ReadTransaction(key, value)
	if err != nil {
		return nil, nil, err
	}
	before = m.ids[t.ID]
	if value != nil {
		after = &entry{Transaction: t}
		if before != nil && before.Producer == t.Producer {
			after.connected = before.connected
		}
	}
	m.replace(before, after)
	return before, after, nil
}

// replace puts one entry of an id in the place of another. Either may be nil.
func (m *Machine) replace(old, next *entry) {
	if old != nil {
		delete(m.ids, old.ID)
		m.memory.charge(-1, sizeOf(&old.Transaction))
	}
	if next != nil {
		m.ids[next.ID] = next
		m.memory.charge(1, sizeOf(&next.Transaction))
	}
}

// Committed implements coordinator.Machine. Markers start here and not in a request, because a
// decision may become durable after its request has timed out.
func (m *Machine) Committed(offset int64) {
	m.undo.commit(offset, func(_, after *entry) {
		if after != nil && after.State.Preparing() {
			m.decided(after.Transaction)
		}
	})
}

// Revert implements coordinator.Machine.
func (m *Machine) Revert(offset int64) {
	m.undo.revert(offset, func(before, after *entry) { m.replace(after, before) })
}

// Loaded resumes the transactions that were decided, and returns the timers of all ids.
func (m *Machine) Loaded() (timers []coordinator.Timer) {
	for _, e := range m.ids {
		if e.State.Preparing() {
			m.decided(e.Transaction)
		}
		timers = append(timers, timer(e.ID, m.deadline(&e.Transaction))...)
	}
	return timers
}

// MarkerOf returns the marker of a decided transaction.
func MarkerOf(t *Transaction) partition.Marker {
	return partition.Marker{ProducerID: t.Producer.ID, ProducerEpoch: t.Producer.Epoch, Commit: t.State.Commits(), Number: t.Number}
}

// completeDelay is how long the record of a complete transaction is held back. A busy producer's
// next transaction makes it needless, and would otherwise wait for its sync. Without that record, a
// load only repeats the markers.
const completeDelay = 50 * time.Millisecond

// Delivered takes a decided transaction, reduced to the partitions whose markers are not yet durable.
func (m *Machine) Delivered(t Transaction, now time.Time) coordinator.Result {
	e := m.ids[t.ID]
	if e == nil || !e.State.Preparing() || MarkerOf(&e.Transaction) != MarkerOf(&t) {
		return coordinator.Result{Once: true}
	}
	// No record can follow a decision before it is complete, so nothing will be reverted to e.
	next, result := *e, coordinator.Result{Once: true}
	next.Partitions = t.Partitions
	if len(t.Partitions) == 0 {
		next.State, next.Partitions, next.unwritten = completeState(t.State.Commits()), nil, true
		result.Timers = timer(t.ID, now.Add(completeDelay))
	}
	m.replace(e, &next)
	return result
}

// timerPrefix tells the timers of transactional ids from those of groups, whose names have no NUL.
const timerPrefix = "\x00"

// IsTimer reports whether a timer is one for Tick.
func IsTimer(key string) bool { return strings.HasPrefix(key, timerPrefix) }

func timer(id string, at time.Time) []coordinator.Timer {
	return []coordinator.Timer{{Key: timerPrefix + id, At: at}}
}

// deadline returns when a transaction times out or its id expires; zero for never.
func (m *Machine) deadline(t *Transaction) time.Time {
	switch {
	case t.State.Preparing():
		return time.Time{}
	case t.State == txnrecord.Ongoing:
		return time.UnixMilli(t.StartedMs + int64(t.TimeoutMs))
	}
	return time.UnixMilli(t.UpdatedMs).Add(m.cfg.Expiration)
}

// Tick handles a timer: it aborts a transaction, expires an id, or writes a record that was held back.
func (m *Machine) Tick(key string, now time.Time) coordinator.Result {
	e := m.ids[strings.TrimPrefix(key, timerPrefix)]
	if e == nil || e.State.Preparing() {
		return coordinator.Result{}
	}
	switch t, due := e.Transaction, m.deadline(&e.Transaction); {
	case e.unwritten:
		return m.write(t, now)
	case now.Before(due):
		return coordinator.Result{Timers: timer(t.ID, due)}
	case t.State == txnrecord.Ongoing:
		return m.write(decide(raiseEpoch(t), false, txnrecord.ByTimeout), now)
	}
	return coordinator.Result{Records: []coordinator.Record{{Key: e.Key()}}}
}

func (m *Machine) write(t Transaction, now time.Time) coordinator.Result {
	t.UpdatedMs = now.UnixMilli()
	return coordinator.Result{Records: []coordinator.Record{{Key: t.Key(), Value: t.Value()}}, Timers: timer(t.ID, m.deadline(&t))}
}

// Get returns the record of an id. Its partitions are shared and never change.
func (m *Machine) Get(id string) (Transaction, bool) {
	if e := m.ids[id]; e != nil {
		return e.Transaction, true
	}
	return Transaction{}, false
}

// All iterates over the records in any order. They are shared and never change.
func (m *Machine) All() iter.Seq[*Transaction] {
	return func(yield func(*Transaction) bool) {
		for _, e := range m.ids {
			if !yield(&e.Transaction) {
				return
			}
		}
	}
}

// An undoLog has the changes whose records are not yet durable, in the order of the log.
type undoLog[T any] []change[T]

type change[T any] struct {
	offset        int64
	before, after *T // nil for none
}

func (u *undoLog[T]) add(offset int64, before, after *T) {
	*u = append(*u, change[T]{offset, before, after})
}

// commit removes the changes below an offset, and calls f for each.
func (u *undoLog[T]) commit(offset int64, f func(before, after *T)) {
	n := 0
	for ; n < len(*u) && (*u)[n].offset < offset; n++ {
		f((*u)[n].before, (*u)[n].after)
	}
	*u = slices.Delete(*u, 0, n)
}

// revert removes the changes from an offset on, and calls f for each, the newest first.
func (u *undoLog[T]) revert(offset int64, f func(before, after *T)) {
	n := len(*u)
	for ; n > 0 && (*u)[n-1].offset >= offset; n-- {
		f((*u)[n-1].before, (*u)[n-1].after)
	}
	*u = slices.Delete(*u, n, len(*u))
}
