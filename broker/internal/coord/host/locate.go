package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/offsets"
)

// locate returns a key's partition and its leader. It uses the number of partitions that
// the topic was created with: any other would move keys away from their records.
func (h *Host) locate(snap *api.Snapshot, key string) (p int32, leader api.Broker, alive bool, err error) {
	topic, exists := snap.Topics.Get(h.Topic())
	if !exists || len(topic.Partitions) == 0 {
		return 0, api.Broker{}, false, h.errNoTopic
	}
	p = offsets.PartitionOf(key, cmp.Or(topic.OriginalPartitions, int32(len(topic.Partitions))))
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

// Local returns a key's partition, or why this daemon cannot serve the key
// now. It waits out a handover, which keeps the requests of a connection in order.
func (h *Host) Local(ctx context.Context, key string) (int32, error) {
	snap := h.opts.Cluster.Snapshot()
	p, leader, _, err := h.locate(&snap, key)
	if err == nil && h.leaders.Await(ctx, p) {
		snap = h.opts.Cluster.Snapshot()
		p, leader, _, err = h.locate(&snap, key)
	}
	switch {
	case err != nil:
		return 0, err
	case leader.ID != h.opts.BrokerID:
		return 0, coordinator.ErrNotCoordinator
	case h.runtime.Leads(p):
	case h.storedInEtcd(&snap, p) && !h.leaders.Taken(p): // the snapshot is out of date
		return 0, coordinator.ErrNotCoordinator
	default:
		if _, err := h.opts.Cluster.Partition(h.Topic(), p); errors.Is(err, kerr.KafkaStorageError) {
			return 0, fmt.Errorf("%w: %w", kerr.CoordinatorNotAvailable, err)
		}
		return 0, coordinator.ErrLoading
	}
	return p, nil
}

// Elsewhere reports whether an error of Local means that the request must go to the key's
// coordinator. If there is no topic yet, looking up the coordinator creates it.
func (h *Host) Elsewhere(err error) bool {
	return errors.Is(err, coordinator.ErrNotCoordinator) || errors.Is(err, h.errNoTopic)
}

// PartitionOf returns a key's partition, or false if that does not exist.
func (h *Host) PartitionOf(snap *api.Snapshot, key string) (int32, bool) {
	p, _, _, err := h.locate(snap, key)
	return p, err == nil
}

// Vacant reports whether a partition is in etcd and waits for a new leader.
func (h *Host) Vacant(p api.PartitionInfo) bool {
	return p.InEtcd && (p.Leader < 0 || h.leaders.Leaderless(p.Number))
}

func (h *Host) storedInEtcd(snap *api.Snapshot, p int32) bool {
	topic, _ := snap.Topics.Get(h.Topic())
	info, _ := topic.Partition(p)
	return info.InEtcd
}

// CutOff reports whether a key's partition is in etcd, and this daemon has lost its session.
func (h *Host) CutOff(key string) bool {
	snap := h.opts.Cluster.Snapshot()
	p, _, _, err := h.locate(&snap, key)
	return err == nil && h.storedInEtcd(&snap, p) && h.opts.Session.CheckSession() != nil
}

// Coordinator implements api.Locator. It creates the topic if there is none.
func (h *Host) Coordinator(ctx context.Context, key string) (api.Broker, error) {
	snap := h.opts.Cluster.Snapshot()
	p, leader, alive, err := h.locate(&snap, key)
	switch {
	case errors.Is(err, h.errNoTopic):
		if err := h.CreateTopic(ctx); err != nil && ctx.Err() == nil {
			h.opts.Logger.Warn("topic cannot be created, clients will ask again", "topic", h.Topic(), "error", err)
		}
		return api.Broker{}, err
	case err != nil:
		return api.Broker{}, err
	case h.CutOff(key):
		return api.Broker{}, fmt.Errorf("%w: this daemon is cut off from etcd", kerr.CoordinatorNotAvailable)
	case h.leaders.Leaderless(p):
		return api.Broker{}, fmt.Errorf("%w: partition %d of %s waits for a new leader", kerr.CoordinatorNotAvailable, p, h.Topic())
	case !alive:
		return api.Broker{}, fmt.Errorf("%w: broker %d is not alive", kerr.CoordinatorNotAvailable, leader.ID)
	}
	return leader, nil
}

// Starting reports whether the topic is yet to appear, a key's partition waits for a
// new leader, or this daemon is opening or loading it.
func (h *Host) Starting(ctx context.Context, key string) bool {
	snap := h.opts.Cluster.Snapshot()
	if p, _, _, err := h.locate(&snap, key); err == nil && h.leaders.Leaderless(p) {
		return !h.CutOff(key)
	}
	p, err := h.Local(ctx, key)
	if err == nil {
		return h.runtime.Loading(p)
	}
	return errors.Is(err, h.errNoTopic) || errors.Is(err, coordinator.ErrLoading)
}
