package logs

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// A Past says what earlier runs of the daemon have done with a partition's log. A partition without one is new.
type Past int

const (
	// NeverOpened means that the log begins at offset 0, unless a group has an offset above that.
	NeverOpened Past = iota + 1
	// MayHaveExisted means that records are lost if the log is missing.
	MayHaveExisted
)

// Expect notes the Past of a partition that existed before the daemon started.
func (m *Manager) Expect(id registry.TopicPartition, past Past) { m.expected[id] = past }

// A Recorder notes in the registry that the daemon may serve all of its logs but the unopened ones. It returns the
// revision up to which that covers the registry's partitions.
type Recorder func(ctx context.Context, unopened []keys.LogID) (revision int64, _ error)

// RecordOpened calls record, and has the logs that are opened from now on marked with its revision; see foreign.go.
func (m *Manager) RecordOpened(ctx context.Context, record Recorder, unopened []keys.LogID) error {
	revision, err := record(ctx, unopened)
	if err == nil {
		m.dirs.known.To = revision
	}
	return err
}

// recordNew records the logs of a batch that have been opened for the first time. If that fails, it closes them
// again, because the next start would take their loss for a log that never existed.
func (m *Manager) recordNew(ctx context.Context, record Recorder, batch []Entry) {
	opened := map[registry.TopicPartition]bool{}
	for _, e := range batch {
		if e.Unopened && e.Log != nil {
			opened[e.TopicPartition] = true
		}
	}
	if len(opened) == 0 {
		return
	}
	var unopened []keys.LogID
	for _, e := range m.allEntries() {
		if e.Unopened && !opened[e.TopicPartition] {
			unopened = append(unopened, keys.LogID{Topic: e.TopicID, Number: e.Number})
		}
	}
	err := m.RecordOpened(ctx, record, unopened)
	if err != nil {
		first := slices.IndexFunc(batch, func(e Entry) bool { return opened[e.TopicPartition] })
		m.opts.Logger.Error("some partitions cannot be opened, trying again", "error", err, "topic", batch[first].Topic)
	}
	for i := range batch {
		switch e := &batch[i]; {
		case !opened[e.TopicPartition]:
		case err == nil:
			e.Unopened = false
		default:
			_ = e.Log.Close() // nothing was appended, and the next attempt recovers the log
			e.Log, e.Err = nil, fmt.Errorf("%w: %w", kerr.KafkaStorageError, err)
		}
	}
}
