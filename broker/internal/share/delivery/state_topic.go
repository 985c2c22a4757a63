package delivery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// stateSegmentBytes is small because a load reads the newest segment uncompacted.
const stateSegmentBytes = 16 << 20

// Admit implements share.States.
func (s *Service) Admit() error {
	snap := s.opts.Cluster.Snapshot()
	if topic, exists := snap.Topics.Get(registry.ShareStateTopic); exists && !topic.Internal {
		return fmt.Errorf("share groups need the name %s, which an ordinary topic has; delete that topic: %w", topic.Name, kerr.InvalidRequest)
	}
	return nil
}

// statePartition returns this daemon's partition of the state topic or -1, and how many there are.
// If an operator has added partitions, the daemon keeps to its first.
func (s *Service) statePartition() (number, total int32) {
	topic, _ := s.opts.Cluster.Snapshot().Topics.Get(registry.ShareStateTopic)
	if !topic.Internal {
		return -1, 0
	}
	for _, p := range topic.Partitions {
		if slices.Contains(p.Replicas, s.opts.BrokerID) {
			return p.Number, int32(len(topic.Partitions))
		}
	}
	return -1, int32(len(topic.Partitions))
}

// Follow implements cluster.Shares.
func (s *Service) Follow(logs map[int32]partition.Partition) {
	number, _ := s.statePartition()
	s.mu.Lock()
	defer s.mu.Unlock()
	if number == s.number && logs[number] == s.log {
		return
	}
	s.dropWindows(func(share.Key) bool { return true })
	s.runtime.Resign(s.number)
	s.replaceTable(nil)
	s.number, s.log = number, logs[number]
	if s.log != nil {
		s.runtime.Lead(number, s.log)
	}
}

// awaitTable waits until this daemon's table is loaded. If the daemon has no partition of the state
// topic, it adds one if create is true, and otherwise returns share.ErrNoState.
func (s *Service) awaitTable(ctx context.Context, create bool) error {
	for backoff := (pause.Backoff{Min: time.Millisecond, Max: 20 * time.Millisecond}); ; {
		switch number, _ := s.statePartition(); {
		case number < 0 && !create:
			return share.ErrNoState
		case number < 0:
			if err := s.addStatePartition(ctx); err != nil {
				return &api.Refusal{Code: kerr.CoordinatorNotAvailable, Message: err.Error()}
			}
		case s.runtime.Leads(number) && !s.runtime.Loading(number):
			return nil
		}
		if !backoff.Wait(ctx) {
			return fmt.Errorf("broker %d has not loaded its partition of %s: %w", s.opts.BrokerID, registry.ShareStateTopic, kerr.CoordinatorNotAvailable)
		}
	}
}

// addStatePartition makes one attempt. It does nothing if the registry has more partitions than
// this daemon has seen, because one of those may be its own.
func (s *Service) addStatePartition(ctx context.Context) (err error) {
	select {
	case s.creating <- struct{}{}:
		defer func() { <-s.creating }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := cmp.Or(s.Admit(), s.opts.CheckSession()); err != nil {
		return err
	}
	self := []int32{s.opts.BrokerID}
	number, total := s.statePartition()
	switch {
	case number >= 0:
		return nil
	case total == 0:
		_, err = registry.CreateTopic(ctx, s.opts.Store, s.opts.Root, registry.TopicSpec{
			Name: registry.ShareStateTopic, ID: uuid.MustParse(registry.ShareStateTopicID), Partitions: 1, ReplicationFactor: 1,
			Config: map[string]string{"cleanup.policy": "compact", "segment.bytes": strconv.Itoa(stateSegmentBytes)}}, self)
	default:
		_, err = registry.GrowTopic(ctx, s.opts.Store, s.opts.Root, registry.ShareStateTopic, registry.Growth{Total: total + 1, Placement: [][]int32{self}}, self)
	}
	if errors.Is(err, registry.ErrTopicExists) || errors.Is(err, registry.ErrFewerPartitions) {
		return nil
	}
	if err == nil {
		s.opts.Logger.Info("partition created for the state of share groups", "topic", registry.ShareStateTopic, "partition", total)
	}
	return err
}
