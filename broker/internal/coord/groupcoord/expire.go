package groupcoord

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/offsets"
)

// sweepCallTimeout bounds a step of a sweep that reads the registry.
const sweepCallTimeout = time.Minute

// sweepLoop periodically removes expired offsets until ctx ends.
func (m *Manager) sweepLoop(ctx context.Context) {
	tick := time.NewTicker(m.opts.RetentionCheck)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			m.sweep(ctx)
		}
	}
}

func (m *Manager) sweep(ctx context.Context) {
	for _, p := range m.host.Led() {
		err := cmp.Or(m.sweepPartition(ctx, p, true), m.backend.expireGroups(ctx, p))
		if err != nil && ctx.Err() == nil && !notLoaded(err) {
			m.opts.Logger.Warn("cannot check for expired offsets", "partition", p, "error", err)
		}
	}
	m.requestAudit()
}

// sweepPartition lists a partition's groups and topics, looks them up in the registry,
// and removes the offsets of deleted topics. With expire, it also removes what has expired.
// Only its steps have time limits, because the groups may be any number.
func (m *Manager) sweepPartition(ctx context.Context, p int32, expire bool) error {
	var names []string
	var empty bool
	var topics map[offsets.TopicID]bool
	err := m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
		names, topics = t.Contents()
		empty = len(names) == 0
		names = slices.DeleteFunc(names, t.active) // these have no members in the registry
		if m.opts.Retention == 0 {
			names = slices.DeleteFunc(names, t.IsIdle) // such groups pile up, and each would cost two reads
		}
		return coordinator.Result{}
	}).Wait(ctx)
	if err != nil || empty {
		return err
	}
	if !expire {
		names = nil
	}
	groups := make(map[string]offsets.Members, len(names))
	for _, group := range names {
		if groups[group], err = m.registry.readMembers(ctx, group); err != nil {
			return err
		}
	}
	limited, cancel := context.WithTimeout(ctx, sweepCallTimeout)
	defer cancel()
	ids, err := m.registry.topicIDs(limited, topics)
	if err != nil {
		return err
	}
	// Verify after reading: a registry that has lost its keys shows no topics or members.
	if err := m.opts.Session.VerifyCluster(limited); err != nil {
		return err
	}
	facts := offsets.Facts{
		Retention: m.opts.Retention,
		Former: func(topic string, id uuid.UUID) bool {
			now, known := ids[topic]
			return known && now != id && topics[offsets.TopicID{Topic: topic, ID: id}]
		},
	}
	// A later time could expire an offset that noteExpiry has not seen.
	now := time.Now()
	var postponed map[string]bool
	factsOf := func(t *shard) offsets.Facts {
		facts.Members = func(name string) offsets.Members {
			if !expire || postponed[name] {
				return offsets.Members{}
			}
			return t.members(name, groups[name], now.Add(-m.opts.Retention))
		}
		return facts
	}
	if expire && m.opts.Retention > 0 {
		if postponed, err = m.noteExpiry(ctx, p, now, factsOf); err != nil {
			return err
		}
	}
	return m.remove(ctx, p, func(t *shard, _ time.Time) ([]offsets.Record, bool) { return t.Sweep(now, factsOf(t)) })
}

// noteExpiry tells the router of the offsets that are about to expire. It returns the groups for which
// that has failed. They keep their offsets until the next sweep.
func (m *Manager) noteExpiry(ctx context.Context, p int32, now time.Time, factsOf func(*shard) offsets.Facts) (failed map[string]bool, err error) {
	var expired map[string][]offsets.Committed
	err = m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
		expired = t.Expired(now, factsOf(t))
		return coordinator.Result{}
	}).Wait(ctx)
	if err != nil {
		return nil, err
	}
	failed = map[string]bool{}
	for group, list := range expired {
		err := m.router.NoteExpiry(ctx, group, list)
		failed[group] = err != nil
		if err != nil && ctx.Err() == nil && m.groupWarnings.Allow() {
			m.opts.Logger.Warn("expired offsets are left for the next check", "group", group, "error", err)
		}
	}
	return failed, nil
}

// remove appends the tombstones that find returns, until it reports no more.
func (m *Manager) remove(ctx context.Context, p int32, find func(*shard, time.Time) ([]offsets.Record, bool)) error {
	for more := true; more; {
		var list []coordinator.Record
		err := m.runtime.Submit(p, func(t *shard, now time.Time) coordinator.Result {
			var found []offsets.Record
			found, more = find(t, now)
			list = t.records(found)
			return coordinator.Result{Records: list, Barrier: true}
		}).Wait(ctx)
		if err != nil {
			return err
		}
		more = more && len(list) > 0
		m.metrics.removed.Add(float64(len(list)))
	}
	return nil
}
