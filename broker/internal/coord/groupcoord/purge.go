package groupcoord

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// blockedTopics counts the purges in progress. Commits for a new topic of the same name
// are refused meanwhile, because those without a topic id would be purged too.
type blockedTopics struct {
	mu sync.Mutex
	n  map[blockKey]int
}

// blockKey is a topic in one partition of the offsets topic, or in allPartitions.
type blockKey struct {
	topic     string
	partition int32
}

const allPartitions = -1

func (b *blockedTopics) add(topic string, partition int32, n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.n == nil {
		b.n = map[blockKey]int{}
	}
	key := blockKey{topic, partition}
	b.n[key] += n
	if b.n[key] == 0 {
		delete(b.n, key)
	}
}

func (b *blockedTopics) has(topic string, partition int32) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.n) > 0 && b.n[blockKey{topic, allPartitions}]+b.n[blockKey{topic, partition}] > 0
}

// BlockCommits refuses commits for a deleted topic. Call it before clients see another
// topic of that name, and follow it with one call of PurgeCommits.
func (m *Manager) BlockCommits(topic string) {
	if topic != registry.OffsetsTopic {
		m.blocked.add(topic, allPartitions, 1)
	}
}

// PurgeCommits removes the offsets of a deleted topic in the background. Each partition
// accepts commits for the name again when its purge is done.
func (m *Manager) PurgeCommits(topic string, id uuid.UUID) {
	if topic == registry.OffsetsTopic {
		return
	}
	for _, p := range m.host.Led() {
		m.blocked.add(topic, p, 1)
		m.purges.Go(func() {
			defer m.blocked.add(topic, p, -1)
			m.purge(p, topic, id)
		})
	}
	m.blocked.add(topic, allPartitions, -1)
}

// purge removes a topic's offsets from one partition, retrying until that succeeds or the
// partition moves.
func (m *Manager) purge(p int32, topic string, id uuid.UUID) {
	drop := func(t *shard, _ time.Time) ([]offsets.Record, bool) {
		records, more := t.DropTopic(topic, id)
		pending, morePending := t.pending.DropTopic(topic, id)
		return append(pending, records...), more || morePending
	}
	subject := retrylog.Partition("removing the offsets of the deleted topic "+topic+" from", registry.OffsetsTopic, p)
	defer m.opts.Failures.Forget(subject)
	for ; m.ctx.Err() == nil; pause.Sleep(m.ctx, purgeRetry) {
		switch err := m.remove(m.ctx, p, drop); {
		case err == nil:
			m.opts.Failures.Succeed(subject)
			return
		case errors.Is(err, coordinator.ErrNotCoordinator) || m.ctx.Err() != nil:
			return
		default:
			m.opts.Failures.Fail(subject, fmt.Errorf("%w; commits for that name are refused meanwhile", err), time.Now())
		}
	}
}

// purgeLoaded removes the offsets of deleted topics from the partitions that were loaded from
// etcd. They may have had no leader at the time of the deletion.
func (m *Manager) purgeLoaded(ctx context.Context) error {
	for p := range m.loaded.Range {
		m.loaded.Delete(p)
		if err := m.sweepPartition(ctx, p.(int32), false); err != nil && !notLoaded(err) {
			m.loaded.Store(p, true)
			return fmt.Errorf("remove the offsets of deleted topics: %w", err)
		}
	}
	return nil
}

// purgeRetry is the delay after a failed purge, usually of a partition that is loading.
const purgeRetry = time.Second
