package membership

import (
	"context"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// A watch that has ended begins again after a pause that doubles between these bounds.
const (
	minWatchPause = 100 * time.Millisecond
	maxWatchPause = 2 * time.Second
)

// An ownerWatch follows the owner key of a partition that the member owns or waits for.
type ownerWatch struct {
	ctx       context.Context // ends when the member no longer needs the key
	partition registry.Partition
	after     int64 // the revision up to which the key is known
}

// watch notes a watch for startWatches.
func (m *Membership) watch(a rebalance.Watch) {
	ctx, cancel := context.WithCancel(m.ctx)
	m.watches[a.Partition] = cancel
	m.unstarted = append(m.unstarted, &ownerWatch{ctx, a.Partition, a.After})
}

// startWatches starts the watches of one step. Members do not watch whole topics, because each would
// then receive every claim in the group. A lone member does, which saves it two requests for each partition.
func (m *Membership) startWatches() {
	byTopic := map[string][]*ownerWatch{}
	for _, w := range m.unstarted {
		if len(m.snapshot.Members) == 1 && m.owned[w.partition] != nil {
			byTopic[w.partition.Topic] = append(byTopic[w.partition.Topic], w)
		} else {
			m.tasks.Go(func() { m.watchKey(w) })
		}
	}
	m.unstarted = nil
	for topic, list := range byTopic {
		lease := m.session.Lease()
		m.tasks.Go(func() {
			m.watchTopic(topic, lease, list)
			for _, w := range list {
				m.tasks.Go(func() { m.watchKey(w) })
			}
		})
	}
}

// watchTopic serves the list by one watch. It returns when that watch ends, when another session
// claims a partition of the topic, or when the member needs none of the keys.
func (m *Membership) watchTopic(topic string, lease registry.LeaseID, list []*ownerWatch) {
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	m.tasks.Go(func() {
		defer cancel()
		for _, w := range list {
			select {
			case <-w.ctx.Done():
			case <-ctx.Done():
			}
		}
	})
	byKey, after := map[string]*ownerWatch{}, list[0].after
	for _, w := range list {
		byKey[m.group.Owner(w.partition)] = w
		after = min(after, w.after)
	}
	for r := range m.store.Watch(ctx, m.group.TopicOwners(topic), after+1, registry.WatchHints{NoPrevious: true, Quiet: true}) {
		for _, e := range r.Events {
			if w := byKey[e.Key]; w != nil && e.ModRevision > w.after {
				w.after = e.ModRevision
				m.ownerChanged(w.ctx, w.partition, e)
			}
			if !e.Deleted && e.Lease != lease {
				cancel()
			}
		}
	}
}

// watchKey serves w by a watch of its own.
func (m *Membership) watchKey(w *ownerWatch) {
	ctx, key, after := w.ctx, m.group.Owner(w.partition), w.after
	backoff := pause.Backoff{Min: minWatchPause, Max: maxWatchPause, Jitter: true}
	for ctx.Err() == nil {
		after = m.followOwner(ctx, w.partition, key, after)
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
		seen := rebalance.OwnerSeen{Partition: w.partition, Revision: revision}
		if kv != nil {
			seen.Exists, seen.Token = true, kv.CreateRevision
		}
		m.ownerSeen(ctx, seen, kv)
		after = max(after, revision)
		backoff.Reset()
	}
}

// followOwner reports changes until the watch ends, and returns the revision up
// to which they were reported.
func (m *Membership) followOwner(ctx context.Context, p registry.Partition, key string, after int64) int64 {
	for r := range m.store.WatchKey(ctx, key, after+1, registry.WatchHints{NoPrevious: true}) {
		for _, e := range r.Events {
			m.ownerChanged(ctx, p, e)
		}
		if r.Err == nil {
			after = max(after, r.Revision)
		}
	}
	return after
}

func (m *Membership) ownerChanged(ctx context.Context, p registry.Partition, e registry.Event) {
	seen := rebalance.OwnerSeen{Partition: p, Revision: e.ModRevision, Exists: !e.Deleted}
	if seen.Exists {
		seen.Token = e.CreateRevision
	}
	m.ownerSeen(ctx, seen, &e.KV)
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
