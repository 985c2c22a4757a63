package logs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/atomicfile"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// An expected log that is missing stays closed until package lostlogs has read the offsets of its groups. A new
// log would destroy the only evidence, so a daemon that is killed earlier finds the loss again.

// errLost returns the error of an entry for a storage.ErrMissing.
func errLost(missing error) error {
	return fmt.Errorf("%w: %w; the offsets of its groups have not been read yet", kerr.KafkaStorageError, missing)
}

func (e *Entry) isLost() bool { return errors.Is(e.Err, storage.ErrMissing) }

// A Replacement allows a new log in the place of a lost one.
type Replacement struct {
	registry.TopicPartition
	TopicID     uuid.UUID
	FirstOffset int64 // see storage.Options
}

// replacement returns the zero value unless e's log is lost and may be replaced.
func (m *Manager) replacement(e *Entry) Replacement {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if r := m.marked[e.TopicPartition]; r.TopicID == e.TopicID {
		return r
	}
	return Replacement{}
}

// mustExist reports whether the offsets of groups must be read before a new log takes the place of e's. The logs
// of internal topics cannot wait, because their coordinators have those offsets. A log that was removed with its topic
// is no exception, since the restore that brings the topic back also brings back its groups' offsets.
func (m *Manager) mustExist(e *Entry) bool {
	marked := m.replacement(e) != Replacement{}
	return m.expected[e.TopicPartition] != 0 && !marked && !registry.IsInternal(e.Topic, e.TopicID)
}

// NewLoss receives a value when Lost has a new entry.
func (m *Manager) NewLoss() <-chan struct{} { return m.newLoss }

// Lost returns the missing logs that wait for Marked. Like Marked and HasMissing, it may be called
// from any goroutine.
func (m *Manager) Lost() []*Entry {
	all := m.allEntries()
	m.mu.RLock()
	defer m.mu.RUnlock()
	return slices.DeleteFunc(all, func(e *Entry) bool { return !e.isLost() || m.marked[e.TopicPartition].TopicID == e.TopicID })
}

// Marked lets new logs replace lost ones.
func (m *Manager) Marked(list []Replacement) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range list {
		m.marked[r.TopicPartition] = r
	}
	m.replacedAt = time.Now()
	pause.Signal(m.diskError)
}

// replacedShownFor is how long Replaced names the logs. No group needs a repair, so nothing else would end the report.
const replacedShownFor = time.Hour

// Replaced names the missing logs that have lately been replaced by empty ones, or returns "". It may be
// called from any goroutine.
func (m *Manager) Replaced(now time.Time) string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if now.Sub(m.replacedAt) >= replacedShownFor {
		return ""
	}
	var names []string
	for id, r := range m.marked {
		if e := m.entries[id]; r.FirstOffset > 0 && e != nil && e.TopicID == r.TopicID {
			names = append(names, safetext.Partition(id.Topic, id.Number))
		}
	}
	slices.Sort(names)
	return safetext.List(names, 5)
}

// HasMissing reports whether a lost log has not been replaced yet.
func (m *Manager) HasMissing() bool {
	return slices.ContainsFunc(m.allEntries(), (*Entry).isLost)
}

// HasClosed reports whether some log is not open. It may be called from any goroutine.
func (m *Manager) HasClosed() bool {
	return slices.ContainsFunc(m.allEntries(), func(e *Entry) bool { return e.Log == nil })
}

// awaitsNewLog reports whether a lost log can be replaced now.
func (m *Manager) awaitsNewLog(id registry.TopicPartition) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	e := m.entries[id]
	return e.isLost() && m.marked[id].TopicID == e.TopicID
}

// A Found is a log that existed before the daemon started, or that has returned from stray/.
type Found struct {
	registry.TopicPartition
	TopicID uuid.UUID
	End     int64 // when it was opened
	// Late is set if the log was no partition's at the daemon's start. No consumer has read it since then either.
	Late bool
}

// noteFound must be called before requests find the log.
func (m *Manager) noteFound(e *Entry, end int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.found = append(m.found, Found{TopicPartition: e.TopicPartition, TopicID: e.TopicID, End: end, Late: m.expected[e.TopicPartition] == 0})
	pause.Signal(m.newFound)
}

// NewFound receives a value when TakeFound has a new entry.
func (m *Manager) NewFound() <-chan struct{} { return m.newFound }

// TakeFound returns the logs that were found since the last call. It may be called from any goroutine.
func (m *Manager) TakeFound() []Found {
	m.mu.Lock()
	defer m.mu.Unlock()
	found := m.found
	m.found = nil
	return found
}

// lossesFile names the topic's id, because a later topic may get the directory's name at any moment.
func (m *Manager) lossesFile(id registry.TopicPartition, topicID uuid.UUID) string {
	return filepath.Join(m.dirs.partition(id.Topic, id.Number), topicID.String()+".losses")
}

// SaveLosses keeps the record of a log's losses in its directory. It may be called from any goroutine.
func (m *Manager) SaveLosses(id registry.TopicPartition, topicID uuid.UUID, record []byte) error {
	return atomicfile.WriteFile(m.lossesFile(id, topicID), record, 0o640)
}

// LoadLosses returns what SaveLosses has kept. It may be called from any goroutine.
func (m *Manager) LoadLosses(id registry.TopicPartition, topicID uuid.UUID) ([]byte, error) {
	return os.ReadFile(m.lossesFile(id, topicID))
}
