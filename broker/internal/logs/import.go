package logs

import (
	"errors"
	"fmt"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/registry"
)

// Import replaces the directory of an internal topic's partition that is not on this node with
// a log of the given batches; see storage.Import. discard removes that log, if the partition
// does not come to this node after all. Both may be called from any goroutine.
func (m *Manager) Import(topic string, partition int32, topicID uuid.UUID, batches []byte) (discard func() error, err error) {
	discard = func() error { return m.removeUnused(registry.TopicPartition{Topic: topic, Number: partition}) }
	if err := discard(); err != nil { // left by an earlier attempt
		return nil, err
	}
	if err := storage.Import(m.opts.Disk.FS(m.opts.FS, true), m.dirs.partition(topic, partition), storage.TopicID(topicID), batches); err != nil {
		_ = discard() // or the next attempt or start does
		return nil, fmt.Errorf("write the log: %w", err)
	}
	return discard, nil
}

// removeUnused removes the directory of a partition that is not on this node.
func (m *Manager) removeUnused(id registry.TopicPartition) error {
	m.mu.RLock()
	inUse := m.entries[id] != nil || m.retiring[id]
	m.mu.RUnlock()
	if inUse {
		return errors.New("its former log is still being closed")
	}
	return m.dirs.setAside(id.Topic, id.Number, Deleted)
}
