package cluster

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/registry"
)

// State is what requests see of the cluster: the brokers and topics, and the partitions
// that this node serves. A Reconciler updates it. It is safe for concurrent use.
type State struct {
	brokerID int32
	logs     *logs.Manager
	other    func(topic string, number int32) (partition.Partition, bool) // may be nil

	mu       sync.RWMutex
	snapshot atomic.Pointer[api.Snapshot] // changes under mu, but each request reads it without
	lease    registry.LeaseID
	revision int64
	sawPeers bool
	topics   uint64        // the version of snapshot.Topics
	changed  chan struct{} // closed and replaced after each change
}

// NewState returns the state of a cluster without brokers or topics.
func NewState(brokerID int32, local *logs.Manager, metrics prometheus.Registerer) *State {
	s := &State{brokerID: brokerID, logs: local, topics: 1, changed: make(chan struct{})}
	s.snapshot.Store(&api.Snapshot{Controller: -1})
	metric.GaugeFunc(metrics, "brokers", "Live brokers in the registry, as this daemon sees it.", func() int { return len(s.Snapshot().Brokers) })
	metric.GaugeFunc(metrics, "topics", "Topics in the registry, as this daemon sees it.", func() int { return s.Snapshot().Topics.Len() })
	metric.GaugeFunc(metrics, "partitions_led", "Partitions on disk whose leader is this daemon.", func() (n int) {
		for topic := range s.Snapshot().Topics.All() {
			n += len(ledBy(topic, brokerID))
		}
		return n
	})
	return s
}

// SetOtherStore names the source of the partitions that are not on disk. Call it before any
// other method.
func (s *State) SetOtherStore(lookup func(topic string, number int32) (partition.Partition, bool)) {
	s.other = lookup
}

// BrokerID implements api.Cluster.
func (s *State) BrokerID() int32 { return s.brokerID }

// Snapshot implements api.Cluster.
func (s *State) Snapshot() api.Snapshot { return *s.snapshot.Load() }

// HasPeers reports whether this daemon sees another one, or has seen one since its start.
func (s *State) HasPeers() bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.sawPeers
}

// Partition implements api.Cluster.
func (s *State) Partition(topic string, number int32) (partition.Partition, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if e := s.logs.Get(registry.TopicPartition{Topic: topic, Number: number}); e != nil && !e.Pending() {
		if e.Err != nil {
			return nil, e.Err
		}
		return e.Log, nil
	}
	known, _ := s.snapshot.Load().Topics.Get(topic)
	info, ok := known.Partition(number)
	if !ok {
		return nil, kerr.UnknownTopicOrPartition
	}
	if info.InEtcd && s.other != nil {
		if p, led := s.other(topic, number); led {
			return p, nil
		}
	}
	return nil, kerr.NotLeaderForPartition // or the log is not open yet
}

// LiveBrokers returns the ids of the registered brokers.
func (s *State) LiveBrokers() []int32 {
	var ids []int32
	for _, b := range s.Snapshot().Brokers {
		ids = append(ids, b.ID)
	}
	return ids
}

// BrokerLease returns the lease of this broker's record in the registry, or 0.
func (s *State) BrokerLease() registry.LeaseID {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.lease
}

// AwaitRevision waits until the registry's changes up to a revision are in effect.
func (s *State) AwaitRevision(ctx context.Context, revision int64) error {
	return s.await(ctx, func() bool { return s.revision >= revision })
}

// TopicsVersion returns a number above 0 that rises with each change of the topics.
func (s *State) TopicsVersion() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.topics
}

// AwaitTopics waits until TopicsVersion differs from seen.
func (s *State) AwaitTopics(ctx context.Context, seen uint64) error {
	return s.await(ctx, func() bool { return s.topics != seen })
}

// AwaitTopic waits until clients see a topic with at least so many partitions, and this
// node has tried to open those that it leads.
func (s *State) AwaitTopic(ctx context.Context, name string, id uuid.UUID, partitions int32) error {
	pending := func(id registry.TopicPartition) bool { e := s.logs.Get(id); return e == nil || e.Pending() }
	return s.await(ctx, func() bool {
		topic, _ := s.snapshot.Load().Topics.Get(name)
		return topic.ID == id && len(topic.Partitions) >= int(partitions) && !slices.ContainsFunc(ledBy(topic, s.brokerID), pending)
	})
}

// AwaitDeletion waits until clients no longer see the topic with an id.
func (s *State) AwaitDeletion(ctx context.Context, name string, id uuid.UUID) error {
	return s.await(ctx, func() bool {
		topic, ok := s.snapshot.Load().Topics.Get(name)
		return !ok || topic.ID != id
	})
}

// await waits until done, which it calls under the read lock, returns true.
func (s *State) await(ctx context.Context, done func() bool) error {
	for {
		s.mu.RLock()
		ok, changed := done(), s.changed
		s.mu.RUnlock()
		if ok {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// publish replaces the snapshot and withdraws logs atomically, so that no request finds
// the log of a deleted topic under the id of its successor.
func (s *State) publish(p publish) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.snapshot.Topics != s.snapshot.Load().Topics {
		s.topics++
	}
	s.lease = p.lease
	s.sawPeers = s.sawPeers || len(p.snapshot.Brokers) > 1
	s.logs.Withdraw(p.withdraw)
	s.snapshot.Store(new(p.snapshot))
}

// notify wakes the waiters, after raising the revision to at least the given one.
func (s *State) notify(revision int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.revision = max(s.revision, revision)
	close(s.changed)
	s.changed = make(chan struct{})
}
