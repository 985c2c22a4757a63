package groupcoord

import (
	"context"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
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
		}
		for _, p := range m.ledPartitions() {
			err := m.sweepPartition(ctx, p, true)
			m.runtime.Post(p, m.expireGroups)
			if err != nil && ctx.Err() == nil && !notLoaded(err) {
				m.opts.Logger.Warn("offsets were not looked through for those that have expired", "partition", p, "error", err)
			}
		}
		m.requestAudit()
	}
}

// expireGroups deletes the empty groups that have no offsets left.
func (m *Manager) expireGroups(t *shard, _ time.Time) coordinator.Result {
	for g := range t.groups.All() {
		if g.State == group.Empty && !t.Has(g.Name) {
			m.post(t, func(now time.Time) group.Output { return t.groups.Expire(g.Name, now) })
		}
	}
	return coordinator.Result{Once: true}
}

// ledPartitions returns the partitions that this daemon coordinates.
func (m *Manager) ledPartitions() []int32 {
	topic, _ := m.opts.Cluster.Snapshot().Topics.Get(offsetsTopic)
	var list []int32
	for _, p := range topic.Partitions {
		if m.runtime.Leads(p.Number) {
			list = append(list, p.Number)
		}
	}
	return list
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
		if groups[group], err = m.readMembers(ctx, group); err != nil {
			return err
		}
	}
	limited, cancel := context.WithTimeout(ctx, sweepCallTimeout)
	defer cancel()
	ids, err := m.topicIDs(limited, topics)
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
	return m.remove(ctx, p, func(t *shard, now time.Time) ([]offsets.Record, bool) {
		facts.Members = func(name string) offsets.Members {
			if !expire {
				return offsets.Members{}
			}
			return t.members(name, groups[name], now.Add(-m.opts.Retention))
		}
		return t.Sweep(now, facts)
	})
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

// readMembers reads a group's registrations.
func (m *Manager) readMembers(ctx context.Context, group string) (offsets.Members, error) {
	ctx, cancel := context.WithTimeout(ctx, sweepCallTimeout)
	defer cancel()
	kvs, _, err := registry.List(ctx, m.opts.Store, m.opts.Root.Group(group).IDs(), 0)
	if err != nil {
		return offsets.Members{}, err
	}
	members := offsets.Members{Known: true, Some: len(kvs) > 0}
	subscribed := map[string]bool{}
	for _, kv := range kvs {
		rec, err := registry.ParseConsumer(kv)
		if err != nil || rec.Pattern != registry.PatternStatic {
			return members, nil // it may subscribe to any topic
		}
		for topic := range rec.Subscription {
			subscribed[topic] = true
		}
	}
	members.Subscribed = func(topic string) bool { return subscribed[topic] }
	return members, nil
}

// topicIDs returns the current ids of topics, uuid.Nil for deleted ones. It omits topics
// whose id is unknown.
func (m *Manager) topicIDs(ctx context.Context, topics map[offsets.TopicID]bool) (map[string]uuid.UUID, error) {
	ids := map[string]uuid.UUID{}
	snap := m.opts.Cluster.Snapshot()
	var absent []string
	for of := range topics {
		switch topic, exists := snap.Topics.Get(of.Topic); {
		case !exists:
			absent = append(absent, of.Topic)
		case topic.ID != uuid.Nil: // else it is about to get its id back
			ids[of.Topic] = topic.ID
		}
	}
	exists, err := m.Partitions(ctx, absent)
	if err != nil {
		return nil, err
	}
	for _, name := range absent {
		if _, is := exists[name]; !is {
			ids[name] = uuid.Nil
		}
	}
	return ids, nil
}
