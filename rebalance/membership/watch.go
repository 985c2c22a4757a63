package membership

import (
	"context"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/watchstream"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// watch follows the owner key of a partition that the member owns or waits for. Members do
// not watch the whole prefix, because each would then receive every claim in the group.
func (m *Membership) watch(a rebalance.Watch) {
	ctx, cancel := context.WithCancel(m.ctx)
	m.watches[a.Partition] = cancel
	key := m.group.Owner(a.Partition)
	m.tasks.Go(func() {
		defer cancel()
		after := a.After
		backoff := pause.Backoff{Min: minJoinPause, Max: maxJoinPause, Jitter: true}
		for {
			after = m.followOwner(ctx, a.Partition, key, after)
			if !backoff.Wait(ctx) {
				return
			}
			// The watch has ended, perhaps after a compaction. The member needs only the
			// key's current state.
			limited, cancel := context.WithTimeout(ctx, m.patience())
			kv, revision, err := registry.GetKey(limited, m.store, key)
			cancel()
			if err != nil {
				m.log.Debug("cannot read owner key", "key", key, "error", err)
				continue
			}
			seen := rebalance.OwnerSeen{Partition: a.Partition, Revision: revision}
			if kv != nil {
				seen.Exists, seen.Token = true, kv.CreateRevision
			}
			m.ownerSeen(ctx, seen, kv)
			after = max(after, revision)
			backoff.Reset()
		}
	})
}

// followOwner reports changes until the watch ends, and returns the revision up
// to which they were reported.
func (m *Membership) followOwner(ctx context.Context, p registry.Partition, key string, after int64) int64 {
	for r := range m.store.WatchKey(watchstream.WithoutPrevious(ctx), key, after+1) {
		for _, e := range r.Events {
			seen := rebalance.OwnerSeen{Partition: p, Revision: e.ModRevision, Exists: !e.Deleted}
			if seen.Exists {
				seen.Token = e.CreateRevision
			}
			m.ownerSeen(ctx, seen, &e.KV)
		}
		if r.Err == nil {
			after = max(after, r.Revision)
		}
	}
	return after
}

func (m *Membership) ownerSeen(ctx context.Context, seen rebalance.OwnerSeen, kv *registry.KV) {
	m.post(func() {
		if ctx.Err() != nil || m.session == nil {
			return
		}
		if seen.Exists {
			seen.Mine, seen.Owner = kv.Lease == m.session.Lease(), string(kv.Value)
		}
		// In a large group the watch, and not a refused claim, is the first to name the holder.
		if seen.Exists && !seen.Mine && m.waits[seen.Partition] == nil && m.member.Waits(seen.Partition) {
			m.noteWait(seen.Partition, &registry.HeldError{KV: *kv})
		}
		m.step(seen)
	})
}
