package groupcoord

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Without Options.Retention, no offset expires by age. Resting groups then fill the memory of offsets,
// the memory of groups and the share of etcd. New groups are refused from half of each. So that this
// does not happen, the groups that have rested longest are evicted from three eighths on.

const (
	// minRest is how long a group keeps its offsets in any case. It is Kafka's default retention.
	minRest = 7 * 24 * time.Hour
	// evictionPause is the delay after an eviction that has not made enough room.
	evictionPause = time.Minute
)

// lacks names the room that has run short, or returns "" if no group needs to be evicted.
func (m *Manager) lacks() string {
	short := func(used, limit int64) bool { return limit > 0 && used > limit/8*3 }
	switch {
	case m.opts.Retention > 0:
	case short(m.offsetMemory.Load(), m.opts.MaxOffsetMemory):
		return "memory of offsets"
	case short(m.opts.GroupMemory.Load(), cmp.Or(m.opts.Groups.MaxMemory, group.DefaultMaxMemory)):
		return "memory of groups"
	case short(m.etcdBytes.Load(), m.etcdShare()):
		return "share of etcd's quota"
	}
	return ""
}

// etcdShare returns the part of Options.EtcdShare that belongs to this daemon's partitions, or 0 for no limit.
func (m *Manager) etcdShare() int64 {
	if m.opts.EtcdShare == nil {
		return 0
	}
	topic, _ := m.opts.Cluster.Snapshot().Topics.Get(registry.OffsetsTopic)
	return m.opts.EtcdShare() / int64(max(len(topic.Partitions), 1)) * m.shards.Load()
}

// longResting returns since when a group has rested, and whether it has since oldest. It knows
// nothing of members in the registry that have not used the topic since the last sweep.
func (t *shard) longResting(name string, oldest time.Time) (since time.Time, ok bool) {
	since, ok = t.RestsSince(name)
	if g, _ := t.groups.Summary(name); g.Since.After(since) {
		since = g.Since
	}
	members := t.members(name, offsets.Members{Known: true}, oldest)
	return since, ok && members.Known && !members.Some && !since.After(oldest)
}

type restingGroup struct {
	name      string
	partition int32
	since     time.Time
}

// evictResting evicts groups while room is short, and reports whether there is enough afterwards.
func (m *Manager) evictResting(ctx context.Context) bool {
	if m.lacks() == "" {
		return true
	}
	defer m.requestAudit() // it removes the groups' keys
	resting, err := m.listResting(ctx)
	for i := 0; err == nil && i < len(resting) && m.lacks() != ""; i++ {
		if err = m.evict(ctx, resting[i]); notLoaded(err) {
			err = nil
		}
	}
	if err != nil && ctx.Err() == nil {
		m.opts.Logger.Warn("cannot evict resting groups, trying again", "short", m.lacks(), "error", err)
	}
	return m.lacks() == ""
}

// listResting returns the groups that have rested for minRest, the longest first.
func (m *Manager) listResting(ctx context.Context) (all []restingGroup, err error) {
	for _, p := range m.host.Led() {
		var found []restingGroup
		err := m.runtime.Submit(p, func(t *shard, now time.Time) coordinator.Result {
			found = nil
			for _, name := range t.Groups() {
				if since, ok := t.longResting(name, now.Add(-m.minRest)); ok {
					found = append(found, restingGroup{name, p, since})
				}
			}
			return coordinator.Result{}
		}).Wait(ctx)
		switch {
		case err == nil:
			all = append(all, found...)
		case !notLoaded(err):
			return nil, err
		}
	}
	slices.SortStableFunc(all, func(a, b restingGroup) int { return a.since.Compare(b.since) })
	return all, nil
}

// evict removes a group with its offsets, unless the registry speaks against that or the group has woken.
func (m *Manager) evict(ctx context.Context, g restingGroup) error {
	if keeps, err := m.registry.keepsForGood(ctx, g.name); keeps || err != nil {
		return err
	}
	members, err := m.registry.readMembers(ctx, g.name)
	if err != nil {
		return err
	}
	if members.Some { // its rest begins anew when they have left, or the pause has ended
		return m.runtime.Submit(g.partition, func(t *shard, _ time.Time) coordinator.Result {
			return coordinator.Result{Records: t.records(t.Seen(g.name))}
		}).Wait(ctx)
	}
	limited, cancel := context.WithTimeout(ctx, sweepCallTimeout)
	defer cancel()
	// Verify after reading: a registry that has lost its keys shows nothing that protects a group.
	if err := m.opts.Session.VerifyCluster(limited); err != nil {
		return err
	}
	short, began := m.lacks(), false
	err = m.remove(ctx, g.partition, func(t *shard, now time.Time) ([]offsets.Record, bool) {
		if _, ok := t.longResting(g.name, now.Add(-m.minRest)); !ok {
			return nil, false
		}
		began = true
		return t.DeleteGroup(g.name)
	})
	if err != nil || !began {
		return err
	}
	m.opts.Logger.Warn("resting group evicted with its offsets, to make room", "group", fmt.Sprintf("%.*s", group.MaxName, g.name),
		"rested_since", g.since.UTC().Format(time.RFC3339), "short", short)
	return m.runtime.Submit(g.partition, func(t *shard, now time.Time) coordinator.Result {
		result := m.carryOut(t, t.groups.Expire(g.name, now))
		t.chargeOffsets()
		return result
	}).Wait(ctx)
}
