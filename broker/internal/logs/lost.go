package logs

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/storage"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// An expected log that is missing stays closed until package lostlogs has marked its groups. A new
// log would destroy the only evidence, so a daemon that is killed earlier finds the loss again.

var errLost = fmt.Errorf("%w: %w, and its groups are not marked yet", kerr.KafkaStorageError, storage.ErrMissing)

// mustExist reports whether groups must be marked before a new log takes the place of e's. The logs of
// internal topics cannot wait, because the marking asks their coordinators.
func (m *Manager) mustExist(e *Entry) bool {
	m.mu.RLock()
	marked := m.marked[e.ID] == e.TopicID
	m.mu.RUnlock()
	return m.expected[e.ID] && !marked && !registry.IsInternal(e.Topic, e.TopicID) && !m.dirs.wasRemoved(e.TopicID, e.Partition)
}

// NewLoss receives a value when Lost has a new entry.
func (m *Manager) NewLoss() <-chan struct{} { return m.newLoss }

// Lost returns the missing logs that wait for Marked. Like Marked and HasMissing, it may be called
// from any goroutine.
func (m *Manager) Lost() []*Entry {
	all := m.allEntries()
	m.mu.RLock()
	defer m.mu.RUnlock()
	return slices.DeleteFunc(all, func(e *Entry) bool { return e.Err != errLost || m.marked[e.ID] == e.TopicID })
}

// Marked lets new logs replace lost ones.
func (m *Manager) Marked(list []*Entry) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range list {
		m.marked[e.ID] = e.TopicID
	}
	pause.Signal(m.diskError)
}

// HasMissing reports whether a lost log has not been replaced yet.
func (m *Manager) HasMissing() bool {
	return slices.ContainsFunc(m.allEntries(), func(e *Entry) bool { return e.Err == errLost })
}

// awaitsNewLog reports whether a lost log can be replaced now.
func (m *Manager) awaitsNewLog(id ID) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	e := m.entries[id]
	return e.Err == errLost && m.marked[id] == e.TopicID
}

// A Found is a log that existed before the daemon started.
type Found struct {
	ID
	TopicID uuid.UUID
	End     int64 // when it was opened
}

// noteFound must be called before requests find the log.
func (m *Manager) noteFound(e *Entry, end int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.found = append(m.found, Found{e.ID, e.TopicID, end})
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

// A restore of the registry may bring back a topic whose logs the daemon has removed on purpose. An
// empty file in removed/ tells such a log from a lost one. Without the file the groups are marked,
// which is the harmless error, so nothing here is synced or retried.

// keptRemovals is how many of the latest removals are remembered at least. Twice as many are at most.
const keptRemovals = 10_000

func (d *directories) removed() string { return filepath.Join(d.path, "removed") }

func (d *directories) removal(topic uuid.UUID, number int32) string {
	return filepath.Join(d.removed(), fmt.Sprint(topic, "-", number))
}

func (d *directories) noteRemoval(topic uuid.UUID, number int32) {
	if err := cmp.Or(os.MkdirAll(d.removed(), 0o750), os.WriteFile(d.removal(topic, number), nil, 0o640)); err != nil {
		d.log.Debug("the removal of a log is not noted", "error", err)
	}
}

func (d *directories) wasRemoved(topic uuid.UUID, number int32) bool {
	_, err := os.Stat(d.removal(topic, number))
	return err == nil
}

// forgetRemoval is called for each log that is open, and so can be lost again.
func (d *directories) forgetRemoval(topic uuid.UUID, number int32) {
	if err := os.Remove(d.removal(topic, number)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		d.log.Warn("a loss of this log would not be reported for its groups", "error", err)
	}
}

// trimRemovals forgets all but the latest keep removals, once there are more than twice as many.
func (d *directories) trimRemovals(keep int) {
	names, _ := readNames(d.removed())
	if len(names) <= 2*keep {
		return
	}
	times := make(map[string]time.Time, len(names))
	for _, name := range names {
		if info, err := os.Stat(filepath.Join(d.removed(), name)); err == nil {
			times[name] = info.ModTime()
		}
	}
	slices.SortFunc(names, func(a, b string) int { return times[b].Compare(times[a]) })
	for _, name := range names[keep:] {
		_ = os.Remove(filepath.Join(d.removed(), name)) // the next sweep tries again
	}
}
