package groupcoord

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// offsetsTopic stores the offsets of groups. Each group maps to one partition, whose
// leader is the group's coordinator.
const offsetsTopic = private.OffsetsTopic

// locate returns a group's partition and its leader. It uses the number of partitions that
// the topic was created with: any other would move groups away from their offsets.
func locate(snap *api.Snapshot, group string) (p int32, leader api.Broker, alive bool, err error) {
	topic, exists := snap.Topics.Get(offsetsTopic)
	if !exists || len(topic.Partitions) == 0 {
		return 0, api.Broker{}, false, errNoOffsetsTopic
	}
	p = offsets.PartitionOf(group, cmp.Or(topic.OriginalPartitions, int32(len(topic.Partitions))))
	info, exists := topic.Partition(p)
	if !exists {
		return 0, api.Broker{}, false, fmt.Errorf("%w: partition %d is missing in the registry", kerr.CoordinatorNotAvailable, p)
	}
	for _, b := range snap.Brokers {
		if b.ID == info.Leader {
			return p, b, true, nil
		}
	}
	return p, api.Broker{ID: info.Leader}, false, nil
}

// localPartition returns a group's partition, or why this daemon cannot serve the group
// now. It waits out a handover, which keeps the requests of a connection in order.
func (m *Manager) localPartition(group string) (int32, error) {
	snap := m.opts.Cluster.Snapshot()
	p, leader, _, err := locate(&snap, group)
	if err == nil && m.leaders.Await(m.ctx, p) {
		snap = m.opts.Cluster.Snapshot()
		p, leader, _, err = locate(&snap, group)
	}
	switch {
	case err != nil:
		return 0, err
	case leader.ID != m.opts.BrokerID:
		return 0, coordinator.ErrNotCoordinator
	case m.runtime.Leads(p):
	case storedInEtcd(&snap, p) && !m.leaders.Taken(p): // the snapshot is out of date
		return 0, coordinator.ErrNotCoordinator
	default:
		if _, err := m.opts.Cluster.Partition(offsetsTopic, p); errors.Is(err, kerr.KafkaStorageError) {
			return 0, fmt.Errorf("%w: %w", kerr.CoordinatorNotAvailable, err)
		}
		return 0, coordinator.ErrLoading
	}
	return p, nil
}

func storedInEtcd(snap *api.Snapshot, p int32) bool {
	topic, _ := snap.Topics.Get(offsetsTopic)
	info, _ := topic.Partition(p)
	return info.InEtcd
}

// CutOff reports whether a group's partition is in etcd, and this daemon has lost its session.
func (m *Manager) CutOff(group string) bool {
	snap := m.opts.Cluster.Snapshot()
	p, _, _, err := locate(&snap, group)
	return err == nil && storedInEtcd(&snap, p) && m.opts.Session.CheckSession() != nil
}

var errNoOffsetsTopic = fmt.Errorf("%w: there is no topic %s yet", kerr.CoordinatorNotAvailable, offsetsTopic)

// Coordinator implements api.Groups.
func (m *Manager) Coordinator(ctx context.Context, group string) (api.Broker, error) {
	snap := m.opts.Cluster.Snapshot()
	p, leader, alive, err := locate(&snap, group)
	switch {
	case errors.Is(err, errNoOffsetsTopic):
		if err := m.CreateTopic(ctx); err != nil && ctx.Err() == nil {
			m.opts.Logger.Warn("topic cannot be created, clients will ask again", "topic", offsetsTopic, "error", err)
		}
		return api.Broker{}, err
	case err != nil:
		return api.Broker{}, err
	case m.CutOff(group):
		return api.Broker{}, fmt.Errorf("%w: this daemon is cut off from etcd", kerr.CoordinatorNotAvailable)
	case m.leaders.Leaderless(p):
		return api.Broker{}, fmt.Errorf("%w: partition %d of %s waits for a new leader", kerr.CoordinatorNotAvailable, p, offsetsTopic)
	case !alive:
		return api.Broker{}, fmt.Errorf("%w: broker %d is not alive", kerr.CoordinatorNotAvailable, leader.ID)
	}
	return leader, nil
}

