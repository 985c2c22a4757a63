package logs

import (
	"errors"
	"fmt"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/storage"
)

// Import replaces the directory of an internal topic's partition that is not on this node with
// a log of the given batches; see storage.Import. It may be called from any goroutine.
func (m *Manager) Import(topic string, partition int32, topicID uuid.UUID, batches []byte) error {
	id := ID{topic, partition}
	m.mu.RLock()
	inUse := m.entries[id] != nil || m.retiring[id]
	m.mu.RUnlock()
	if inUse {
		return errors.New("its former log is still being closed")
	}
	if err := m.dirs.setAside(topic, partition, Deleted); err != nil { // left by an earlier attempt
		return err
	}
	if err := storage.Import(m.opts.Disk.FS(m.opts.FS, true), m.dirs.partition(topic, partition), storage.TopicID(topicID), batches); err != nil {
		return fmt.Errorf("write the log: %w", err)
	}
	return nil
}
