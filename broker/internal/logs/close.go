package logs

import (
	"errors"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// Reason says why a partition's log is removed.
type Reason int

const (
	// LeaderChanged means a new leader or leader epoch. The directory stays.
	LeaderChanged Reason = iota
	// Vanished means that the partition left the registry without a deletion. The
	// directory is kept aside for a day, or for good if it is foreign.
	Vanished
	// Deleted means that the topic was deleted. The directory is removed.
	Deleted
	// Moved means that the partition's records are in etcd now. The directory is kept aside
	// for a day.
	Moved
)

// Removal takes a partition off this node, in two steps: Withdraw, then Retire.
type Removal struct {
	registry.TopicPartition
	Log    *partition.Local // nil if it is not open
	Reason Reason
}

// Withdraw removes the partitions' entries, so that requests no longer find them.
func (m *Manager) Withdraw(list []Removal) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range list {
		if m.entries[r.TopicPartition] != nil {
			m.known.add(r.Topic, -1)
		}
		m.noteClosed(m.entries[r.TopicPartition], nil)
		delete(m.entries, r.TopicPartition)
		m.retiring[r.TopicPartition] = true
		delete(m.queued, r.TopicPartition)
		delete(m.retries, r.TopicPartition)
	}
}

// Retire closes the partitions' logs and disposes of their directories.
func (m *Manager) Retire(list []Removal) {
	m.parallel(len(list), func(i int) {
		r := list[i]
		if r.Log == nil {
			return
		}
		code := kerr.UnknownTopicOrPartition
		if r.Reason == LeaderChanged || r.Reason == Moved {
			code = kerr.NotLeaderForPartition
		}
		reported := r.Log.Trouble() != nil
		if err := r.Log.Retire(code, r.Reason == Deleted); err != nil && !reported {
			m.logger(r.TopicPartition).Error("partition was not closed cleanly", "error", err)
		}
	})
	for _, r := range list {
		if r.Log != nil {
			m.open.add(r.Topic, -1)
		}
		if r.Reason == LeaderChanged || registry.ValidateTopicName(r.Topic) != nil { // an invalid name has no directory
			continue
		}
		m.opts.Pulse.Beat()
		if r.Reason == Deleted { // a later topic of that name begins a new log
			delete(m.expected, r.TopicPartition)
		}
		if err := m.dirs.setAside(r.Topic, r.Number, r.Reason); err != nil {
			m.logger(r.TopicPartition).Error("log of a deleted topic cannot be moved aside", "error", err)
		}
	}
	m.mu.Lock()
	clear(m.retiring)
	m.mu.Unlock()
	for id := range m.retries {
		if errors.Is(m.Get(id).Err, ErrOpenFiles) {
			m.retries[id] = time.Now() // it may fit now
		}
	}
}

// SetAsideStrays treats the directories for which stray returns true as Vanished. Call it
// before any log is opened.
func (m *Manager) SetAsideStrays(stray func(topic string, number int32, id uuid.UUID) bool, known Known) error {
	m.dirs.known = known
	return m.dirs.setAsideStrays(stray)
}

// Close closes all logs and the journal. Run must have returned.
func (m *Manager) Close() error {
	all := m.allEntries()
	m.mu.Lock()
	clear(m.entries)
	m.mu.Unlock()
	errs := make([]error, len(all))
	m.parallel(len(all), func(i int) {
		if e := all[i]; e.Log != nil {
			// Without room for its indexes a log is still durable; the next start rebuilds them.
			if err := e.Log.Close(); err != nil && (!m.diskFull(err) || errors.As(err, new(*storage.FailedError))) {
				errs[i] = fmt.Errorf("close %s: %w", safetext.Partition(e.Topic, e.Number), err)
			}
		}
	})
	return errors.Join(append(errs, m.journal.close())...)
}