// Starting reports whether the offsets topic is yet to appear, a group's partition waits for a
// new leader, or this daemon is opening or loading it.
func (m *Manager) Starting(group string) bool {
	snap := m.opts.Cluster.Snapshot()
	if p, _, _, err := locate(&snap, group); err == nil && m.leaders.Leaderless(p) {
		return !m.CutOff(group)
	}
	p, err := m.localPartition(group)
	if err == nil {
		return m.runtime.Loading(p)
	}
	return errors.Is(err, errNoOffsetsTopic) || errors.Is(err, coordinator.ErrLoading)
}

// Topic returns the name of the offsets topic.
func (m *Manager) Topic() string { return offsetsTopic }

// CreateTopic creates the offsets topic unless it exists.
func (m *Manager) CreateTopic(ctx context.Context) error {
	m.creating.Lock()
	defer m.creating.Unlock()
	if err := cmp.Or(ctx.Err(), m.opts.Session.CheckSession()); err != nil {
		return err
	}
	// The topic is for all groups, so a client that hangs up must not cancel its creation.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), registration.CallTimeout)
	defer cancel()
	if _, exists := m.opts.Cluster.Snapshot().Topics.Get(offsetsTopic); exists {
		return nil
	}
	spec := m.TopicSpec(registry.TopicSpec{Name: offsetsTopic, Partitions: -1, ReplicationFactor: 1})
	_, err := registry.CreateTopic(ctx, m.opts.Store, m.opts.Root, spec, m.opts.Cluster.LiveBrokers())
	if errors.Is(err, registry.ErrTopicExists) {
		return nil
	}
	if err == nil {
		m.opts.Logger.Info("topic created for the offsets of groups", "topic", offsetsTopic, "partitions", m.opts.Partitions,
			"store", cmp.Or(spec.Config[registry.SettingStore], registry.StoreDisk))
	}
	return err
}

// TopicSpec adds the defaults of the offsets topic to spec.
func (m *Manager) TopicSpec(spec registry.TopicSpec) registry.TopicSpec {
	if spec.Partitions == -1 {
		spec.Partitions = m.opts.Partitions
	}
	config := map[string]string{"cleanup.policy": "compact", "segment.bytes": offsetsSegmentBytes}
	if m.opts.PreferEtcd != nil && m.opts.PreferEtcd() {
		config[registry.SettingStore] = registry.StoreEtcd
	}
	maps.Copy(config, spec.Config)
	spec.Config = config
	return spec
}

// offsetsSegmentBytes is Kafka's segment.bytes for the topic.
const offsetsSegmentBytes = "104857600"

// Partitions implements api.Groups.
func (m *Manager) Partitions(ctx context.Context, topics []string) (map[string]map[int32]bool, error) {
	exists := map[string]map[int32]bool{}
	for part := range slices.Chunk(slices.Compact(slices.Sorted(slices.Values(topics))), registry.MaxNested) {
		var t registry.Txn
		for _, name := range part {
			t.Then = append(t.Then, registry.Get(m.opts.Root.Topic(name)))
		}
		res, err := m.opts.Store.Txn(ctx, t)
		if err != nil {
			return nil, fmt.Errorf("look for %d topics: %w", len(part), err)
		}
		for i, item := range res.Items {
			if len(item.KVs) == 0 {
				continue
			}
			_, rec, ok, err := m.opts.Root.ParseTopic(item.KVs[0])
			if err != nil {
				return nil, fmt.Errorf("look for topics: %w", err) // an unreadable topic is not a deleted one
			}
			numbers := map[int32]bool{}
			for n := range rec.Partitions {
				numbers[n] = ok && !rec.NoLog
			}
			exists[part[i]] = numbers
		}
	}
	return exists, nil
}
