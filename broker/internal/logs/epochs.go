package logs

import (
	"slices"

	"github.com/muster-io/muster/internal/base/pause"
)

// A log that may have lost records begins a new leader epoch by itself, so it does not
// have to wait for the registry. The registry is updated afterwards.

// ahead reports whether the log has a later leader epoch than the registry.
func (e *Entry) ahead() bool { return e.Log != nil && e.Log.LeaderEpoch() > e.Epoch }

// noteOpened is called for each log that has been opened.
func (m *Manager) noteOpened(e *Entry) {
	delete(m.expected, e.TopicPartition)
	if e.ahead() {
		pause.Signal(m.newEpoch)
	}
}

// NewEpoch receives a value when Ahead has a new entry.
func (m *Manager) NewEpoch() <-chan struct{} { return m.newEpoch }

// Ahead returns the open logs with a later leader epoch than the registry's. It may be
// called from any goroutine.
func (m *Manager) Ahead() []*Entry {
	return slices.DeleteFunc(m.allEntries(), func(e *Entry) bool { return !e.ahead() })
}
